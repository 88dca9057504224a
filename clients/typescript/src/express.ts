// Stores for express-session and express-rate-limit. Neither package is a dependency.

import { checkFields, checkPrefix } from "./checks.js";
import type { Dunlin } from "./client.js";
import type { DunlinError } from "./errors.js";
import { storedKey } from "./stored-key.js";
import { MAX_TTL_MS, type Entry } from "./values.js";

const DEFAULT_SESSION_TTL_MS = 24 * 3600 * 1000;
/** express-session computes `originalMaxAge` from two readings of the clock, so it drifts. */
const MAX_DRIFT_MS = 100;
/** Ends an update that has nothing to write. */
const OUTDATED = new Error("the session has ended, or has another lifetime");

type Lifetime = number | null | undefined;
type Session = { cookie?: { expires?: Date | string | null; originalMaxAge?: Lifetime } };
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
  const sessions = new Sessions(db, options);
  const Base = expressSession.Store as unknown as new () => { createSession(request: object, data: object): Session };
  class DunlinStore extends Base {
    override createSession(request: object, data: object): Session {
      const session = super.createSession(request, data);
      sessions.stored.set(session, session.cookie?.originalMaxAge);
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
    length(callback: Callback<number>): void {
      report(db.count({ prefix: sessions.prefix }), callback);
    }
    clear(callback?: Callback<number>): void {
      report(db.deletePrefix(sessions.prefix), callback);
    }
  }
  return new DunlinStore() as unknown as Store;
}

/** Without a callback, a failure is an unhandled rejection. */
function report<T>(promise: Promise<T>, callback?: Callback<T>): void {
  void promise.then((result) => callback?.(null, result), callback);
}

/** Returns `false` instead of an error with this code. */
async function succeeds(write: Promise<unknown>, code: string): Promise<boolean> {
  try {
    await write;
    return true;
  } catch (error) {
    if ((error as DunlinError).code === code) return false;
    throw error;
  }
}

/** Converts a session as other stores do. The client itself refuses what JSON changes, such as a Buffer or NaN. */
function plain(session: Session): Session {
  return JSON.parse(JSON.stringify(session));
}

/** All writes are conditional, because a plain write of an eventual key is not ordered with a logout. */
class Sessions {
  readonly prefix: string;
  /** The sessions that have been read or written, with their lifetime then. If their key is absent, they have ended. */
  readonly stored = new WeakMap<Session, Lifetime>();
  readonly #db: Dunlin;
  readonly #ttl: number;

  constructor(db: Dunlin, { prefix = "sessions/", ttl = DEFAULT_SESSION_TTL_MS }: SessionStoreOptions) {
    this.prefix = prefix;
    this.#db = db;
    this.#ttl = ttl;
  }

  async get(id: string): Promise<Session | null> {
    const key = await storedKey(this.prefix, id);
    try {
      return (await this.#db.get<Session>(key))?.value ?? null;
    } catch (error) {
      if ((error as DunlinError).code !== "siblings") throw error;
      return (await this.#db.siblings<Session>(key)).siblings[0]?.value ?? null;
    }
  }

  async set(id: string, session: Session): Promise<void> {
    const value = plain(session);
    const key = await storedKey(this.prefix, id);
    const ttl = this.#ttlOf(session);
    const write = (ifMatch: "*" | null): Promise<boolean> =>
      succeeds(this.#db.set(key, value, { ttl, ifMatch }), "precondition_failed");
    if (this.stored.has(session) || !(await write(null))) await write("*");
    this.stored.set(session, value.cookie?.originalMaxAge);
  }

  /**
   * Changes only the cookie, so that it cannot undo the changes of a concurrent request. If such a request has set
   * another lifetime and this one has not, it changes nothing.
   */
  async touch(id: string, session: Session): Promise<void> {
    const key = await storedKey(this.prefix, id);
    const { cookie } = plain({ cookie: session.cookie });
    const ttl = this.#ttlOf(session);
    const read = this.stored.get(session);
    const isRenewal = read !== undefined && Math.abs((read ?? 0) - (cookie?.originalMaxAge ?? 0)) <= MAX_DRIFT_MS;
    const value = isRenewal ? { ...cookie, originalMaxAge: read } : cookie;
    const tests = isRenewal ? [{ op: "test", path: "/cookie/originalMaxAge", value: read }] : [];
    const change = (stored?: Session): Session => {
      if (!stored || (isRenewal && stored.cookie?.originalMaxAge !== read)) throw OUTDATED;
      return { ...stored, cookie: value };
    };
    try {
      await this.#db.patch(key, [...tests, { op: "add", path: "/cookie", value }], { ttl }).catch((error) => {
        // A node patches only a single value of up to 1 MiB.
        if (!["siblings", "value_too_large"].includes(error.code)) throw error;
        return this.#db.update(key, change, { ttl, merge: ([newest]) => newest });
      });
    } catch (error) {
      if (error !== OUTDATED && !["not_found", "test_failed"].includes((error as DunlinError).code)) throw error;
    }
  }

  async destroy(id: string): Promise<void> {
    await succeeds(this.#db.delete(await storedKey(this.prefix, id), { ifMatch: "*" }), "precondition_failed");
  }

  #ttlOf({ cookie }: Session): number {
    const ttl = cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : this.#ttl;
    return Math.min(Math.max(ttl, 1), MAX_TTL_MS);
  }
}

export interface RateLimitInfo {
  totalHits: number;
  resetTime: Date | undefined;
}

/** A store for express-rate-limit. It counts exactly, in windows that start with a client's first request. */
export class RateLimitStore {
  readonly prefix: string;
  readonly #db: Dunlin;
  #windowMs?: number;

  /** The prefix must be strong, and each limiter needs its own. */
  constructor(db: Dunlin, prefix: string) {
    checkPrefix(prefix);
    this.#db = db;
    this.prefix = prefix;
  }

  init({ windowMs }: { windowMs: number }): void {
    this.#windowMs = windowMs;
  }

  async get(client: string): Promise<RateLimitInfo | undefined> {
    const entry = await this.#db.get(await storedKey(this.prefix, client));
    return entry ? infoOf(entry) : undefined;
  }

  async increment(client: string): Promise<RateLimitInfo> {
    const key = await storedKey(this.prefix, client);
    const { results } = await this.#db.transact({
      then: [
        { op: "increment", key, ttl: this.#windowMs },
        { op: "get", key },
      ],
    });
    return infoOf(results[1] as Entry<unknown>);
  }

  async decrement(client: string): Promise<void> {
    const key = await storedKey(this.prefix, client);
    // After the end of the window, there is no request to take back.
    await this.#db.transact({ if: [{ key, exists: true }], then: [{ op: "increment", key, by: -1 }] });
  }

  async resetKey(client: string): Promise<void> {
    await this.#db.delete(await storedKey(this.prefix, client));
  }
}

function infoOf({ value, expiresAt }: Entry<unknown>): RateLimitInfo {
  return { totalHits: Number(value), resetTime: expiresAt };
}
