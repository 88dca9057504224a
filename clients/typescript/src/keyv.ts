import { checkFields } from "./checks.js";
import type { Dunlin } from "./client.js";
import type { DunlinError } from "./errors.js";
import { isHashed, storedKey } from "./stored-key.js";
import { MAX_TTL_MS, type Entry } from "./values.js";

/** The value of a key that is stored under its hash. */
type Wrapped<T> = { key: string; value: T };

/** A storage adapter for Keyv 5 and 6. Each namespace needs its own adapter, because Keyv sets `namespace`. */
export class KeyvDunlin {
  /** Keyv 5 uses the iterator only of the dialects that it knows. */
  readonly opts = { dialect: "etcd" };
  readonly #db: Dunlin;
  readonly #cache: Dunlin;
  readonly #prefix: string;
  #namespace?: string;
  #users = 0;
  #isKeyv6 = false;

  /** The keys are stored under `<prefix><namespace>/`. */
  constructor(db: Dunlin, options: { prefix?: string } = {}) {
    checkFields(options, ["prefix"]);
    this.#db = db;
    // A cache that waits for the cluster to return is slower than no cache.
    this.#cache = db.tryingEachNodeOnce();
    this.#prefix = options.prefix ?? "keyv/";
  }

  /** Only Keyv 6 asks for this. Its `deleteMany` has another result. */
  get capabilities(): undefined {
    this.#isKeyv6 = true;
    return undefined;
  }

  get namespace(): string | undefined {
    return this.#namespace;
  }

  set namespace(namespace: string | undefined) {
    // `clear` has no argument that would tell which Keyv instance calls it.
    if (this.#users > 1 && namespace !== this.#namespace) {
      throw new TypeError("this adapter belongs to another namespace: give each Keyv instance a new KeyvDunlin(db)");
    }
    this.#namespace = namespace;
  }

  get #folder(): string {
    return `${this.#prefix}${encodeURIComponent(this.#namespace ?? "")}/`;
  }

  async get<T>(key: string): Promise<T | undefined> {
    const entry = await this.#cache.get(await storedKey(this.#folder, key));
    return entry ? this.#unwrap<T>(entry).value : undefined;
  }

  /** `ttl` is in milliseconds. */
  async set(key: string, value: unknown, ttl?: number): Promise<boolean> {
    const stored = await storedKey(this.#folder, key);
    const expiry = ttl ? (ttl > MAX_TTL_MS ? "none" : Math.max(ttl, 1)) : undefined;
    await this.#cache.set(stored, isHashed(this.#folder, stored) ? { key, value } : value, { ttl: expiry });
    return true;
  }

  /** Returns whether the key had a value. */
  async delete(key: string): Promise<boolean> {
    try {
      await this.#cache.delete(await storedKey(this.#folder, key), { ifMatch: "*" });
      return true;
    } catch (error) {
      if ((error as DunlinError).code === "precondition_failed") return false;
      throw error;
    }
  }

  // Keyv 6 passes its namespace only to an adapter that has the next four methods.

  async has(key: string): Promise<boolean> {
    return (await this.get(key)) !== undefined;
  }

  async hasMany(keys: string[]): Promise<boolean[]> {
    return Promise.all(keys.map((key) => this.has(key)));
  }

  /** Keyv 5 returns this result to its caller, although its types declare none. */
  async setMany<Result = boolean[]>(entries: { key: string; value: unknown; ttl?: number }[]): Promise<Result> {
    const last = new Map(entries.map((entry) => [entry.key, entry]));
    await Promise.all([...last.values()].map(({ key, value, ttl }) => this.set(key, value, ttl)));
    return entries.map(() => true) as Result;
  }

  /** Returns whether each key had a value for Keyv 6, and whether all had one for Keyv 5. */
  async deleteMany<Result = boolean | boolean[]>(keys: string[]): Promise<Result> {
    const deleted = await Promise.all(keys.map((key) => this.delete(key)));
    return (this.#isKeyv6 ? deleted : deleted.every(Boolean)) as Result;
  }

  /** Deletes the keys of the namespace. */
  async clear(): Promise<void> {
    await this.#db.deletePrefix(this.#folder);
  }

  /** Yields the keys of the namespace with their values. */
  async *iterator<T>(): AsyncGenerator<[string, T], void> {
    for await (const listed of this.#db.list({ prefix: this.#folder })) {
      let wrapped;
      try {
        wrapped = this.#unwrap<T>(listed);
      } catch {
        // A listing omits large values.
        const entry = await this.#db.get(listed.key);
        wrapped = entry && this.#unwrap<T>(entry);
      }
      if (wrapped) yield [wrapped.key, wrapped.value];
    }
  }

  /** Each Keyv instance subscribes to connection errors. There are none, because each call reports its own failure. */
  on(): this {
    this.#users += 1;
    return this;
  }

  #unwrap<T>({ key, value }: Entry<unknown>): Wrapped<T> {
    if (isHashed(this.#folder, key)) return value as Wrapped<T>;
    return { key: key.slice(this.#folder.length), value: value as T };
  }
}
