// Runs the calls of the tests with the TypeScript client. See README.md.

import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { Dunlin, DunlinError, OutcomeUnknownError, UnavailableError } from "../../clients/typescript/dist/index.js";

const CONDITIONS = { absent: { ifMatch: null }, present: { ifMatch: "*" } };
const TTL_MS = 600_000;
let shared, events, unlock;
let clock = 0;

const OPERATIONS = {
  async connect({ urls }) {
    shared = new Dunlin(urls);
    events = undefined;
  },
  async close() {
    await events?.return();
    shared = undefined;
  },
  async memory() {
    globalThis.gc();
    const { heapUsed, external } = process.memoryUsage();
    return heapUsed + external;
  },
  async get({ db, key }, options) {
    return (await db.get(key, options))?.value;
  },
  async put({ db, key, value, repeat = 1, only_if }, options) {
    await db.set(key, value.repeat(repeat), { ...options, ...CONDITIONS[only_if] });
  },
  async delete({ db, key, only_if }, options) {
    await db.delete(key, { ...options, ...CONDITIONS[only_if] });
  },
  async patch({ db, key, patch }, options) {
    return (await db.patch(key, patch, options)).value;
  },
  async increment({ db, key, by = 1 }, options) {
    return Number(await db.increment(key, by, options));
  },
  async update({ db, key, by }, options) {
    await db.update(key, (old) => String(Number(old ?? 0) + by), options);
  },
  async touch({ db, key }, options) {
    await db.touch(key, TTL_MS, options);
  },
  async peek({ db, key }, options) {
    for await (const event of await db.watch(key, options)) if (event) break;
  },
  async with_lock({ db, key }, options) {
    await db.lock(key, () => {}, { ...options, ttl: TTL_MS });
  },
  async count({ db, prefix, where = [] }, options) {
    return db.count({ prefix, where, ...options });
  },
  async batch_get({ db, key, times }, options) {
    const entries = await db.batch(Array(times).fill({ op: "get", key }), options);
    return entries.reduce((sum, { value }) => sum + value.length, 0);
  },
  async watch({ db, prefix }) {
    events = await db.watch(prefix);
  },
  async lock({ db, key }, options) {
    await new Promise((resolve, reject) => {
      const hold = () => new Promise((end) => resolve((unlock = () => (end(), held))));
      const held = db.lock(key, hold, { ...options, ttl: TTL_MS });
      held.catch(reject);
    });
  },
  async unlock() {
    await unlock();
  },
  async next_event(_, { signal }) {
    const { value } = await events.next();
    signal?.throwIfAborted();
    return value.type;
  },
};

async function resultOf(call) {
  const signal = call.deadline_ms ? AbortSignal.timeout(call.deadline_ms) : undefined;
  const db = call.own_client ? new Dunlin(call.urls) : shared;
  try {
    return { value: (await OPERATIONS[call.op]({ ...call, db }, { signal })) ?? null };
  } catch (error) {
    if (signal?.aborted) return { error: "deadline", unwritten: !(error instanceof OutcomeUnknownError) };
    if (!(error instanceof DunlinError)) return { error: "unexpected", message: error.stack };
    return { error: error instanceof UnavailableError ? "unavailable" : error.code, message: String(error) };
  }
}

async function run(call) {
  if (call.after_ms) await setTimeout(call.after_ms);
  const started = clock++;
  return { ...(await resultOf(call)), started, ended: clock++ };
}

for await (const line of createInterface(process.stdin)) {
  console.log(JSON.stringify(await Promise.all(JSON.parse(line).map(run))));
}
