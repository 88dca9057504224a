import { MAY_RESEND, OPTIONS } from "#exchange";
import { batch, writeAll } from "./batch.js";
import { changePages, changes, type Change, type ChangePage, type ChangesOptions } from "./changes.js";
import { checkFields, checkPatch, checkPrefix } from "./checks.js";
import { download, ofOneVersion, wholeBody } from "./download.js";
import { DunlinError, PreconditionFailedError, SiblingsError } from "./errors.js";
import type { Schemas } from "./errors.js";
import { textOf, type Reply } from "./http.js";
import { parse, parseExact, stringify } from "./json.js";
import { KeyOrder, type CallBack, type InOrder } from "./key-order.js";
import { count, deletePrefix, items } from "./listing.js";
import { Locks, type Lock, type LockOptions } from "./lock.js";
import { deleteNamespace, namespaces, setNamespace } from "./namespaces.js";
import type { NamespaceChanges, NamespaceOptions, NamespaceSettings } from "./namespaces.js";
import { Nodes } from "./nodes.js";
import { ABSENT, headersOf, type Abortable, type Attributes, type Conditions, type Expiry } from "./options.js";
import type { BatchOptions, ListOptions, QueryOptions, Repeatable, UpdateOptions, WatchOptions } from "./options.js";
import { combinable, putRequest, readRequest, writeRequest } from "./requests.js";
import { transact, type Operation, type OperationResult } from "./transaction.js";
import type { Transaction, TransactionResult } from "./transaction.js";
import { readJson, Transport, type ClientOptions, type Request } from "./transport.js";
import { upload } from "./upload.js";
import { checkReplacement, entryOf, inherited, isEncoded, keyOf, pathOf, ttlOf } from "./values.js";
import { bytesOf, MAX_IDEMPOTENT_BYTES, withVersion, writtenOf } from "./values.js";
import type { Entry, Version, Written } from "./values.js";
import { pause } from "./waiting.js";
import { watch, type Watch } from "./watch.js";

/** `update` retries conflicts for this multiple of `retryFor`, because racing calls succeed only one at a time. */
const CONFLICT_RETRY_FACTOR = 6;
const MAX_CONFLICT_BACKOFF_MS = 4000;

const ATTRIBUTES = ["ttl", "contentType", "metadata", "headers"];
const CONDITIONS = ["ifMatch", "context"];
const REPEATABLE = ["idempotencyKey", "signal"];
const SET = [...ATTRIBUTES, ...CONDITIONS, ...REPEATABLE];
const LISTING = ["prefix", "start", "end", "reverse", "limit", "signal"];

type SetOptions = Attributes & Conditions & Repeatable;
type Siblings<T> = { context: string; siblings: Version<T>[] };

/** A client for one cluster. Its calls on a key take effect in the order of their start. Only its watches need closing. */
export class Dunlin {
  #transport: Transport;
  readonly #locks = new Locks();
  /** @internal */
  inOrder: InOrder = new KeyOrder((since, failures) => this.#transport.outageSince(since, failures)).run;

  /** Takes the URLs of one or more nodes. The client uses the first one until it fails. */
  constructor(urls: string | string[], options: ClientOptions = {}) {
    checkFields(options, ["token", "clusterId", "timeout", "retryFor", ...OPTIONS]);
    this.#transport = new Transport(new Nodes([urls].flat(), options.clusterId, options.dispatcher), options);
  }

  /** @internal Returns the client for the steps of an adapter's call, which takes one turn with `inOrder`. */
  unordered({ triesEachNodeOnce = false } = {}): Dunlin {
    const { nodes, options } = this.#transport;
    const other = new Dunlin(nodes.urls);
    const once = { ...options, retryFor: 0, triesEachNode: true };
    other.#transport = triesEachNodeOnce ? new Transport(nodes, once) : this.#transport;
    other.inOrder = (_, call) => call(async (callback) => callback());
    return other;
  }

  /** @internal */
  checkMajority(): Promise<void> {
    return this.#transport.nodes.checkMajority();
  }

  /** @internal */
  writeAll(operations: Operation[]): Promise<boolean[]> {
    return writeAll(this.#transport, operations);
  }

  /** Returns the key's entry, or `null`. Throws `SiblingsError` if the key has conflicting values. */
  async get<T = unknown>(key: string, options: Abortable = {}): Promise<Entry<T> | null> {
    return this.#read(key, options, (signal) => this.#get<T>(key, parse, signal));
  }

  #read<T>(key: string, options: Abortable, read: (signal?: AbortSignal) => Promise<T>): Promise<T> {
    checkFields(options, ["signal"]);
    const { signal } = options;
    return this.inOrder([[key, "read"]], () => ofOneVersion(() => read(signal)), signal);
  }

  async #get<T>(key: string, parseJson: typeof parse, signal?: AbortSignal): Promise<Entry<T> | null> {
    const path = pathOf(key);
    const result = await this.#transport.send(readRequest(key, signal));
    if (result.status === 404) return null;
    this.#transport.nodes.strongKeys.observe(path, result.revision !== undefined);
    if (!result.truncated || isEncoded(result)) return entryOf(result, parseJson);
    const headers = headersOf({ ifMatch: result.context });
    const read = (reply: Reply) => wholeBody(reply, result.size);
    const bytes = await this.#transport.send({ method: "GET", path, headers, effect: "none", signal, read });
    return entryOf(result, parseJson, bytes);
  }

  /** Returns all values of the key, newest first. A write with their context as `ifMatch` replaces them. */
  async siblings<T = unknown>(key: string, options: Abortable = {}): Promise<Siblings<T>> {
    return this.#read(key, options, (signal) => this.#siblings<T>(key, parse, signal));
  }

  async #siblings<T>(key: string, parseJson: typeof parse, signal?: AbortSignal) {
    const request = { method: "GET", path: pathOf(key), effect: "none", signal } as const;
    const envelope = await this.#transport.send({
      ...request,
      headers: { accept: "application/vnd.dunlin.siblings+json" },
      read: readJson<Schemas["Siblings"]>,
    });
    if (envelope.siblings.length === 0) return { context: ABSENT + envelope.context, siblings: [] };
    // The token of the envelope covers only the values that it includes.
    const tokens = envelope.siblings.some(({ truncated }) => !truncated) ? [envelope.context] : [];
    const siblings: Version<T>[] = [];
    for (const sibling of envelope.siblings) {
      let bytes: Uint8Array | undefined;
      if (sibling.truncated) {
        if (isEncoded(sibling)) {
          const remedy = "replace all siblings with set(), or merge them with the Python client";
          throw new DunlinError("unreadable", `fetch would decode the Content-Encoding of a large sibling: ${remedy}`);
        }
        const large = await this.#transport.send({
          ...request,
          query: { sibling: sibling.id },
          // The condition ensures that all values and tokens belong to one state of the key.
          headers: headersOf({ ifMatch: envelope.context }),
          read: (reply) => ({ ...writtenOf(reply), bytes: wholeBody(reply, sibling.size) }),
        });
        tokens.push(large.context);
        bytes = large.bytes;
      }
      siblings.push(withVersion<T, object>({}, sibling, parseJson, bytes));
    }
    return { context: tokens.join(","), siblings };
  }

  /** Stores a string as text, a `Uint8Array` as bytes, and any other value as JSON. */
  async set(key: string, value: unknown, options: SetOptions = {}): Promise<Written> {
    checkFields(options, SET);
    // The caller may change the value while the call waits for its turn.
    const put = this.#put.bind(this, key, putRequest(key, value, options), { ...options });
    return this.inOrder([[key, "write"]], put, options.signal);
  }

  async #put(key: string, request: Request<Written>, options: SetOptions): Promise<Written> {
    const body = request.body!;
    // UTF-8 has at most three bytes for each code unit.
    if (3 * body.length > MAX_IDEMPOTENT_BYTES && options.idempotencyKey === undefined) {
      const bytes = (request.body = bytesOf(body));
      const appliesOnce = async (): Promise<boolean> =>
        MAY_RESEND || options.ifMatch !== undefined || this.#transport.isStrong(request.path, options.signal);
      if (bytes.length > MAX_IDEMPOTENT_BYTES && (await appliesOnce())) {
        // The value is too large for an idempotency key, but an upload applies once too.
        const source = new Blob([bytes as BlobPart]).stream();
        return upload(this.#transport, key, source, { ...options, contentType: request.headers?.["content-type"] });
      }
    }
    return await this.#transport.send(combinable(key, request, this.#transport));
  }

  /** Stores a value under a new key that starts with `prefix` and sorts by time. */
  async add(prefix: string, value: unknown, options: Attributes & Abortable = {}): Promise<Written & { key: string }> {
    checkPrefix(prefix);
    checkFields(options, [...ATTRIBUTES, "signal"]);
    return this.#transport.send({
      ...putRequest("", value, options),
      method: "POST",
      path: "/kv",
      isOfKey: false,
      accumulates: true,
      query: { prefix, ttl: ttlOf(options.ttl) },
      read: (reply) => Object.assign(writtenOf(reply), { key: keyOf(readJson(reply)) }),
    });
  }

  /** Deletes the key. An absent key is not an error. */
  async delete(key: string, options: Conditions & Repeatable = {}): Promise<Written> {
    checkFields(options, [...CONDITIONS, ...REPEATABLE]);
    return this.#write(key, combinable(key, writeRequest("DELETE", key, options), this.#transport));
  }

  #write<T>(key: string, request: Request<T>): Promise<T> {
    return this.inOrder([[key, "write"]], () => this.#transport.send(request), request.signal);
  }

  /** Deletes all keys with a prefix, and returns their number. It is not atomic, and a second call deletes the rest. */
  async deletePrefix(prefix: string, options: Abortable = {}): Promise<number> {
    checkPrefix(prefix);
    checkFields(options, ["signal"]);
    return deletePrefix(this.#transport, prefix, options.signal);
  }

  /**
   * Replaces the value with the result of `change`, which runs again if another write comes first.
   * Later calls on the key wait for it, except those that `change` makes.
   * The key keeps its metadata, its stored headers and, without `ttl`, its expiry.
   * Throws `unreadable` if it would round a stored number, and `TypeError` if text becomes an object or bytes change type.
   */
  async update<T>(
    key: string,
    change: (value: T | undefined) => T | Promise<T>,
    options: UpdateOptions<T> = {},
  ): Promise<Written & { value: T }> {
    checkFields(options, ["merge", "ttl", "signal"]);
    const copy = { ...options };
    return this.inOrder([[key, "callback"]], (callBack) => this.#update(key, change, copy, callBack), copy.signal);
  }

  async #update<T>(key: string, change: (value?: T) => T | Promise<T>, options: UpdateOptions<T>, callBack: CallBack) {
    const { signal, ttl = "keep" } = options;
    const lastStart = performance.now() + CONFLICT_RETRY_FACTOR * this.#transport.retryFor;
    let backoff = 0;
    while (true) {
      const { old, versions } = await this.#getMerged(key, options, callBack);
      const value = await callBack(() => change(old?.value));
      for (const version of versions) checkReplacement(version, value);
      const attributes = old ? inherited(old, value) : {};
      const write = { ...attributes, ifMatch: old ? old.context : null, ttl, signal };
      const started = performance.now();
      try {
        return Object.assign(await this.#put(key, putRequest(key, value, write), write), { value });
      } catch (error) {
        if (!(error instanceof PreconditionFailedError) || performance.now() >= lastStart) throw error;
      }
      backoff = Math.min(2 * Math.max(backoff, performance.now() - started), MAX_CONFLICT_BACKOFF_MS);
      await pause(backoff * Math.random(), signal);
    }
  }

  /** Returns the current entry, and the stored versions from which its value comes. */
  async #getMerged<T>(key: string, { merge, signal }: UpdateOptions<T>, callBack: CallBack) {
    try {
      const old = await ofOneVersion(() => this.#get<T>(key, parseExact, signal));
      return { old, versions: old ? [old] : [] };
    } catch (error) {
      if (!(error instanceof SiblingsError) || !merge) throw error;
      const { context, siblings } = await ofOneVersion(() => this.#siblings<T>(key, parseExact, signal));
      if (siblings.length === 0) return { old: null, versions: [] };
      const value = await callBack(() => merge(siblings.map(({ value }) => value)));
      return { old: { ...siblings[0], key, context, value }, versions: siblings };
    }
  }

  /** Applies an object as a JSON Merge Patch (RFC 7396), or an array as a JSON Patch (RFC 6902). */
  async patch<T = unknown>(
    key: string,
    patch: object,
    options: Pick<Conditions, "ifMatch"> & Expiry & Repeatable = {},
  ): Promise<Written & { value: T }> {
    checkPatch(patch);
    checkFields(options, ["ifMatch", "ttl", ...REPEATABLE]);
    const request = writeRequest("PATCH", key, options);
    const type = Array.isArray(patch) ? "application/json-patch+json" : "application/merge-patch+json";
    return this.#write(key, {
      ...request,
      headers: { ...request.headers, "content-type": type },
      body: stringify(patch),
      idempotency: "automatic",
      read: (reply) => Object.assign(writtenOf(reply), { value: parse<T>(textOf(reply)) }),
    });
  }

  /**
   * Adds to a counter or a decimal value, and returns the sum. With a JSON Pointer in `field`, it adds to that integer
   * and keeps the rest of the value. `ttl` applies if the key is created.
   */
  async increment(
    key: string,
    by: number | bigint = 1,
    options: { field?: string } & Expiry & Repeatable = {},
  ): Promise<bigint> {
    checkFields(options, ["field", "ttl", ...REPEATABLE]);
    const { field, ttl, ...others } = options;
    const target = field === undefined ? { key } : { key, field };
    const { results } = await this.transact({ then: [{ op: "increment", ...target, by, ttl }] }, others);
    return results[0] as bigint;
  }

  /** Makes a key expire in `ttl` milliseconds, and keeps its value. Throws `not_found` if it is absent. */
  async touch(key: string, ttl: number | "none", options: Repeatable = {}): Promise<Written> {
    const { results } = await this.transact({ then: [{ op: "touch", key, ttl }] }, options);
    return results[0] as Written;
  }

  /** Returns the sum of a counter or a decimal value, or 0 if the key is absent. */
  async getCounter(key: string, options: Abortable = {}): Promise<bigint> {
    const entry = await this.get(key, options);
    if (!entry) return 0n;
    const text = entry.value instanceof Uint8Array ? new TextDecoder().decode(entry.value) : entry.value;
    if (typeof text === "object" || !/^-?\d+$/.test(String(text))) {
      throw new DunlinError("not_incrementable", "the value is not a decimal integer");
    }
    return BigInt(String(text));
  }

  /** Runs a strictly serializable transaction on up to 128 strong keys. */
  async transact(transaction: Transaction, options: Repeatable = {}): Promise<TransactionResult> {
    checkFields(options, REPEATABLE);
    return transact(this.#transport, this.inOrder, transaction, options);
  }

  /**
   * Runs `work` while it holds and renews a lock on a strong key, and returns its result. Waiters are served in order.
   * Throws `lock_held` when `wait` ends, or at once within the `work` of the same lock.
   * Throws `lock_lost` after `work` if another client may have held the lock too.
   */
  async lock<T>(key: string, work: (lock: Lock) => T | Promise<T>, options: LockOptions = {}): Promise<T> {
    checkFields(options, ["ttl", "wait", "signal"]);
    return this.#locks.hold(this.#transport, this.inOrder, key, work, options);
  }

  /**
   * Runs operations in as few requests as possible, and returns their results. Operations on the same key run in order.
   * A batch is not atomic: if one operation fails and a write may have been applied, it throws `OutcomeUnknownError`.
   */
  async batch(operations: Operation[], options: BatchOptions = {}): Promise<OperationResult[]> {
    checkFields(options, ["r", "w", "signal"]);
    return batch(this.#transport, this.inOrder, operations, options);
  }

  /** Yields the entries that match, in the byte order of their keys or by `orderBy`. */
  async *list<T = unknown>(options: QueryOptions = {}): AsyncGenerator<Entry<T>, void> {
    checkFields(options, [...LISTING, "where", "orderBy", "onSkipped"]);
    for await (const item of items(this.#transport, options, { values: true })) yield entryOf<T>(item);
  }

  /** Yields keys in byte order, without transferring their values. */
  async *keys(options: ListOptions = {}): AsyncGenerator<string, void> {
    checkFields(options, LISTING);
    for await (const item of items(this.#transport, options, { values: false })) yield keyOf(item);
  }

  /** Returns the number of entries that `list` would yield. It takes longer the more keys there are. */
  async count(options: Omit<QueryOptions, "reverse" | "orderBy"> = {}): Promise<number> {
    checkFields(options, ["prefix", "start", "end", "limit", "signal", "where", "onSkipped"]);
    return count(this.#transport, options);
  }

  /**
   * Watches up to 64 prefixes. Resolves once the watch is established, so that it reports all later changes.
   * From then on, the watch resumes at any node without a time limit.
   */
  async watch<T = unknown>(prefix: string | string[], options: WatchOptions = {}): Promise<Watch<T>> {
    const prefixes = [prefix].flat();
    for (const each of prefixes) checkPrefix(each);
    checkFields(options, ["initial", "after", "signal"]);
    return watch<T>(this.#transport, prefixes, options);
  }

  /**
   * Yields every committed write of a prefix or a key in a namespace with a history. The changes of one key are in
   * commit order. Throws `HistoryGoneError` instead of skipping changes that have expired.
   */
  changes<T = unknown>(options: ChangesOptions = {}): AsyncGenerator<Change<T>, void> {
    return changes<T>(this.#transport, options);
  }

  /**
   * Yields the same changes as `changes` in pages, each with the cursor that follows it. The first page never waits.
   * Any page can be empty, and its cursor should be stored too, because cursors expire.
   */
  changePages<T = unknown>(options: ChangesOptions = {}): AsyncGenerator<ChangePage<T>, void> {
    return changePages<T>(this.#transport, options);
  }

  /** Returns the bytes of a value, or `null`. `fetch` decodes a `Content-Encoding`. The stream fails if its node does. */
  async getStream(key: string, options: Abortable = {}): Promise<ReadableStream<Uint8Array> | null> {
    return this.#read(key, options, (signal) => download(this.#transport, key, signal));
  }

  /** Stores a value of any size in parts, and continues at another node after a failure. */
  async setStream(
    key: string,
    source: ReadableStream<Uint8Array>,
    options: Attributes & Conditions & Abortable = {},
  ): Promise<Written> {
    checkFields(options, [...ATTRIBUTES, ...CONDITIONS, "signal"]);
    // The client stores no key that it cannot read.
    pathOf(key);
    const send = upload.bind(null, this.#transport, key, source, { ...options });
    return this.inOrder([[key, "callback"]], send, options.signal);
  }

  /** Returns the settings of each namespace by its prefix. The three methods for namespaces need the role `admin`. */
  async namespaces(options: Abortable = {}): Promise<Map<string, NamespaceSettings>> {
    checkFields(options, ["signal"]);
    return namespaces(this.#transport, options.signal);
  }

  /** Changes the given settings of a prefix, and creates its namespace if necessary. */
  async setNamespace(prefix: string, changes: NamespaceChanges, options: NamespaceOptions = {}): Promise<void> {
    return this.#changeNamespace(setNamespace(prefix, changes, options));
  }

  /** Removes all settings of a prefix, but not its keys. */
  async deleteNamespace(prefix: string, options: NamespaceOptions = {}): Promise<void> {
    return this.#changeNamespace(deleteNamespace(prefix, options));
  }

  #changeNamespace(request: Request<void>): Promise<void> {
    return this.#transport.send(request).finally(() => this.#transport.nodes.strongKeys.expire());
  }
}
