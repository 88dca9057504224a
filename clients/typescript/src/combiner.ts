// Sends concurrent gets, or concurrent sets and deletes, as one batch. Its node is chosen when it leaves.

import type { Attempt } from "./attempt.js";
import type { Schemas } from "./errors.js";
import type { Nodes } from "./nodes.js";
import { abortable, pause } from "./waiting.js";

/** A node runs this many operations of a batch at a time, so each starts at once and has its whole timeout. */
const BATCH_CONCURRENCY = 32;
/** A longer value would delay the other writes of its batch. */
export const MAX_COMBINED_BYTES = 8 << 10;
/** While this many requests are in flight, further calls wait for one of them, and so for each other. */
const MAX_IN_FLIGHT = 2;
/** The longest such wait. */
const MAX_WAIT_MS = 10;
/** A batch of reads that is this late has a slow key or large values, or its node is busy. */
const LATE_MS = 200;
/** For how long writes are sent alone after a slow key, and no read is repeated at a busy node. */
const PAUSE_MS = 10_000;

export type Result = Schemas["BatchResult"];

/** Takes the operations as JSON. */
export function batchRequest(operations: string[]) {
  const rounds = Math.ceil(operations.length / BATCH_CONCURRENCY);
  return { method: "POST", path: "/batch", body: `{"ops":[${operations.join()}]}`, rounds };
}

/** A request as an operation of a batch. */
export interface Combinable<T> {
  key: string;
  /** Returns the operation as JSON. */
  operation(): string;
  /** Returns `undefined` if the request must be sent alone. */
  read(result: Result): T | undefined;
}

export interface Call<T> extends Combinable<T> {
  attempt: Attempt;
  credentials?: string;
  sendAlone(): Promise<T>;
  /** Returns no results if the batch was refused as a whole, for example by a proxy. */
  sendBatch(url: string, operations: string[], signal: AbortSignal): Promise<Result[]>;
}

interface Batch {
  calls: Call<unknown>[];
  keys: Set<string>;
  /** The calls that have not ended. */
  unfinished: number;
  /** The result for each key. A call without one is sent alone. */
  results: Promise<Map<string, Result> | undefined>;
  leave(): void;
  timer?: ReturnType<typeof setTimeout>;
  request?: AbortController;
}

/** Combines either reads or writes. Each call has left the client's queue, which also bounds their number. */
export class Combiner {
  #open?: Batch;
  #inFlight = 0;
  #pausedUntil = -Infinity;

  /** `timeout` is that of the node for each operation. */
  constructor(
    readonly kind: "reads" | "writes",
    readonly nodes: Nodes,
    readonly timeout: number,
  ) {}

  async send<T>(call: Call<T>): Promise<T> {
    if (this.kind === "writes" && performance.now() < this.#pausedUntil) return call.sendAlone();
    // Only reads of one key can share an operation.
    const isRepeated = this.kind === "writes" && this.#open?.keys.has(call.key);
    if (isRepeated || this.#open?.calls[0].credentials !== call.credentials) this.#flush();
    const batch = (this.#open ??= this.#begin());
    batch.calls.push(call);
    batch.unfinished += 1;
    const isShared = batch.keys.has(call.key);
    if (batch.keys.add(call.key).size === BATCH_CONCURRENCY) this.#flush();
    try {
      const result = (await abortable(batch.results, call.attempt.signal))?.get(call.key);
      return (result && call.read(isShared ? copyOf(result) : result)) ?? (await call.sendAlone());
    } finally {
      if (--batch.unfinished === 0) {
        batch.request?.abort();
        this.#flush();
        this.#inFlight -= 1;
      }
    }
  }

  #begin(): Batch {
    let leave!: () => void;
    const results = new Promise<void>((resolve) => (leave = resolve)).then(() =>
      batch.calls.length > 1 ? this.#run(batch) : undefined,
    );
    const batch: Batch = { calls: [], keys: new Set(), unfinished: 0, results, leave };
    const flush = (): void => void (this.#open === batch && this.#flush());
    if (this.#inFlight < MAX_IN_FLIGHT) void Promise.resolve().then(flush);
    else batch.timer = setTimeout(flush, MAX_WAIT_MS);
    return batch;
  }

  #flush(): void {
    if (!this.#open) return;
    clearTimeout(this.#open.timer);
    this.#open.leave();
    this.#open = undefined;
    this.#inFlight += 1;
  }

  async #run(batch: Batch): Promise<Map<string, Result>> {
    const url = this.nodes.current;
    for (const { attempt } of batch.calls) attempt.url = url;
    if (this.kind === "writes" && this.nodes.isSilent(url)) await this.nodes.probe(url);
    const waiting = batch.calls.filter(({ attempt }) => !attempt.signal?.aborted);
    if (waiting.length === 0) return new Map();
    for (const { attempt } of waiting) attempt.isSent = true;
    const calls = [...new Map(waiting.map((call) => [call.key, call])).values()];
    const operations = calls.map((call) => call.operation());
    const slowAt = performance.now() + this.timeout / 2;
    batch.request = new AbortController();
    const sent = calls[0].sendBatch(url, operations, batch.request.signal).finally(() => (batch.request = undefined));
    const results = await (this.kind === "reads" && calls.length > 1 ? this.#unlessStuck(sent, url, calls) : sent);
    const failed = results.filter(({ status }) => status >= 500).length;
    const hasSlowKey = this.kind === "writes" && failed > 0 && failed < results.length && performance.now() > slowAt;
    if (hasSlowKey) this.#pausedUntil = performance.now() + PAUSE_MS;
    return new Map(results.map((result, index) => [calls[index].key, result]));
  }

  /**
   * Gives up a late batch of reads once its node could have served them one after another. Two of them, since one may
   * be the slow one, show how long that takes. At a busy node, the batch ends first.
   */
  #unlessStuck(sent: Promise<Result[]>, url: string, calls: Call<unknown>[]): Promise<Result[]> {
    let sample: AbortController | undefined;
    return new Promise<Result[]>((resolve, reject) => {
      const check = async (): Promise<void> => {
        const startedAt = performance.now();
        if (sample || startedAt < this.#pausedUntil) return;
        this.#pausedUntil = startedAt + PAUSE_MS;
        const { signal } = (sample = new AbortController());
        await Promise.any(calls.slice(0, 2).map((call) => call.sendBatch(url, [call.operation()], signal)));
        await pause(calls.length * (performance.now() - startedAt), signal);
        if (!signal.aborted) this.#pausedUntil = -Infinity;
        resolve([]);
      };
      const timer = setInterval(() => check().catch(() => {}), LATE_MS);
      void sent.then(resolve, reject).finally(() => [clearInterval(timer), sample?.abort()]);
    });
  }
}

/** Each entry gets its own objects, which its caller may change. */
function copyOf(result: Result): Result {
  return { ...result, metadata: { ...result.metadata }, headers: { ...result.headers } };
}
