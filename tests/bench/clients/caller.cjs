// Prints the CPU time per call of the TypeScript client and of ioredis, as lines of JSON. See compare.py.

const { createRequire } = require("node:module");

// The packages are installed in the working directory.
const load = createRequire(`${process.cwd()}/`);
const { Dunlin } = load("dunlin");
const Redis = load("ioredis");

const VALUE = "x".repeat(100);
const KEYS = Array.from({ length: 64 }, (_, number) => `bench/${number}`);
const [urls, redisPort, rounds, turns] = process.argv.slice(2);

/** @typedef {(key: string) => Promise<unknown>} Call */

/** @param {Call} call @param {number} tasks @returns {Promise<number>} */
async function microsPerCall(call, tasks) {
  const calls = Number(rounds) * KEYS.length;
  let next = 0;
  const work = async () => {
    while (next < calls) await call(KEYS[next++ % KEYS.length]);
  };
  const started = process.cpuUsage();
  await Promise.all(Array.from({ length: tasks }, work));
  const { user, system } = process.cpuUsage(started);
  return (user + system) / calls;
}

/** @param {string} name @param {Call} own @param {Call} peer @param {number} tasks */
async function measure(name, own, peer, tasks) {
  for (let turn = 0; turn <= Number(turns); turn++) {
    const micros = [await microsPerCall(own, tasks), await microsPerCall(peer, tasks)];
    // The first turn opens the connections, and compiles the code.
    if (turn > 0) console.log(JSON.stringify([name, ...micros]));
  }
}

async function main() {
  const db = new Dunlin(urls.split(","));
  const redis = new Redis(Number(redisPort), "127.0.0.1");
  await measure("Node.js set", (key) => db.set(key, VALUE), (key) => redis.set(key, VALUE), 1);
  await measure("Node.js get", (key) => db.get(key), (key) => redis.get(key), 1);
  await measure("Node.js get, 32 tasks", (key) => db.get(key), (key) => redis.get(key), 32);
  redis.disconnect();
}

void main();
