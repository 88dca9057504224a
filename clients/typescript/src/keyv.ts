import { checkFields } from "./checks.js";
import type { Dunlin } from "./client.js";
import { PreconditionFailedError } from "./errors.js";

/** A storage adapter for Keyv 5. Each Keyv instance needs its own adapter, because it sets `namespace`. */
export class KeyvDunlin {
  readonly opts = {};
  namespace?: string;
  readonly #db: Dunlin;
  readonly #prefix: string;

  /** The keys are stored under `<prefix><namespace>/`. */
  constructor(db: Dunlin, options: { prefix?: string } = {}) {
    checkFields(options, ["prefix"]);
    this.#db = db;
    this.#prefix = options.prefix ?? "keyv/";
  }

  get #folder(): string {
    return `${this.#prefix}${encodeURIComponent(this.namespace ?? "")}/`;
  }

  async get<T>(key: string): Promise<T | undefined> {
    return (await this.#db.get<T>(this.#folder + key))?.value;
  }

  /** `ttl` is in milliseconds. */
  async set(key: string, value: unknown, ttl?: number): Promise<void> {
    await this.#db.set(this.#folder + key, value, { ttl: ttl ? Math.max(ttl, 1) : undefined });
  }

  /** Returns whether the key had a value. */
  async delete(key: string): Promise<boolean> {
    try {
      await this.#db.delete(this.#folder + key, { ifMatch: "*" });
      return true;
    } catch (error) {
      if (error instanceof PreconditionFailedError) return false;
      throw error;
    }
  }

  /** Deletes the keys of the namespace, one by one. */
  async clear(): Promise<void> {
    for await (const key of this.#db.keys({ prefix: this.#folder })) await this.#db.delete(key);
  }

  /** Keyv subscribes to connection errors. This adapter has none, because each call reports its own failure. */
  on(): this {
    return this;
  }
}
