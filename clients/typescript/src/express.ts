// Stores for express-session and express-rate-limit. Neither package is a dependency.

import { checkFields, checkPrefix } from "./checks.js";
import type { Dunlin } from "./client.js";
import { Sessions, type Session } from "./sessions.js";
import { StoredKeys } from "./stored-key.js";
import type { Entry } from "./values.js";

const DEFAULT_SESSION_TTL_MS = 24 * 3600 * 1000;
/** The default of express-rate-limit. */
const DEFAULT_WINDOW_MS = 60_000;

type Callback<T> = (error: unknown, result?: T) => void;

export interface SessionStoreOptions {
  /** The default is `sessions/`. */
  prefix?: string;
  /** Milliseconds until an unused session ends if its cookie has no expiry. The default is one day. */
  ttl?: number;
}

/** Returns a store for express-session, which is the first argument. */
export function sessionStore<Store extends object>(
  expressSession: { Store: abstract new () => Store },
  db: Dunlin,
  options: SessionStoreOptions = {},
): Store {
  checkFields(options, ["prefix", "ttl"]);
  const sessions = new Sessions(db, options.prefix ?? "sessions/", options.ttl ?? DEFAULT_SESSION_TTL_MS);
  const Base = expressSession.Store as unknown as new () => { createSession(request: object, data: object): Session };
  class DunlinStore extends Base {
    override createSession(request: object, data: object): Session {
      const session = super.createSession(request, data);
      sessions.loaded(session, data);
      return session;
    }
    get(id: string, callback: Callback<Session | null>): void {
      report(sessions.get(id), callback);
    }
    set(id: string, session: Session, callback?: Callback<void>): void {
      report(sessions.set(id, session), callback);
    }
    touch(id: string, session: Session, callback?: Callback<void>): void {
      report(sessions.touch(id, session), callback);
    }
    destroy(id: string, callback?: Callback<void>): void {
      report(sessions.destroy(id), callback);
    }
    all(callback?: Callback<Record<string, Session>>): void {
      report(sessions.all(), callback);
    }
    length(callback?: Callback<number>): void {
      report(sessions.length(), callback);
    }
    clear(callback?: Callback<number>): void {
      report(sessions.clear(), callback);
    }
  }
  return new DunlinStore() as unknown as Store;
}

function report<T>(promise: Promise<T>, callback?: Callback<T>): void {
  void promise.then((result) => callback?.(null, result), callback ?? log);
}

/** Reports a failure for which nobody may be waiting. As an unhandled rejection, it would end the process. */
function log(error: unknown): void {
  console.error("A call of a Dunlin store for Express has failed:", error);
}

/** Returns a promise that fails only for a caller who awaits it. Programs do not await a store in memory. */
function logged(promise: Promise<unknown>): Promise<void> {
  const ended = promise.then(() => {});
  ended.catch(log);
  return ended;
}

export interface RateLimitInfo {
  totalHits: number;
  resetTime: Date | undefined;
}

/** A store for express-rate-limit. It counts exactly, in windows that start with a client's first request. */
export class RateLimitStore {
  readonly prefix: string;
  readonly #db: Dunlin;
  readonly #keys: StoredKeys;
  #windowMs = DEFAULT_WINDOW_MS;

  /** The prefix must be strong, and each limiter needs its own. */
  constructor(db: Dunlin, prefix: string) {
    checkPrefix(prefix);
    this.#db = db.unordered();
    this.#keys = new StoredKeys(db, prefix);
    this.prefix = prefix;
  }

  init({ windowMs = DEFAULT_WINDOW_MS }: { windowMs?: number } = {}): void {
    this.#windowMs = windowMs;
  }

  get(client: string): Promise<RateLimitInfo | undefined> {
    return this.#keys
      .one(client, "read", (key) => this.#db.get(key))
      .then((entry) => (entry ? infoOf(entry) : undefined));
  }

  increment(client: string): Promise<RateLimitInfo> {
    return this.#keys.one(client, "increment", async (key) => {
      const { results } = await this.#db.transact({
        then: [
          { op: "increment", key, ttl: this.#windowMs },
          { op: "get", key },
        ],
      });
      return infoOf(results[1] as Entry<unknown>);
    });
  }

  /** A failure is only logged, because it ends the process with some versions of express-rate-limit. */
  async decrement(client: string): Promise<void> {
    const decrement = async (key: string): Promise<void> => {
      // After a reset or the end of the window, there may be no request to take back.
      const hasHits = { key, where: [{ field: "#", gt: 0 }] };
      await this.#db.transact({ if: [hasHits], then: [{ op: "increment", key, by: -1 }] });
    };
    await this.#keys.one(client, "decrement", decrement).catch(log);
  }

  resetKey(client: string): Promise<void> {
    return logged(this.#keys.one(client, "write", (key) => this.#db.delete(key)));
  }

  resetAll(): Promise<void> {
    return logged(this.#keys.all("clear", () => this.#db.deletePrefix(this.prefix)));
  }
}

function infoOf({ value, expiresAt }: Entry<unknown>): RateLimitInfo {
  return { totalHits: Number(value), resetTime: expiresAt };
}
