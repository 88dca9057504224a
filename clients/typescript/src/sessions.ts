// The sessions of express-session. All writes are conditional, because a plain write of an eventual key is not ordered
// with a logout.

import type { Dunlin } from "./client.js";
import { DunlinError } from "./errors.js";
import { KeyOrder } from "./key-order.js";
import { storedKey } from "./stored-key.js";
import { MAX_TTL_MS } from "./values.js";

/** express-session computes `originalMaxAge` from two readings of the clock, so it drifts. */
const MAX_DRIFT_MS = 100;
/** How long a marker tells the requests in progress that their session was destroyed, and has not just expired. */
const MARKER_TTL_MS = 24 * 3600 * 1000;
/** The folder of these markers within the prefix. Only its own key has the time of the last `clear`. */
const MARKERS = "~destroyed/";
const CLEAR_BATCH_KEYS = 128;
/** Ends an update that has nothing to write. */
const OUTDATED = new Error("the session has ended, or has another lifetime");

type Lifetime = number | null | undefined;
export type Session = { cookie?: { expires?: Date | string | null; originalMaxAge?: Lifetime } };

/** A session at the time `at`, when a request read or wrote it. */
interface Stored {
  at: number;
  lifetime: Lifetime;
  expiresAt: number;
}

export class Sessions {
  readonly #db: Dunlin;
  readonly #prefix: string;
  readonly #markers: string;
  readonly #ttl: number;
  readonly #order = new KeyOrder();
  /** The sessions of requests that have been read or written. */
  readonly #stored = new WeakMap<Session, Stored>();
  /** When the keys expire whose values `get` has returned. */
  readonly #keyExpiries = new WeakMap<object, number>();

  constructor(db: Dunlin, prefix: string, ttl: number) {
    this.#db = db;
    this.#prefix = prefix;
    this.#markers = prefix + MARKERS;
    this.#ttl = ttl;
  }

  /** Records that a request has created `session` from `data`, a result of `get`. */
  loaded(session: Session, data: object): void {
    const expiresAt = Math.min(this.#keyExpiries.get(data) ?? 0, cookieExpiry(session));
    this.#stored.set(session, { at: Date.now(), lifetime: session.cookie?.originalMaxAge, expiresAt });
  }

  get(id: string): Promise<Session | null> {
    return this.#order.read([id], async () => this.#read(await storedKey(this.#prefix, id)));
  }

  async #read(key: string): Promise<Session | null> {
    const version = await this.#db.get<Session>(key).catch(async (error) => {
      if (error.code !== "siblings") throw error;
      return (await this.#db.siblings<Session>(key)).siblings[0];
    });
    // A key lives for at least a millisecond, and by the clock of the cluster.
    if (!version?.value || cookieExpiry(version.value) <= Date.now()) return null;
    this.#keyExpiries.set(version.value, version.expiresAt?.getTime() ?? Infinity);
    return version.value;
  }

  async set(id: string, session: Session): Promise<void> {
    const value = plain(session);
    await this.#order.write([id], async () => {
      const key = await storedKey(this.#prefix, id);
      const write = (ifMatch: "*" | null): Promise<boolean> =>
        succeeds(this.#db.set(key, value, { ttl: this.#ttlOf(value), ifMatch }), "precondition_failed");
      const stored = this.#stored.get(session);
      const at = Date.now();
      if (stored && !(await write("*"))) {
        if (await this.#isDestroyed(id, stored)) return;
        if (!(await write(null))) await write("*");
        // A logout writes its marker first, so either its delete follows this write, or this read finds the marker.
        if (await this.#isDestroyed(id, stored)) return this.#delete(key);
      }
      if (!stored && !(await write(null))) await write("*");
      // Other objects belong to no request that a logout could have overtaken.
      if (!("req" in session)) return;
      this.#stored.set(session, { at, lifetime: value.cookie?.originalMaxAge, expiresAt: at + this.#ttlOf(value) });
    });
  }

  /** Returns whether a session whose key is gone has been destroyed or cleared, and has not just expired. */
  async #isDestroyed(id: string, { at: since, expiresAt }: Stored): Promise<boolean> {
    // This needs no marker, which a full namespace may have refused.
    if (Date.now() < expiresAt) return true;
    if (Date.now() - since >= MARKER_TTL_MS) {
      throw new DunlinError("not_found", "the session was loaded over a day ago and has ended: regenerate it");
    }
    const keys = [await storedKey(this.#markers, id), this.#markers];
    const [destroyed, cleared] = await Promise.all(keys.map((key) => this.#db.get<number>(key)));
    return destroyed !== null || (cleared !== null && cleared.value >= since);
  }

  /**
   * Changes only the cookie, so that it cannot undo the changes of a concurrent request. If such a request has set
   * another lifetime and this one has not, it changes nothing.
   */
  async touch(id: string, session: Session): Promise<void> {
    const { cookie = {} } = plain({ cookie: session.cookie });
    const ttl = this.#ttlOf(session);
    const read = this.#stored.get(session)?.lifetime;
    const isRenewal = read !== undefined && Math.abs((read ?? 0) - (cookie.originalMaxAge ?? 0)) <= MAX_DRIFT_MS;
    const value = isRenewal ? { ...cookie, originalMaxAge: read } : cookie;
    const tests = isRenewal ? [{ op: "test", path: "/cookie/originalMaxAge", value: read }] : [];
    const change = (stored?: Session): Session => {
      if (!stored || (isRenewal && stored.cookie?.originalMaxAge !== read)) throw OUTDATED;
      return { ...stored, cookie: value };
    };
    // Nearly every request touches its session, so the reads of other requests do not wait for that.
    await this.#order.read([id], async () => {});
    const key = await storedKey(this.#prefix, id);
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

  destroy(id: string): Promise<void> {
    return this.#order.write([id], async () => {
      await this.#mark(await storedKey(this.#markers, id));
      await this.#delete(await storedKey(this.#prefix, id));
    });
  }

  /** Returns the number of sessions that it has deleted. */
  clear(): Promise<number> {
    return this.#order.write(undefined, async () => {
      if (this.#prefix === "") throw new TypeError("an empty prefix would delete all keys");
      // A time in the future also covers the sessions that other processes load before this call has deleted them.
      await this.#mark(this.#markers, Date.now() + MARKER_TTL_MS);
      let deleted = 0;
      for await (const keys of this.#keys()) {
        deleted += (await this.#db.writeAll(keys.map((key) => ({ op: "delete", key })))).filter(Boolean).length;
      }
      await this.#mark(this.#markers);
      return deleted;
    });
  }

  /** Returns the sessions by their ids. An id of about 1,000 bytes or more appears as its hash. */
  all(): Promise<Record<string, Session>> {
    return this.#order.read(undefined, async () => {
      const all: Record<string, Session> = Object.create(null);
      for await (const keys of this.#keys()) {
        for (const [index, session] of (await Promise.all(keys.map((key) => this.#read(key)))).entries()) {
          if (session) all[keys[index].slice(this.#prefix.length)] = session;
        }
      }
      return all;
    });
  }

  length(): Promise<number> {
    return this.#order.read(undefined, async () => {
      const counts = await Promise.all(this.#ranges().map((range) => this.#db.count(range)));
      return counts[0] + counts[1];
    });
  }

  /** Returns the keys before and after the markers. */
  #ranges(): { prefix: string; start?: string; end?: string }[] {
    const prefix = this.#prefix;
    return [
      { prefix, end: this.#markers },
      { prefix, start: this.#markers.replace(/\/$/, "0") },
    ];
  }

  async *#keys(): AsyncGenerator<string[], void> {
    const keys: string[] = [];
    for (const range of this.#ranges()) {
      for await (const key of this.#db.keys(range)) if (keys.push(key) === CLEAR_BATCH_KEYS) yield keys.splice(0);
    }
    yield keys;
  }

  /** A logout must work in a full namespace. */
  async #mark(key: string, time: number = Date.now()): Promise<void> {
    try {
      await this.#db.update(key, () => time, { ttl: MARKER_TTL_MS, merge: ([newest]) => newest });
    } catch (error) {
      if (!["quota_exceeded", "disk_full"].includes((error as DunlinError).code)) throw error;
    }
  }

  async #delete(key: string): Promise<void> {
    await succeeds(this.#db.delete(key, { ifMatch: "*" }), "precondition_failed");
  }

  #ttlOf({ cookie }: Session): number {
    const ttl = cookie?.expires ? new Date(cookie.expires).getTime() - Date.now() : this.#ttl;
    return Math.min(Math.max(ttl, 1), MAX_TTL_MS);
  }
}

function cookieExpiry({ cookie }: Session): number {
  return cookie?.expires ? new Date(cookie.expires).getTime() : Infinity;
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
