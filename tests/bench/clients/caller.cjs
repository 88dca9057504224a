// Prints the CPU time or the rate of the TypeScript client and of ioredis, as lines of JSON. See compare.py.

const { createRequire } = require("node:module");

// The packages are installed in the working directory.
const load = createRequire(`${process.cwd()}/`);
const { Dunlin } = load("dunlin");
const Redis = load("ioredis");

const VALUE = "x".repeat(100);
const KEYS = Array.from({ length: 64 }, (_, number) => `bench/${number}`);
const RATE_KEYS = Array.from({ length: 4096 }, (_, number) => `rate/${number}`);
const CALLERS = 64;
const [figure, urls, peerUrls, rounds, turns] = process.argv.slice(2);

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

/** The callers use the connections in `calls` in turn. @param {Call[]} calls @returns {Promise<number>} */
async function callsPerSecond(calls) {
  const count = Number(rounds) * KEYS.length;
  let next = 0;
  /** @param {unknown} _ @param {number} number */
  const work = async (_, number) => {
    while (next < count) await calls[number % calls.length](RATE_KEYS[next++ % RATE_KEYS.length]);
  };
  const started = performance.now();
  await Promise.all(Array.from({ length: CALLERS }, work));
  return (1000 * count) / (performance.now() - started);
}

/** @param {string} name @param {Call} own @param {Call[]} peers */
async function measureRate(name, own, peers) {
  for (let turn = 0; turn <= Number(turns); turn++) {
    const rates = [await callsPerSecond([own]), await callsPerSecond(peers)];
    if (turn > 0) console.log(JSON.stringify([name, ...rates]));
  }
}

async function main() {
  const db = new Dunlin(urls.split(","));
  // Dynomite has none of the commands with which ioredis starts a connection.
  const options = { enableReadyCheck: false, disableClientInfo: true, protocol: 2 };
  const peers = peerUrls.split(",").map((url) => new Redis(url, options));
  const [redis] = peers;
  if (figure === "rate") {
    await measureRate("Node.js set", (key) => db.set(key, VALUE), peers.map((peer) => (key) => peer.set(key, VALUE)));
    await measureRate("Node.js get", (key) => db.get(key), peers.map((peer) => (key) => peer.get(key)));
  } else {
    await measure("Node.js set", (key) => db.set(key, VALUE), (key) => redis.set(key, VALUE), 1);
    await measure("Node.js get", (key) => db.get(key), (key) => redis.get(key), 1);
    await measure("Node.js get, 32 tasks", (key) => db.get(key), (key) => redis.get(key), 32);
  }
  for (const peer of peers) peer.disconnect();
}

void main();
