// Runs the calls of the scenarios with the TypeScript client. See README.md.

import { createInterface } from "node:readline";
import { Dunlin, UnavailableError } from "../../clients/typescript/dist/index.js";

const CONDITIONS = { absent: { ifMatch: null }, present: { ifMatch: "*" } };
let db, events, unlock;

const OPERATIONS = {
  async connect({ urls }) {
    db = new Dunlin(urls);
    events = undefined;
  },
  async close() {
    await events?.return();
  },
  async get({ key }, options) {
    return (await db.get(key, options))?.value;
  },
  async put({ key, value, repeat = 1, only_if }, options) {
    await db.set(key, value.repeat(repeat), { ...options, ...CONDITIONS[only_if] });
  },
  async delete({ key, only_if }, options) {
    await db.delete(key, { ...options, ...CONDITIONS[only_if] });
  },
  async patch({ key, patch }, options) {
    return (await db.patch(key, patch, options)).value;
  },
  async increment({ key }, options) {
    return Number(await db.increment(key, 1, options));
  },
  async count({ prefix, where = [] }, options) {
    return db.count({ prefix, where, ...options });
  },
  async batch_get({ key, times }, options) {
    const entries = await db.batch(Array(times).fill({ op: "get", key }), options);
    return entries.reduce((sum, { value }) => sum + value.length, 0);
  },
  async watch({ prefix }) {
    events = await db.watch(prefix);
  },
  async lock({ key }, options) {
    await new Promise((resolve, reject) => {
      const hold = () => new Promise((end) => resolve((unlock = () => (end(), held))));
      const held = db.lock(key, hold, { ...options, ttl: 600_000 });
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

async function run(call) {
  const signal = call.deadline_ms ? AbortSignal.timeout(call.deadline_ms) : undefined;
  try {
    return { value: (await OPERATIONS[call.op](call, { signal })) ?? null };
  } catch (error) {
    if (signal?.aborted) return { error: "deadline" };
    return { error: error instanceof UnavailableError ? "unavailable" : error.code, message: String(error) };
  }
}

for await (const line of createInterface(process.stdin)) {
  console.log(JSON.stringify(await Promise.all(JSON.parse(line).map(run))));
}
