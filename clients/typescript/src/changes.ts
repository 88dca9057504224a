// The history of a namespace.

import { checkFields, checkPrefix } from "./checks.js";
import type { Abortable } from "./options.js";
import { readJson, type Transport } from "./transport.js";
import { keyOf, serializable, withVersion, type Stored, type Version } from "./values.js";
import { pause } from "./waiting.js";

/** The time in which a node reads one page. */
const PAGE_TIMEOUT_MS = 10_000;
/** How long one request waits. Each request reads all partitions. */
const WAIT_MS = 20_000;
/** The least time between two fruitless waits. A node that shuts down ends them at once. */
const MIN_WAIT_INTERVAL_MS = 100;
/** A longer cursor is sent in a body. */
const MAX_URL_CURSOR_LENGTH = 24 << 10;

export interface ChangesOptions extends Abortable {
  /** It must be within one namespace with a history. */
  prefix?: string;
  /** Selects one key instead of a prefix. */
  key?: string;
  /** The `next` of a page with the same prefix or key and shard. It overrides `since`. */
  cursor?: string;
  /** The default is the oldest change that is retained. `"now"` is the time of the first page. */
  since?: Date | "now";
  /** Whether to wait for further changes instead of ending. */
  follow?: boolean;
  /** The maximum number of changes per page, from 1 to 1,000. The default is 100. */
  pageSize?: number;
  /** `"I/N"` for part I of N, from 0 to N-1. The shards have each change once, and a key stays in one of them. */
  shard?: string;
}

/** A value before or after a change. */
export interface ChangedValue<T> extends Omit<Version<T>, "modified"> {
  revision: bigint;
  size: number;
  /** Whether the history does not keep the value, because it is too large. Reading `value` then throws. */
  truncated: boolean;
}

/** One committed write. A touch is a `put` that keeps the revision. */
export type Change<T> = {
  /** Reading it throws if the key is not UTF-8. */
  readonly key: string;
  revision: bigint;
  time: Date;
  /** Who has written, such as `user alice`. An expiry has none. */
  caller?: string;
  /** An id that the writes of one transaction share. An expiry has none. */
  transaction?: string;
  /** How many changes the transaction has in this history, over all shards. An expiry has none. */
  transactionChanges?: number;
  /** Whether the write has changed only the expiry. */
  touched: boolean;
  /** The value that was replaced, unless the key had none. */
  previous?: ChangedValue<T>;
} & ({ kind: "put"; new: ChangedValue<T> } | { kind: "delete" | "expire"; new?: undefined });

/** Some changes, possibly none, and the position behind them. */
export interface ChangePage<T> {
  changes: Change<T>[];
  /** The cursor to store once the changes have been handled. */
  next: string;
  /** Whether the page has ended before the last change. */
  more: boolean;
  /** The age of the oldest change after this page in milliseconds, or 0 if there is none. */
  lagMs: number;
}

type StoredValue = Stored & { revision: number | bigint };

/** A change as it appears in a response. */
interface StoredChange extends StoredValue {
  kind: Change<unknown>["kind"];
  time: string;
  caller?: string;
  transaction?: string;
  transaction_changes?: number;
  touched?: boolean;
  previous?: StoredValue;
}

export async function* changes<T>(transport: Transport, options: ChangesOptions): AsyncGenerator<Change<T>, void> {
  for await (const page of changePages<T>(transport, options)) {
    for (const change of page.changes) {
      options.signal?.throwIfAborted();
      yield change;
    }
  }
}

export async function* changePages<T>(
  transport: Transport,
  options: ChangesOptions,
): AsyncGenerator<ChangePage<T>, void> {
  const query = queryOf(options);
  const { follow, signal } = options;
  // Another node gets its turn even if the first one has used the whole timeout.
  let retryFor = transport.retryFor && transport.retryFor + PAGE_TIMEOUT_MS;
  // A wait needs a cursor. If it were repeated with `since=now` at another node, it would skip changes.
  let wait: number | undefined;
  while (true) {
    const due = performance.now() + MIN_WAIT_INTERVAL_MS;
    const { cursor } = query;
    const body = cursor && cursor.length > MAX_URL_CURSOR_LENGTH ? JSON.stringify({ cursor }) : undefined;
    const page = await transport.send({
      method: body ? "POST" : "GET",
      path: "/changes",
      query: { ...query, cursor: body ? undefined : cursor, wait: wait === undefined ? undefined : `${wait}ms` },
      body,
      effect: "none",
      timeout: PAGE_TIMEOUT_MS,
      wait,
      // A request that waits must not delay the write that ends its wait.
      limit: wait === undefined ? undefined : null,
      retryFor,
      signal,
      read: readJson<{ changes: StoredChange[]; next: string; more: boolean; lag_ms?: number }>,
    });
    const { next, more } = page;
    yield { changes: page.changes.map(changeOf<T>), next, more, lagMs: page.lag_ms ?? 0 };
    if (!more && !follow) return;
    if (wait !== undefined && page.changes.length === 0) await pause(Math.max(0, due - performance.now()), signal);
    if (follow) retryFor = Infinity;
    query.cursor = next;
    wait = more ? undefined : WAIT_MS;
  }
}

function queryOf(options: ChangesOptions): Record<string, string | undefined> {
  checkFields(options, ["prefix", "key", "cursor", "since", "follow", "pageSize", "shard", "signal"]);
  const { prefix, key, cursor, since, pageSize, shard } = options;
  if (prefix !== undefined && key !== undefined) throw new TypeError("pass either prefix or key, not both");
  if (prefix !== undefined) checkPrefix(prefix);
  if (key !== undefined && typeof key !== "string") throw new TypeError("a key must be a string");
  if (since !== undefined && since !== "now" && typeof since.toISOString !== "function") {
    throw new TypeError('since must be a Date or "now"');
  }
  const start = since === "now" ? since : since?.toISOString();
  return { prefix, key, cursor, shard, since: start, limit: pageSize?.toString() };
}

function changeOf<T>(item: StoredChange): Change<T> {
  const change = {
    // One unreadable key must not keep a reader from moving past its page.
    get key() {
      return keyOf(item);
    },
    kind: item.kind,
    revision: BigInt(item.revision),
    time: new Date(item.time),
    caller: item.caller,
    transaction: item.transaction,
    transactionChanges: item.transaction_changes,
    touched: item.touched ?? false,
    new: item.kind === "put" ? valueOf<T>(item) : undefined,
    previous: item.previous && valueOf<T>(item.previous),
  };
  // `console.log` does not show the result of a getter.
  if (item.key !== undefined) Object.defineProperty(change, "key", { value: item.key });
  return serializable(change as Change<T>);
}

function valueOf<T>(item: StoredValue): ChangedValue<T> {
  const fields = { revision: BigInt(item.revision), size: Number(item.size), truncated: item.truncated ?? false };
  const value: ChangedValue<T> & { modified?: Date } = withVersion<T, typeof fields>(fields, item);
  delete value.modified;
  return value;
}
