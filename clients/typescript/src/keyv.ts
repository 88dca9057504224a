import { checkFields } from "./checks.js";
import type { Dunlin } from "./client.js";
import type { DunlinError } from "./errors.js";
import type { InOrder, Use } from "./key-order.js";
import { isHashed, storedKey } from "./stored-key.js";
import type { Operation } from "./transaction.js";
import { bytesOf, encode, hasValue, MAX_IDEMPOTENT_BYTES, MAX_TTL_MS, type Entry } from "./values.js";

/** The value of a key that is stored under its hash. */
type Wrapped<T> = { key: string; value: T };
type Put = Extract<Operation, { op: "set" }>;

/** A read that takes longer makes the client check whether most nodes are down. */
const SLOW_READ_MS = 25;
const SHARED = "cannot tell which of the adapter's namespaces is meant: give each Keyv instance a new KeyvDunlin(db)";

/**
 * A storage adapter for Keyv 5 and 6. If several namespaces share one, it refuses the calls that do not show theirs:
 * `clear` in Keyv 5, and all in Keyv 6. Keyv 6 can prefix keys instead of setting `namespace`, but then the key `a::b`
 * of an instance without a namespace would belong to the namespace `a`.
 */
export class KeyvDunlin {
  /** Keyv 5 uses the iterator only of the dialects that it knows. */
  readonly opts = { dialect: "etcd" };
  readonly #db: Dunlin;
  readonly #cache: Dunlin;
  readonly #inOrder: InOrder;
  readonly #prefix: string;
  /** The namespaces of the Keyv instances before the latest one. */
  readonly #earlier = new Set<string>();
  #latest: { namespace?: string; isAttached?: true } = {};
  readonly #errorListeners = new Set<(error: unknown) => void>();
  #hasNewListener = false;
  #isKeyv6 = false;

  /** The keys are stored under `<prefix><namespace>/`. */
  constructor(db: Dunlin, options: { prefix?: string } = {}) {
    checkFields(options, ["prefix"]);
    this.#db = db.unordered();
    this.#inOrder = db.inOrder;
    // A cache that waits for the cluster to return is slower than no cache.
    this.#cache = db.unordered({ triesEachNodeOnce: true });
    this.#prefix = options.prefix ?? "keyv/";
  }

  /** Only Keyv 6 asks for this, once for each instance. Its `deleteMany` has another result. */
  get capabilities(): undefined {
    this.#isKeyv6 = true;
    this.#attach();
    return undefined;
  }

  /** A shared adapter has none. Keyv 5 would filter the iterators of all instances by it. */
  get namespace(): string | undefined {
    return this.#isShared ? undefined : this.#latest.namespace;
  }

  set namespace(namespace: string | undefined) {
    if (!this.#isKeyv6) {
      // A new instance of Keyv 5 subscribes just before this. Otherwise, an instance changes its namespace.
      if (this.#hasNewListener) this.#attach();
      else if (this.#earlier.size > 0 && namespace !== this.#latest.namespace) throw new TypeError(SHARED);
    }
    this.#hasNewListener = false;
    this.#latest.namespace = namespace;
  }

  #attach(): void {
    if (this.#latest.isAttached) {
      this.#earlier.add(this.#latest.namespace ?? "");
      this.#latest = {};
    }
    this.#latest.isAttached = true;
  }

  get #isShared(): boolean {
    return this.#earlier.size > (this.#earlier.has(this.#latest.namespace ?? "") ? 1 : 0);
  }

  #folder(namespace = ""): string {
    if (this.#isKeyv6 && this.#isShared) throw new TypeError(SHARED);
    return `${this.#prefix}${encodeURIComponent(namespace)}/`;
  }

  /** Keyv 5 starts each key with its namespace. */
  #folderOf(key: string): string {
    if (!this.#isShared) return this.#folder(this.#latest.namespace);
    const all = [...this.#earlier, this.#latest.namespace ?? ""];
    const matches = all.filter((namespace) => namespace === "" || key.startsWith(`${namespace}:`));
    if (matches.length === 0) throw new TypeError(SHARED);
    return this.#folder(matches.sort((a, b) => b.length - a.length)[0]);
  }

  async #inTurn<T>(keys: string[], use: Use, call: () => Promise<T>): Promise<T> {
    return this.#inOrder(new Map(keys.map((key) => [this.#folderOf(key) + key, use])), call);
  }

  get<T>(key: string): Promise<T | undefined> {
    return this.#reported(this.#inTurn([key], "read", () => this.#get<T>(key)));
  }

  /** Keyv 5 turns a failed read into a miss without an event, so the adapter emits one. */
  async #reported<T>(read: Promise<T>): Promise<T> {
    try {
      return await read;
    } catch (error) {
      if (!this.#isKeyv6) for (const listener of this.#errorListeners) listener(error);
      throw error;
    }
  }

  async #get<T>(key: string): Promise<T | undefined> {
    const folder = this.#folderOf(key);
    const stored = await storedKey(folder, key);
    const entry = await this.#unlessDown((signal) => this.#cache.get(stored, { signal }));
    return entry ? unwrap<T>(folder, entry).value : undefined;
  }

  /** Keyv 5 expects a miss for each read that fails. */
  getMany<T>(keys: string[]): Promise<(T | undefined)[]> {
    return this.#inTurn(keys, "read", async () => {
      const reads = this.#readAll<T>(keys);
      const all = this.#reported(Promise.all(reads));
      return this.#isKeyv6 ? all : all.catch(() => Promise.all(reads.map((read) => read.catch(() => undefined))));
    });
  }

  #readAll<T>(keys: string[]): Promise<T | undefined>[] {
    const gets = Promise.all(
      keys.map(async (key) => ({ op: "get" as const, key: await storedKey(this.#folderOf(key), key) })),
    );
    const results = gets.then((all) => this.#unlessDown((signal) => this.#cache.batch(all, { signal })));
    return keys.map(async (key, index) => {
      try {
        const entry = (await results)[index] as Entry<unknown> | null;
        return entry ? unwrap<T>(this.#folderOf(key), entry).value : undefined;
      } catch (error) {
        if ((error as DunlinError).code === "unreachable") throw error;
        // A batch omits large values, and fails as a whole if one of its keys does.
        return this.#get<T>(key);
      }
    });
  }

  /** For some seconds after its peers have died, a node still waits for them until the timeout. */
  #unlessDown<T>(read: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const down = new AbortController();
    const timer = setTimeout(() => this.#db.checkMajority().catch((error) => down.abort(error)), SLOW_READ_MS);
    return read(down.signal).finally(() => clearTimeout(timer));
  }

  /** `ttl` is in milliseconds. */
  async set(key: string, value: unknown, ttl?: number): Promise<boolean> {
    await this.#inTurn([key], "write", async () => this.#setAlone(await this.#putOf(key, value, ttl)));
    return true;
  }

  async #putOf(key: string, value: unknown, ttl?: number): Promise<Put> {
    const folder = this.#folderOf(key);
    const stored = await storedKey(folder, key);
    const expiry = ttl ? (ttl > MAX_TTL_MS ? "none" : Math.max(ttl, 1)) : undefined;
    return { op: "set", key: stored, value: isHashed(folder, stored) ? { key, value } : value, ttl: expiry };
  }

  async #setAlone({ key, value, ttl }: Put): Promise<void> {
    await this.#cache.set(key, value, { ttl });
  }

  /** Returns whether the key had a value. */
  async delete(key: string): Promise<boolean> {
    try {
      const stored = (): Promise<string> => storedKey(this.#folderOf(key), key);
      await this.#inTurn([key], "write", async () => this.#cache.delete(await stored(), { ifMatch: "*" }));
      return true;
    } catch (error) {
      if ((error as DunlinError).code === "precondition_failed") return false;
      throw error;
    }
  }

  // Keyv 6 passes its namespace only to an adapter that has the next four methods.

  get has(): (key: string) => Promise<boolean> {
    return this.#unlessKeyv5(async (key) => (await this.get(key)) !== undefined);
  }

  get hasMany(): (keys: string[]) => Promise<boolean[]> {
    return this.#unlessKeyv5(async (keys) => (await this.getMany(keys)).map((value) => value !== undefined));
  }

  /** Keyv 5 ignores `throwOnErrors` for these methods of an adapter, and always throws. Without them, it uses `get`. */
  #unlessKeyv5<Method>(method: Method): Method {
    return (this.#latest.isAttached && !this.#isKeyv6 ? undefined : method) as Method;
  }

  /** Keyv 5 returns this result to its caller, although its types declare none. */
  async setMany<Result = boolean[]>(entries: { key: string; value: unknown; ttl?: number }[]): Promise<Result> {
    const last = new Map(entries.map((entry) => [entry.key, entry]));
    await this.#inTurn([...last.keys()], "write", () => this.#setAll([...last.values()]));
    return entries.map(() => true) as Result;
  }

  async #setAll(entries: { key: string; value: unknown; ttl?: number }[]): Promise<void> {
    const puts = await Promise.all(entries.map(({ key, value, ttl }) => this.#putOf(key, value, ttl)));
    const large = new Set(puts.filter(({ value }) => bytesOf(encode(value).body).length > MAX_IDEMPOTENT_BYTES));
    const batch = this.#cache.writeAll(puts.filter((put) => !large.has(put)));
    await Promise.all([batch, ...[...large].map((put) => this.#setAlone(put))]);
  }

  /** Returns whether each key had a value for Keyv 6, and whether all had one for Keyv 5. */
  async deleteMany<Result = boolean | boolean[]>(keys: string[]): Promise<Result> {
    const deleted = await this.#inTurn(keys, "write", async () => {
      const stored = await Promise.all(keys.map(async (key) => storedKey(this.#folderOf(key), key)));
      return this.#cache.writeAll(stored.map((key) => ({ op: "delete", key })));
    });
    return (this.#isKeyv6 ? deleted : deleted.every(Boolean)) as Result;
  }

  /** Deletes the keys of the namespace. */
  async clear(): Promise<void> {
    if (this.#isShared) throw new TypeError(SHARED);
    const folder = this.#folder(this.#latest.namespace);
    await this.#inOrder([[folder, "clear"]], () => this.#db.deletePrefix(folder));
  }

  /** Yields the keys of the namespace with their values. Each instance of Keyv 5 gets this function when it starts. */
  get iterator(): <T>() => AsyncGenerator<[string, T], void> {
    const instance = this.#latest;
    return () => this.#entries(this.#folder(instance.namespace));
  }

  async *#entries<T>(folder: string): AsyncGenerator<[string, T], void> {
    await this.#inOrder([[folder, "list"]], async () => {});
    for await (const listed of this.#db.list({ prefix: folder })) {
      const entry = hasValue(listed) ? listed : await this.#db.get(listed.key);
      const wrapped = entry && unwrap<T>(folder, entry);
      if (wrapped) yield [wrapped.key, wrapped.value];
    }
  }

  /** Each Keyv instance subscribes to errors, and passes them on to its own listeners. */
  on(event?: string, listener?: (error: unknown) => void): this {
    if (event === "error" && listener && !this.#isKeyv6) this.#errorListeners.add(listener);
    this.#hasNewListener = true;
    return this;
  }
}

function unwrap<T>(folder: string, { key, value }: Entry<unknown>): Wrapped<T> {
  if (isHashed(folder, key)) return value as Wrapped<T>;
  return { key: key.slice(folder.length), value: value as T };
}
