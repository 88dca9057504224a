// Locks. The nodes order the waiters, and the client keeps the time.

import { DunlinError, OutcomeUnknownError, type Schemas } from "./errors.js";
import type { InOrder } from "./key-order.js";
import type { Abortable } from "./options.js";
import { enclosingScopes, runInScope, running } from "./scope.js";
import { readJson, type Request, type Transport } from "./transport.js";
import { ttlOf } from "./values.js";
import { pause, Semaphore } from "./waiting.js";

const DEFAULT_TTL_MS = 10_000;
/** How long one request waits for the lock. A longer wait would hide a node that hangs. */
const WAIT_PER_REQUEST_MS = 2000;
/**
 * How many calls of one client wait at a node for any lock, each with a connection. The others poll. A browser has six
 * connections to a node for all its tabs, and the holder needs one to renew and release.
 */
const MAX_WAITING_REQUESTS = "XMLHttpRequest" in globalThis ? 1 : 64;
/** How many calls of one client wait at a node for one lock. The others wait in the process. */
const MAX_QUEUED_WAITERS = Math.min(16, MAX_WAITING_REQUESTS);
const POLL_INTERVAL_MS = 500;
/** Concurrent renewals and releases. They have their own limit, so that other calls cannot delay them. */
const MAX_HOLDER_REQUESTS = 64;
/** While a renewal is overdue, this many attempts start per renewal interval, each on the next node. */
const ATTEMPTS_PER_INTERVAL = 4;
const MIN_INTERVAL_MS = 200;
/** `setTimeout` fires at once for a longer time. */
const MAX_PAUSE_MS = 2 ** 31 - 1;

export interface LockOptions extends Abortable {
  /** For how many milliseconds the lock outlives this process. The default is 10,000. */
  ttl?: number;
  /** How many milliseconds to wait. The default is no limit, or `ttl` if the key has a lock that never expires. */
  wait?: number;
}

export interface Lock {
  /** The fencing token. It is higher than that of every earlier holder. */
  readonly revision: bigint;
  /** Aborts when the lock was deleted, or could not be renewed and is about to expire. */
  readonly signal: AbortSignal;
}

/** A granted lease, with times of `performance.now`. */
interface Lease {
  revision: bigint;
  interval: number;
  renewAt: number;
  /** When the lease counts as lost. That is one interval before it can expire, which leaves its holder time to stop. */
  deadline: number;
}

/** The limits that the locks of one client share. */
export class Locks {
  readonly #requests = new Semaphore(MAX_HOLDER_REQUESTS);
  readonly #waiting = new Semaphore(MAX_WAITING_REQUESTS);
  readonly #waiters = new Map<string, { places: Semaphore; calls: number }>();

  async hold<T>(
    transport: Transport,
    inOrder: InOrder,
    key: string,
    work: (lock: Lock) => T | Promise<T>,
    options: LockOptions,
  ): Promise<T> {
    const { ttl = DEFAULT_TTL_MS, wait, signal } = options;
    if (typeof key !== "string" || typeof work !== "function") throw new TypeError("lock takes a key and a function");
    if (!Number.isFinite(ttl) || ttl < 1) throw new TypeError("ttl must be a number of at least 1 ms");
    if (wait !== undefined && !(typeof wait === "number" && wait >= 0)) throw new TypeError("wait must be at least 0");
    const held = enclosingScopes().filter((scope) => scope instanceof Holder && scope.key === key) as Holder[];
    // Nothing tells whether the holder awaits this call, unless its function ends right away.
    if (held.length > 0) await (transport.nodes.clusterId === undefined ? transport.nodes.discover() : pause(0));
    if (held.some((holder) => running.has(holder) && holder.transport.nodes.clusterId === transport.nodes.clusterId)) {
      const remedy = "start a background job after that function, or bind it outside with AsyncResource.bind";
      throw new DunlinError("lock_held", `this call comes from a function that already holds ${key}: ${remedy}`);
    }
    const holder = new Holder(transport, this.#requests, key, ttl, wait);
    let lease: Lease;
    try {
      // Only a call that has to wait gets a connection outside the client's limit.
      const first = await inOrder([[key, "write"]], () => holder.acquire(0, signal), signal);
      lease = first ?? (await this.#wait(key, holder, signal));
    } catch (error) {
      await holder.release({ retryFor: 0 });
      throw error;
    }
    return holder.run(lease, work);
  }

  async #wait(key: string, holder: Holder, signal?: AbortSignal): Promise<Lease> {
    const waiters = this.#waiters.get(key) ?? { places: new Semaphore(MAX_QUEUED_WAITERS), calls: 0 };
    this.#waiters.set(key, waiters);
    waiters.calls += 1;
    try {
      if (!waiters.places.tryAcquire()) await awaitPlace(waiters.places, holder.remaining, signal);
      try {
        return await this.#acquire(holder, signal);
      } finally {
        waiters.places.release();
      }
    } finally {
      waiters.calls -= 1;
      if (waiters.calls === 0) this.#waiters.delete(key);
    }
  }

  async #acquire(holder: Holder, signal?: AbortSignal): Promise<Lease> {
    let lease: Lease | undefined;
    // To wait for a permit could deadlock: all may belong to waiters for a lock whose holder makes this call.
    while (!this.#waiting.tryAcquire()) {
      await pause(Math.min(holder.remaining, POLL_INTERVAL_MS), signal);
      lease = await holder.acquire(0, signal);
      if (lease) return lease;
    }
    try {
      while (!lease) lease = await holder.acquire(Math.min(holder.remaining, WAIT_PER_REQUEST_MS), signal);
      return lease;
    } finally {
      this.#waiting.release();
    }
  }
}

async function awaitPlace(places: Semaphore, ms: number, signal?: AbortSignal): Promise<void> {
  const ended = new AbortController();
  const held = new DunlinError("lock_held", "other calls of this client wait for the lock");
  if (ms <= MAX_PAUSE_MS) void pause(ms, ended.signal).then(() => ended.abort(held));
  try {
    await places.wait(signal ? AbortSignal.any([signal, ended.signal]) : ended.signal);
  } finally {
    ended.abort();
  }
}

/** The requests of one call of `lock`. All are safe to repeat. */
class Holder {
  readonly #id = crypto.getRandomValues(new Uint32Array(4)).join("-");
  readonly #ttl: string | undefined;
  readonly #giveUpAt: number;
  readonly #refuseDataAt: number;
  readonly #lost = new AbortController();

  constructor(
    readonly transport: Transport,
    readonly limit: Semaphore,
    readonly key: string,
    ttl: number,
    wait?: number,
  ) {
    this.#ttl = ttlOf(ttl);
    this.#giveUpAt = performance.now() + (wait ?? Infinity);
    this.#refuseDataAt = performance.now() + (wait ?? ttl);
  }

  /** The milliseconds until the waiting time ends. */
  get remaining(): number {
    return Math.max(0, this.#giveUpAt - performance.now());
  }

  /** Makes one request. Returns `undefined` if another is needed, for which the holder keeps its place. */
  async acquire(wait: number, signal?: AbortSignal): Promise<Lease | undefined> {
    const fields = { ttl: this.#ttl, wait: ttlOf(wait), keep_place: wait > 0 };
    try {
      const lease = await this.#lease("acquire", fields, { wait, signal, limit: wait > 0 ? null : undefined });
      // After a slow response, the next request renews the lease.
      return performance.now() + 2 * lease.interval < lease.deadline ? lease : undefined;
    } catch (error) {
      if (!(error instanceof DunlinError) || error.code !== "lock_held") throw error;
      if (performance.now() >= (error.problem?.retryable ? this.#giveUpAt : this.#refuseDataAt)) throw error;
      return undefined;
    }
  }

  /** Renews the lock while `work` runs, and then releases it. */
  async run<T>(first: Lease, work: (lock: Lock) => T | Promise<T>): Promise<T> {
    const lease = { ...first };
    const ended = new AbortController();
    void this.#keep(lease, ended.signal);
    let result: T;
    try {
      result = await runInScope(this, () => work({ revision: lease.revision, signal: this.#lost.signal }));
    } finally {
      ended.abort();
      // Synchronous work keeps the timers from running.
      if (performance.now() >= lease.deadline) this.#lose();
      if ((await this.release()) === false) this.#lose();
    }
    this.#lost.signal.throwIfAborted();
    return result;
  }

  /** Returns whether the holder had the lock, or `undefined` if that is unknown. After a failure, the lock expires. */
  async release(options: { retryFor?: number } = {}): Promise<boolean | undefined> {
    const read = readJson<Schemas["LockReleased"]>;
    const request = { ...this.#request("release"), limit: this.limit, read, ...options };
    try {
      return (await this.transport.send({ ...request, effect: "write" })).released;
    } catch (error) {
      // The first attempt may have released the lock, so a repeat does not show whether it was lost.
      if (error instanceof OutcomeUnknownError) await this.transport.send(request).catch(() => {});
      return undefined;
    }
  }

  /** An attempt does not wait for earlier ones, because their nodes may hang. */
  async #keep(lease: Lease, ended: AbortSignal): Promise<void> {
    const { urls, current } = this.transport.nodes;
    let turn = urls.indexOf(current);
    while (!ended.aborted && !this.#lost.signal.aborted) {
      const now = performance.now();
      if (now >= lease.deadline) return this.#lose();
      let next = lease.renewAt;
      if (now >= next) {
        void this.#renew(lease, urls[turn++ % urls.length], ended);
        next = now + Math.max(lease.interval / ATTEMPTS_PER_INTERVAL, MIN_INTERVAL_MS);
      }
      await pause(Math.min(next - now, lease.deadline - now, MAX_PAUSE_MS), ended);
    }
  }

  async #renew(lease: Lease, url: string, ended: AbortSignal): Promise<void> {
    try {
      const renewed = await this.#lease("renew", { ttl: this.#ttl }, { url, retryFor: 0, limit: this.limit });
      if (renewed.revision !== lease.revision) this.#lose();
      else if (renewed.deadline > lease.deadline) Object.assign(lease, renewed);
    } catch (error) {
      // The deadline reports a failure that lasts for the whole lease.
      if (error instanceof DunlinError && error.code === "lock_lost" && !ended.aborted) this.#lose();
    }
  }

  #lose(): void {
    this.#lost.abort(new DunlinError("lock_lost", "the lock was lost before its function ended"));
  }

  async #lease(action: string, fields: object, options: Partial<Request<never>>): Promise<Lease> {
    const sentAt = performance.now();
    const read = readJson<Schemas["LockLease"]>;
    const granted = await this.transport.send({ ...this.#request(action, fields), ...options, read });
    const interval = Number(granted.renew_after_ms);
    const start = sentAt + Number(granted.waited_ms);
    const deadline = start + Number(granted.ttl_ms) - interval;
    return { revision: BigInt(granted.revision), interval, renewAt: start + interval, deadline };
  }

  #request(action: string, fields: object = {}): Omit<Request<never>, "read"> {
    const body = JSON.stringify({ key: this.key, holder: this.#id, ...fields });
    return { method: "POST", path: `/locks/${action}`, body, effect: "none" };
  }
}
