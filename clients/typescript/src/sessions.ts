// The sessions of express-session. A key outlives its session, so a request that finds it gone knows of a logout.
// All writes are conditional, because a plain write of an eventual key is not ordered with that logout.

import type { Dunlin } from "./client.js";
import { DunlinError } from "./errors.js";
import { StoredKeys } from "./stored-key.js";
import { hasValue, MAX_TTL_MS, type Version } from "./values.js";

/** express-session computes `originalMaxAge` from two readings of the clock, so it drifts. */
const MAX_DRIFT_MS = 100;
/** How long a key outlives its session, for the requests that are still running. */
const GRACE_MS = 3600 * 1000;
/** Ends an update that has nothing to write. */
const OUTDATED = new Error("the session has ended, or has another lifetime");

type Lifetime = number | null | undefined;
export type Session = { cookie?: { expires?: Date | string | null; originalMaxAge?: Lifetime } };

/** A session as a request has read or written it. */
interface Stored {
  lifetime: Lifetime;
  endsAt: number;
  keyExpiresAt: number;
}

export class Sessions {
  readonly #db: Dunlin;
  readonly #keys: StoredKeys;
  readonly #ttl: number;
  /** The results of `get`, and the sessions of requests. Under another id, the same object is a new session. */
  readonly #stored = new WeakMap<object, Map<string, Stored>>();

  constructor(db: Dunlin, prefix: string, ttl: number) {
    this.#db = db.unordered();
    this.#keys = new StoredKeys(db, prefix);
    this.#ttl = ttl;
  }

  /** Records that a request has created `session` from `data`, a result of `get`. */
  loaded(session: Session, data: object): void {
    this.#stored.set(session, new Map(this.#stored.get(data)));
  }

  get(id: string): Promise<Session | null> {
    return this.#keys.one(id, "read", async (key) => this.#sessionOf(id, await this.#read(key)));
  }

  #read(key: string): Promise<Version<Session> | null> {
    return this.#db.get<Session>(key).catch(async (error) => {
      if (error.code !== "siblings") throw error;
      return (await this.#db.siblings<Session>(key)).siblings[0] ?? null;
    });
  }

  #sessionOf(id: string, version: Version<Session> | null): Session | null {
    // Release 0.5.0 has left a number for each logout.
    if (typeof version?.value !== "object" || !version.value) return null;
    const { value, modified, expiresAt } = version;
    const endsAt = this.#endOf(value, modified.getTime());
    if (endsAt <= Date.now()) return null;
    const keyExpiresAt = expiresAt?.getTime() ?? Infinity;
    this.#stored.set(value, new Map([[id, { lifetime: value.cookie?.originalMaxAge, endsAt, keyExpiresAt }]]));
    return value;
  }

  async set(id: string, session: Session): Promise<void> {
    const value = plain(session);
    await this.#keys.one(id, "write", async (key) => {
      const ttl = this.#ttlOf(value);
      const written = {
        lifetime: value.cookie?.originalMaxAge,
        endsAt: this.#endOf(value),
        keyExpiresAt: Date.now() + ttl,
      };
      const write = (ifMatch: "*" | null): Promise<boolean> => succeeds(this.#db.set(key, value, { ttl, ifMatch }));
      const stored = this.#stored.get(session)?.get(id);
      if ((!stored && (await write(null))) || (await write("*"))) {
        // Other objects belong to no request that a logout could overtake.
        if ("req" in session) this.#stored.set(session, new Map(this.#stored.get(session)).set(id, written));
      } else if (stored && Date.now() >= stored.keyExpiresAt) {
        throw new DunlinError("not_found", "the session has ended long before it was saved: regenerate it");
      }
    });
  }

  /**
   * Changes only the cookie, so that it cannot undo the changes of a concurrent request. If such a request has set
   * another lifetime and this one has not, it changes nothing. Nor does it revive a session that has ended.
   */
  async touch(id: string, session: Session): Promise<void> {
    const { cookie = {} } = plain({ cookie: session.cookie });
    const { lifetime: read, endsAt = 0 } = this.#stored.get(session)?.get(id) ?? {};
    const isRenewal = read !== undefined && Math.abs((read ?? 0) - (cookie.originalMaxAge ?? 0)) <= MAX_DRIFT_MS;
    const value = isRenewal ? { ...cookie, originalMaxAge: read } : cookie;
    const options = { ttl: this.#ttlOf(session) };
    const change = (stored?: Session): Session => {
      if (!stored || (isRenewal && stored.cookie?.originalMaxAge !== read)) throw OUTDATED;
      return { ...stored, cookie: value };
    };
    const update = async (key: string): Promise<unknown> =>
      this.#sessionOf(id, await this.#read(key)) &&
      this.#db.update(key, change, { ...options, merge: ([newest]) => newest });
    const patch = [
      { op: "test", path: "/cookie/originalMaxAge", value: read },
      { op: "add", path: "/cookie", value },
    ];
    const touch = (key: string): Promise<unknown> => {
      if (!isRenewal || endsAt <= Date.now()) return update(key);
      // A node patches only a single value of up to 1 MiB.
      const isTooComplex = ({ code }: DunlinError): boolean => code === "siblings" || code === "value_too_large";
      return this.#db
        .patch(key, patch, options)
        .catch((error) => (isTooComplex(error) ? update(key) : Promise.reject(error)));
    };
    await this.#keys.one(id, "write", touch).catch((error) => {
      if (error !== OUTDATED && !["not_found", "test_failed"].includes(error.code)) throw error;
    });
  }

  async destroy(id: string): Promise<void> {
    await this.#keys.one(id, "write", (key) => succeeds(this.#db.delete(key, { ifMatch: "*" })));
  }

  /** Returns the number of sessions that it has deleted. */
  clear(): Promise<number> {
    return this.#keys.all("clear", async () => {
      // A value that cannot be read must not keep the others alive.
      const count = await this.#count().catch(() => 0);
      await this.#db.deletePrefix(this.#keys.folder);
      return count;
    });
  }

  /** Returns the sessions by their ids. An id of about 1,000 bytes or more appears as its hash. */
  all(): Promise<Record<string, Session>> {
    return this.#keys.all("list", async () => {
      const all: Record<string, Session> = Object.create(null);
      for await (const [id, session] of this.#entries()) all[id] = session;
      return all;
    });
  }

  length(): Promise<number> {
    return this.#keys.all("list", () => this.#count());
  }

  async #count(): Promise<number> {
    const entries = this.#entries();
    let count = 0;
    while (!(await entries.next()).done) count += 1;
    return count;
  }

  async *#entries(): AsyncGenerator<[string, Session], void> {
    const prefix = this.#keys.folder;
    for await (const listed of this.#db.list<Session>({ prefix })) {
      const id = listed.key.slice(prefix.length);
      const session = this.#sessionOf(id, hasValue(listed) ? listed : await this.#read(listed.key));
      if (session) yield [id, session];
    }
  }

  #endOf({ cookie }: Session, savedAt = Date.now()): number {
    return cookie?.expires ? new Date(cookie.expires).getTime() : savedAt + this.#ttl;
  }

  #ttlOf(session: Session): number {
    return Math.min(Math.max(this.#endOf(session) - Date.now(), 0) + GRACE_MS, MAX_TTL_MS);
  }
}

/** Returns whether the condition of a write was true. */
function succeeds(write: Promise<unknown>): Promise<boolean> {
  return write.then(Boolean, (error) => (error.code === "precondition_failed" ? false : Promise.reject(error)));
}

/** Converts a session as other stores do. The client itself refuses what JSON changes, such as a Buffer or NaN. */
function plain(session: Session): Session {
  return JSON.parse(JSON.stringify(session));
}
