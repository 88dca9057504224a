// Sends concurrent gets, or concurrent sets and deletes, to their node as one batch.

import type { Schemas } from "./errors.js";
import { NotSent } from "./http.js";
import { onAbort } from "./waiting.js";

/** A node runs this many operations of a batch at a time, so each starts at once and has its whole timeout. */
export const BATCH_CONCURRENCY = 32;
/** A longer value would delay the other writes of its batch. */
export const MAX_COMBINED_BYTES = 8 << 10;
/** While this many requests are in flight, further calls wait for one of them, and so for each other. */
const MAX_IN_FLIGHT = 2;
/** The longest such wait. */
const MAX_WAIT_MS = 10;
/** A batch of reads that is this late has a slow key or large values, so each read is repeated alone. */
const LATE_MS = 200;
/** A write cannot be repeated. After a batch that has met a slow key, writes are sent alone for this long. */
const PAUSE_MS = 10_000;
/** Each response can double the estimate of the usual duration, and add this much. */
const DURATION_STEP_MS = 10;

export type Result = Schemas["BatchResult"];

/** One attempt of a call. */
export interface Call<T> {
  key: string;
  isRead: boolean;
  signal?: AbortSignal;
  /** Returns the operation as JSON. */
  operation(): string;
  /** Converts the result of the operation. */
  read(result: Result): T;
  sendAlone(): Promise<T>;
  /** Returns `undefined` if the batch was refused as a whole, for example by a proxy. */
  sendBatch(operations: string[], signal: AbortSignal): Promise<Result[] | undefined>;
}

class Waiter<T = unknown> {
  batch?: Batch;
  #isWaiting = true;
  readonly #stopListening: () => void;

  constructor(
    readonly call: Call<T>,
    readonly resolve: (value: T) => void,
    readonly reject: (error: unknown) => void,
  ) {
    const { signal } = call;
    this.#stopListening = onAbort(signal, () => this.fail(this.batch ? signal?.reason : new NotSent(signal?.reason)));
  }

  get isWaiting(): boolean {
    return this.#isWaiting;
  }

  /** Resolves when the call has ended. */
  async sendAlone(): Promise<void> {
    if (this.#leave()) await this.call.sendAlone().then(this.resolve, this.reject);
  }

  settle(result: Result): void {
    if (!this.#leave()) return;
    try {
      this.resolve(this.call.read(result));
    } catch (error) {
      this.reject(error);
    }
  }

  fail(error: unknown): void {
    if (this.#leave()) this.reject(error);
  }

  #leave(): boolean {
    if (!this.#isWaiting) return false;
    this.#isWaiting = false;
    this.#stopListening();
    if (this.batch && --this.batch.waiters === 0) this.batch.request?.abort();
    return true;
  }
}

/** A batch in flight. Its request ends when no call waits for it. */
interface Batch {
  waiters: number;
  request?: AbortController;
}

/** The calls that can share a request. */
interface Lane {
  name: string;
  /** The calls of each key. Reads of one key share an operation. */
  waiting: Map<string, Waiter[]>;
  inFlight: number;
  timer?: ReturnType<typeof setTimeout>;
}

/** The client's limit on concurrent requests also bounds the calls that wait here. */
export class Combiner {
  readonly #lanes = new Map<string, Lane>();
  readonly #slowMs: number;
  #usualMs = 0;
  #pausedUntil = -Infinity;

  /** `timeout` is that of the node for each operation. */
  constructor(timeout: number) {
    this.#slowMs = timeout / 2;
  }

  /** Calls with the same `destination` have the same node and credentials. */
  send<T>(destination: string, call: Call<T>): Promise<T> {
    if (!call.isRead && performance.now() < this.#pausedUntil) return call.sendAlone();
    const name = `${call.isRead} ${destination}`;
    const lane = this.#lanes.get(name) ?? { name, waiting: new Map<string, Waiter[]>(), inFlight: 0 };
    // A node would run two writes of one key in sequence.
    if (!call.isRead && lane.waiting.has(call.key)) this.#flush(lane);
    this.#lanes.set(name, lane);
    return new Promise((resolve, reject) => {
      const waiter = new Waiter(call, resolve, reject) as Waiter;
      const sameKey = lane.waiting.get(call.key);
      if (sameKey) return void sameKey.push(waiter);
      const { size } = lane.waiting.set(call.key, [waiter]);
      if (size === BATCH_CONCURRENCY) this.#flush(lane);
      else if (size === 1 && lane.inFlight < MAX_IN_FLIGHT) void Promise.resolve().then(() => this.#flush(lane));
      else if (size === 1) lane.timer = setTimeout(() => this.#flush(lane), MAX_WAIT_MS);
    });
  }

  #flush(lane: Lane): void {
    clearTimeout(lane.timer);
    const groups = [...lane.waiting.values()].filter((group) => group.some(({ isWaiting }) => isWaiting));
    lane.waiting.clear();
    if (groups.length > 0) void this.#run(lane, groups);
    else if (lane.inFlight === 0 && this.#lanes.get(lane.name) === lane) this.#lanes.delete(lane.name);
  }

  async #run(lane: Lane, groups: Waiter[][]): Promise<void> {
    const [[first]] = groups;
    const startedAt = performance.now();
    lane.inFlight += 1;
    if (groups.length === 1 && groups[0].length === 1) await first.sendAlone();
    else await this.#sendBatch(groups);
    lane.inFlight -= 1;
    this.#usualMs = Math.min(performance.now() - startedAt, 2 * this.#usualMs + DURATION_STEP_MS);
    this.#flush(lane);
  }

  async #sendBatch(groups: Waiter[][]): Promise<void> {
    const { call } = groups[0][0];
    const waiters = groups.flat().filter(({ isWaiting }) => isWaiting);
    const request = new AbortController();
    const batch: Batch = { waiters: waiters.length, request };
    for (const waiter of waiters) waiter.batch = batch;
    const separate = (): void => waiters.forEach((waiter) => void waiter.sendAlone());
    const timer = call.isRead ? setTimeout(separate, LATE_MS + 2 * this.#usualMs) : undefined;
    const startedAt = performance.now();
    try {
      const operations = groups.map(([{ call }]) => call.operation());
      const results = await call.sendBatch(operations, request.signal).finally(() => (batch.request = undefined));
      for (const [index, group] of groups.entries()) {
        const result = results?.[index];
        // Alone, a read gets its whole error, or the value that did not fit into the batch.
        const isFinal = result && (!call.isRead || result.status === 200 || result.status === 404);
        for (const waiter of group) {
          if (isFinal) waiter.settle(waiter === group[0] ? result : copyOf(result));
          else void waiter.sendAlone();
        }
      }
    } catch (error) {
      for (const waiter of waiters) waiter.fail(error);
    }
    clearTimeout(timer);
    const now = performance.now();
    if (!call.isRead && now - startedAt > this.#slowMs + 2 * this.#usualMs) this.#pausedUntil = now + PAUSE_MS;
  }
}

/** Each entry gets its own objects, which its caller may change. */
function copyOf(result: Result): Result {
  return { ...result, metadata: { ...result.metadata }, headers: { ...result.headers } };
}
