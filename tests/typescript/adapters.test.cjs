// Runs each adapter beside the memory store of its library, and while the cluster is down.

const assert = require("node:assert/strict");
const { test } = require("node:test");
const { promisify } = require("node:util");
const { Dunlin } = require("dunlin");
const { RateLimitStore, sessionStore } = require("dunlin/express");
const { KeyvDunlin } = require("dunlin/keyv");
const { MemoryStore } = require("express-rate-limit");
const session = require("express-session");
const { numbers, seeded } = require("./support.cjs");

const db = new Dunlin(process.env.DUNLIN_URL);
const down = new Dunlin("http://127.0.0.1:1", { retryFor: 0 });
const HOUR = 3_600_000;
const cookie = (ms) => ({ originalMaxAge: 60_000, expires: new Date(Date.UTC(2100, 0) + ms) });

/** Runs `steps` with both stores, and compares the results that they record. */
async function compare(stores, steps) {
  const results = [];
  for (const store of stores) {
    const seen = [];
    await steps(store, (result) => seen.push(JSON.parse(JSON.stringify(result ?? null))));
    results.push(seen);
  }
  assert.deepEqual(results[0], results[1]);
}

function promised(store) {
  const names = ["get", "set", "touch", "destroy", "all", "length", "clear", "load"];
  return Object.fromEntries(names.map((name) => [name, promisify(store[name].bind(store))]));
}

for (const prefix of ["sessions/", "strong/sessions/"]) {
  test(`sessions under ${prefix} behave as in memory`, async () => {
    await compare([sessionStore(session, db, { prefix }), new session.MemoryStore()], async (raw, see) => {
      const store = promised(raw);
      const ada = { cookie: cookie(0), name: "ada" };
      await store.set("a", ada);
      await store.set("~z", { cookie: {} });
      await store.set("expired", { cookie: { expires: new Date(0) } });
      see([await store.get("expired"), await store.get("absent")]);
      await store.touch("a", { cookie: cookie(1000), name: "ignored" });
      await store.touch("absent", ada);
      await store.destroy("expired");
      see([await store.all(), await store.length()]);
      await store.destroy("a");
      see([await store.all(), await store.length()]);
      await store.set("a", ada);
      see(await store.get("a"));
      for (let count = 0; count < 5; count++) raw.set("b", { cookie: {}, count });
      see(await store.get("b"));
      raw.clear();
      see([await store.all(), await store.length()]);
    });
  });

  test(`a session under ${prefix} is new under another id, and stays ended under its own`, async () => {
    const store = promised(sessionStore(session, db, { prefix: `${prefix}moved/` }));
    await store.set("y", { cookie: {}, name: "ada" });
    const read = Object.defineProperty(await store.get("y"), "req", { value: {} });
    await store.destroy("y");
    await store.set("z", read);
    await store.set("y", read);
    assert.deepEqual([await store.get("y"), await store.get("z")], [null, { cookie: {}, name: "ada" }]);
    await store.clear();
  });

  test(`random calls under ${prefix} have the results that they have in memory`, async (context) => {
    let now;
    const start = Date.now();
    context.mock.method(Date, "now", () => now);
    for (const seed of [1, 2, 3]) {
      const stores = [sessionStore(session, db, { prefix: `${prefix}random${seed}/` }), new session.MemoryStore()];
      await compare(stores, async (raw, see) => {
        const store = promised(raw);
        const random = seeded(seed);
        now = start;
        for (let round = 0; round < 15; round++) {
          const calls = numbers(8).map((step) => {
            const id = ["a", "b", "~destroyed/a"][random(3)];
            const maxAge = random(4) * 60_000;
            const data = { cookie: { originalMaxAge: maxAge, expires: new Date(now + maxAge) }, round, step };
            const name = ["set", "set", "set", "touch", "touch", "get", "get", "get", "destroy", "clear"][random(10)];
            const result = store[name](...{ set: [id, data], touch: [id, data], get: [id], destroy: [id], clear: [] }[name]);
            return result.then((value) => (name === "get" ? value : null));
          });
          see(await Promise.all([...calls, store.all(), store.length()]));
          now += random(3) * 60_000;
        }
      });
    }
  });

  test(`a session under ${prefix} that expires during its request is saved, unless it was also ended`, async (context) => {
    const store = promised(sessionStore(session, db, { prefix: `${prefix}late/` }));
    const endings = { expired: () => {}, destroyed: store.destroy, cleared: () => store.clear() };
    for (const [id, end] of Object.entries(endings)) {
      await store.set(id, { cookie: { originalMaxAge: 60_000, expires: new Date(Date.now() + 60_000) } });
      const running = await store.load(id);
      const later = context.mock.method(Date, "now", () => new Date().getTime() + 120_000);
      await store.touch(id, running.touch());
      assert.equal(await store.get(id), null);
      await end(id);
      await store.set(id, Object.assign(running, { cart: "tea" }));
      assert.equal((await store.get(id))?.cart, id === "expired" ? "tea" : undefined, id);
      assert.equal(await db.count({ prefix: `${prefix}late/` }), id === "cleared" ? 0 : 1);
      later.mock.restore();
    }
  });

  test(`a session under ${prefix} without an expiry ends when it is idle, and a save after its key fails`, async (context) => {
    const store = promised(sessionStore(session, db, { prefix: `${prefix}idle/`, ttl: HOUR }));
    await store.set("ada", { cookie: { originalMaxAge: null } });
    const running = await store.load("ada");
    context.mock.method(Date, "now", () => new Date().getTime() + 3 * HOUR);
    assert.deepEqual([await store.get("ada"), await store.length()], [null, 0]);
    await db.delete(`${prefix}idle/ada`);
    await assert.rejects(store.set("ada", running), /regenerate/);
  });

  test(`the markers of release 0.5.0 under ${prefix} are no sessions`, async () => {
    const store = promised(sessionStore(session, db, { prefix: `${prefix}old/` }));
    for (const id of ["~destroyed/", "~destroyed/ada"]) await db.set(`${prefix}old/${id}`, Date.now() + 24 * HOUR, { ttl: HOUR });
    await store.set("ada", { cookie: {} });
    assert.deepEqual([Object.keys(await store.all()), await store.length(), await store.get("~destroyed/ada")], [["ada"], 1, null]);
    assert.equal(await store.clear(), 1);
  });

  test(`a session under ${prefix} stays ended if its key is deleted`, async () => {
    const store = promised(sessionStore(session, db, { prefix: `${prefix}unmarked/` }));
    await store.set("ada", { cookie: cookie(0) });
    const running = await store.load("ada");
    await db.delete(`${prefix}unmarked/ada`);
    await store.set("ada", Object.assign(running, { cart: "tea" }));
    assert.equal(await store.get("ada"), null);
  });
}

test("a batch does not delete a value that was too large for its get", async () => {
  await db.set("large/job", "x".repeat(2 << 20));
  const pop = ["get", "delete"].map((op) => ({ op, key: "large/job" }));
  await assert.rejects(db.batch(pop), { code: "values_skipped" });
  assert.equal((await db.get("large/job")).value.length, 2 << 20);
});

test("Keyv deletes all keys when the quota for idempotency records runs out", async () => {
  await db.setNamespace("small/", { max_bytes: 200_000 });
  const store = new KeyvDunlin(db, { prefix: "small/" });
  const keys = Array.from({ length: 1000 }, (_, number) => `key${number}`);
  for (let round = 0; round < 3; round++) {
    await store.setMany(keys.map((key) => ({ key, value: "x" })));
    await store.deleteMany(keys);
    assert.equal(await db.count({ prefix: "small/" }), 0);
  }
});

test("a rate limit counts as in memory", async () => {
  await compare([new RateLimitStore(db, "strong/limit/"), new MemoryStore()], async (store, see) => {
    store.init({ windowMs: 600_000 });
    const hit = async (client) => see((await store.increment(client)).totalHits);
    await hit("a");
    for (let count = 0; count < 3; count++) store.decrement("a");
    await hit("a");
    await hit("b");
    store.resetKey("a");
    await hit("a");
    store.resetAll();
    see(await store.get("b"));
  });
});

test("calls that nobody awaits log their failure, and do not end the process", async (context) => {
  const { mock } = context.mock.method(console, "error", () => {});
  const store = sessionStore(session, down);
  for (const name of ["set", "touch"]) store[name]("a", { cookie: {} });
  for (const name of ["get", "destroy"]) store[name]("a");
  for (const name of ["all", "length", "clear"]) store[name]();
  const limit = new RateLimitStore(down, "strong/limit/");
  for (const name of ["decrement", "resetKey", "resetAll"]) limit[name]("a");
  while (mock.callCount() < 10) await new Promise(setImmediate);
  await assert.rejects(limit.resetKey("a"), { code: "unreachable" });
  await assert.rejects(limit.increment("a"), { code: "unreachable" });
  for (const name of ["get", "destroy"]) await assert.rejects(promised(store)[name]("a"), { code: "unreachable" });
});

for (const name of ["keyv", "keyv6"]) {
  const { Keyv } = require(name);

  test(`${name} behaves as in memory`, async () => {
    await compare([new Keyv(new KeyvDunlin(db, { prefix: `${name}/` })), new Keyv()], async (cache, see) => {
      for (const value of [0, "", null, false, undefined, Buffer.from("a"), { a: [1] }]) {
        see([await cache.set("k", value), await cache.get("k"), await cache.has("k")]);
      }
      for (const ttl of [0, -1000, 60_000.5]) see([await cache.set("ttl", ttl, ttl), await cache.has("ttl")]);
      see([await cache.getMany([]), await cache.hasMany([]), await cache.setMany([]), await cache.deleteMany([])]);
      see([await cache.delete("k"), await cache.delete("k"), await cache.hasMany(["k", "ttl"])]);
      await Promise.all([1, 2, 3, 4, 5].map((value) => cache.set("last", value)));
      see(await cache.get("last"));
      await cache.clear();
      see(await cache.getMany(["last", "ttl"]));
    });
  });

  test(`${name} has a miss and an error event for each read while the cluster is down`, async () => {
    const cache = new Keyv(new KeyvDunlin(down));
    const misses = { get: undefined, has: false, getMany: [undefined], hasMany: [false] };
    const errors = [];
    cache.on("error", (error) => errors.push(error));
    for (const [method, miss] of Object.entries(misses)) {
      assert.deepEqual(await cache[method](Array.isArray(miss) ? ["k"] : "k"), miss);
      assert.equal(errors.splice(0)[0]?.code, "unreachable", method);
    }
  });
}

test("keyv 5 throws from has only with throwOnErrors", async () => {
  const { Keyv } = require("keyv");
  await assert.rejects(new Keyv(new KeyvDunlin(down), { throwOnErrors: true }).has("k"), { code: "unreachable" });
});
