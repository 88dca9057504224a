import { DunlinError, errorOf, PreconditionFailedError, SiblingsError, UnavailableError } from "./errors.js";
import type { Schemas } from "./errors.js";
import { stringify } from "./json.js";
import { items } from "./listing.js";
import { headersOf, type Abortable, type Attributes, type Conditions, type Expiry } from "./options.js";
import type { ListOptions, QueryOptions, Repeatable, UpdateOptions, WatchOptions } from "./options.js";
import { transact, type Transaction, type TransactionResult } from "./transaction.js";
import { pause, readJson, Transport, type ClientOptions, type Request } from "./transport.js";
import { readWritten, upload } from "./upload.js";
import { encode, entryOf, inherited, isEncoded, keyOf, pathOf, ttlOf, withVersion, writtenOf } from "./values.js";
import type { Entry, Version, Written } from "./values.js";
import { watch, type WatchEvent } from "./watch.js";

/** `update` retries conflicts for this multiple of `retryFor`, because racing calls succeed only one at a time. */
const CONFLICT_RETRY_FACTOR = 6;
const MAX_CONFLICT_BACKOFF_MS = 4000;
/** How often `get` starts again because a large value has changed between its two requests. */
const MAX_LARGE_READS = 8;

/** A client for one cluster. It holds no resources that need closing. */
export class Dunlin {
  readonly #transport: Transport;

  /** Takes the URLs of one or more nodes. The client uses the first one until it fails. */
  constructor(urls: string | string[], options: ClientOptions = {}) {
    this.#transport = new Transport([urls].flat(), options);
  }

  /** Returns the key's entry, or `null`. Throws `SiblingsError` if the key has conflicting values. */
  async get<T = unknown>(key: string, { signal }: Abortable = {}): Promise<Entry<T> | null> {
    const path = pathOf(key);
    for (let reads = 0; reads < MAX_LARGE_READS; reads++) {
      // A batch returns exactly the stored bytes and headers. With a GET, `fetch` would decompress the value.
      const body = stringify({ ops: [{ op: "get", key }] });
      const read = readBatchResult;
      const result = await this.#transport.send({ method: "POST", path: "/batch", body, effect: "none", signal, read });
      if (result.status === 404) return null;
      if (!result.truncated || isEncoded(result)) return entryOf(result);
      try {
        const headers = headersOf({ ifMatch: result.context });
        const read = (response: Response) => response.arrayBuffer();
        const bytes = await this.#transport.send({ method: "GET", path, headers, effect: "none", signal, read });
        return entryOf(result, new Uint8Array(bytes));
      } catch (error) {
        if (!(error instanceof PreconditionFailedError || isNotFound(error))) throw error;
      }
    }
    throw new UnavailableError("overloaded", "the large value changes faster than it can be read: use getStream()");
  }

  /** Returns all values of the key, newest first. A write with `context` replaces them. The limit is 1 MiB each. */
  async siblings<T = unknown>(
    key: string,
    options: Abortable = {},
  ): Promise<{ context: string; siblings: Version<T>[] }> {
    const { context, siblings } = await this.#transport.send({
      method: "GET",
      path: pathOf(key),
      headers: { accept: "application/vnd.dunlin.siblings+json" },
      effect: "none",
      signal: options.signal,
      read: readJson<Schemas["Siblings"]>,
    });
    return { context, siblings: siblings.map((sibling) => withVersion<T, object>({}, sibling)) };
  }

  /** Stores a string as text, a `Uint8Array` as bytes, and any other value as JSON. */
  async set(key: string, value: unknown, options: Attributes & Conditions & Repeatable = {}): Promise<Written> {
    return this.#transport.send(putRequest(key, value, options));
  }

  /** Stores a value under a new key that starts with `prefix` and sorts by time. */
  async add(prefix: string, value: unknown, options: Attributes & Abortable = {}): Promise<Written & { key: string }> {
    return this.#transport.send({
      ...putRequest("", value, options),
      method: "POST",
      path: "/kv",
      query: { prefix, ttl: ttlOf(options.ttl) },
      read: async (response) => ({ ...writtenOf(response.headers), key: keyOf(await readJson(response)) }),
    });
  }

  /** Deletes the key. An absent key is not an error. */
  async delete(key: string, options: Conditions & Repeatable = {}): Promise<Written> {
    return this.#transport.send(writeRequest("DELETE", key, options));
  }

  /**
   * Replaces the value with the result of `change`, which runs again if another write comes first.
   * The key keeps its metadata, its stored headers and, without `ttl`, its expiry.
   */
  async update<T>(
    key: string,
    change: (value: T | undefined) => T | Promise<T>,
    options: UpdateOptions<T> = {},
  ): Promise<Written & { value: T }> {
    const { signal, ttl = "keep" } = options;
    const lastStart = performance.now() + CONFLICT_RETRY_FACTOR * this.#transport.retryFor;
    let backoff = 0;
    while (true) {
      const old = await this.#getMerged(key, options);
      const value = await change(old?.value);
      const attributes = old ? inherited(old, value) : {};
      const request = putRequest(key, value, { ...attributes, ifMatch: old ? old.context : null, ttl, signal });
      // The read of an absent key does not show whether the key is strong.
      if (!old || old.revision !== undefined) request.idempotency = "automatic";
      const started = performance.now();
      try {
        return { ...(await this.#transport.send(request)), value };
      } catch (error) {
        if (!(error instanceof PreconditionFailedError) || performance.now() >= lastStart) throw error;
      }
      backoff = Math.min(2 * Math.max(backoff, performance.now() - started), MAX_CONFLICT_BACKOFF_MS);
      await pause(backoff * Math.random(), signal);
    }
  }

  async #getMerged<T>(key: string, options: UpdateOptions<T>): Promise<Entry<T> | null> {
    try {
      return await this.get<T>(key, options);
    } catch (error) {
      if (!(error instanceof SiblingsError) || !options.merge) throw error;
      const { context, siblings } = await this.siblings<T>(key, options);
      if (siblings.length === 0) return null;
      return { ...siblings[0], key, context, value: await options.merge(siblings.map(({ value }) => value)) };
    }
  }

  /** Applies an object as a JSON Merge Patch (RFC 7396), or an array as a JSON Patch (RFC 6902). */
  async patch<T = unknown>(
    key: string,
    patch: object,
    options: Pick<Conditions, "ifMatch"> & Expiry & Repeatable = {},
  ): Promise<Written & { value: T }> {
    const request = writeRequest("PATCH", key, options);
    const type = Array.isArray(patch) ? "application/json-patch+json" : "application/merge-patch+json";
    return this.#transport.send({
      ...request,
      headers: { ...request.headers, "content-type": type },
      body: stringify(patch),
      read: async (response) => ({ ...writtenOf(response.headers), value: await readJson<T>(response) }),
    });
  }

  /** Adds to a counter or a strong key, and returns the sum. `ttl` applies if the key is created. */
  async increment(key: string, by: number | bigint = 1, options: Expiry & Repeatable = {}): Promise<bigint> {
    const { results } = await this.transact({ then: [{ op: "increment", key, by, ttl: options.ttl }] }, options);
    return results[0] as bigint;
  }

  /** Returns the sum of a counter or a strong key, or 0 if the key is absent. */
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
  transact(transaction: Transaction, options: Repeatable = {}): Promise<TransactionResult> {
    return transact(this.#transport, transaction, options);
  }

  /** Yields the entries that match, in the byte order of their keys or by `orderBy`. */
  async *list<T = unknown>(options: QueryOptions = {}): AsyncGenerator<Entry<T>, void> {
    for await (const item of items(this.#transport, options, { values: true })) yield entryOf<T>(item);
  }

  /** Yields keys in byte order, without transferring their values. */
  async *keys(options: ListOptions = {}): AsyncGenerator<string, void> {
    for await (const item of items(this.#transport, options, { values: false })) yield keyOf(item);
  }

  /** Yields the changes under up to 64 prefixes. Once connected, the watch resumes at any node without a time limit. */
  watch<T = unknown>(prefix: string | string[], options: WatchOptions = {}): AsyncGenerator<WatchEvent<T>, void> {
    return watch<T>(this.#transport, [prefix].flat(), options);
  }

  /** Returns the bytes of a value, or `null`. `fetch` decodes a `Content-Encoding`. The stream fails if its node does. */
  async getStream(key: string, { signal }: Abortable = {}): Promise<ReadableStream<Uint8Array> | null> {
    try {
      const read = (response: Response) => response.body ?? new Blob().stream();
      return await this.#transport.send({ method: "GET", path: pathOf(key), effect: "none", signal, read });
    } catch (error) {
      if (isNotFound(error)) return null;
      throw error;
    }
  }

  /** Stores a value of any size in parts, and continues at another node after a failure. */
  async setStream(
    key: string,
    source: ReadableStream<Uint8Array>,
    options: Attributes & Conditions & Abortable = {},
  ): Promise<Written> {
    // The client stores no key that it cannot read.
    pathOf(key);
    return upload(this.#transport, key, source, options);
  }
}

function isNotFound(error: unknown): boolean {
  return error instanceof DunlinError && error.code === "not_found" && !error.message.startsWith("no such endpoint");
}

async function readBatchResult(response: Response): Promise<Schemas["BatchResult"]> {
  const [result] = (await readJson<Pick<Schemas["TxnResults"], "results">>(response)).results;
  if (result.problem && result.status !== 404) throw errorOf(result.problem);
  return result;
}

function writeRequest(method: string, key: string, options: Attributes & Conditions & Repeatable): Request<Written> {
  const { signal, idempotencyKey } = options;
  const query = { ttl: ttlOf(options.ttl) };
  const headers = headersOf(options);
  return { method, path: pathOf(key), query, headers, effect: "write", idempotencyKey, signal, read: readWritten };
}

function putRequest(key: string, value: unknown, options: Attributes & Conditions & Repeatable): Request<Written> {
  const { bytes, contentType } = encode(value, options.contentType);
  const request = writeRequest("PUT", key, options);
  return { ...request, headers: { ...request.headers, "content-type": contentType }, body: bytes };
}
