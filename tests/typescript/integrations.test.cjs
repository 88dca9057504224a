// Tests the package from CommonJS, with the real Express middleware and both versions of Keyv.

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const { getEventListeners, once } = require("node:events");
const { createServer } = require("node:http");
const { json } = require("node:stream/consumers");
const { after, before, test } = require("node:test");
const { promisify } = require("node:util");
const { Dunlin } = require("dunlin");
const { RateLimitStore, sessionStore } = require("dunlin/express");
const { KeyvDunlin } = require("dunlin/keyv");
const { temporaryCluster } = require("dunlin/testing");
const express = require("express");
const { rateLimit } = require("express-rate-limit");
const session = require("express-session");

let cluster, db;
before(async () => {
  cluster = await temporaryCluster({ namespaces: `${__dirname}/namespaces.toml` });
  db = new Dunlin(cluster.urls);
});
after(() => cluster.stop());

async function serve(context, app) {
  const server = app.listen(0, "127.0.0.1");
  context.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

test("a cluster that cannot start is an error", async () => {
  await assert.rejects(temporaryCluster({ args: ["--no-such-option"] }), /no-such-option/);
});

test("waiting calls share one listener of their signal", async () => {
  const controller = new AbortController();
  const { signal } = controller;
  const fresh = new Dunlin(cluster.urls);
  const calls = Array.from({ length: 1000 }, () => fresh.get("k", { signal }).catch((error) => error.name));
  assert.equal(getEventListeners(signal, "abort").length, 1);
  controller.abort();
  assert.deepEqual(await Promise.all(calls), Array(1000).fill("AbortError"));
});

test("a blocked event loop does not make a call time out", async () => {
  const known = new Dunlin(cluster.urls, { timeout: 1000, retryFor: 0 });
  await known.set("blocked", 1);
  // The first call has been sent when the loop blocks. The last ones find no idle socket, and are still connecting.
  const calls = [known.set("blocked", 2), ...Array.from({ length: 63 }, () => known.get("absent"))];
  execFileSync("sleep", ["3.5"]);
  await Promise.all(calls);
  assert.equal((await db.get("blocked")).value, 2);
});

test("metadata that is not a string is refused by name", async () => {
  await assert.rejects(db.set("k", "v", { metadata: { age: 36 } }), /dunlin-meta-age must be a string/);
});

test("a transaction takes one from a field if any is left", async () => {
  const key = "stock/tea";
  const take = {
    if: [{ key, where: [{ field: "/left", gt: 2n ** 53n }] }],
    then: [{ op: "increment", key, field: "/left", by: -1 }],
  };
  await db.set(key, { name: "tea", left: 1 });
  assert.equal(await db.increment(key, 2n ** 53n, { field: "/left" }), 2n ** 53n + 1n);
  assert.deepEqual(await db.transact(take), { succeeded: true, results: [2n ** 53n] });
  assert.equal((await db.transact(take)).succeeded, false);
  await assert.rejects(db.increment(key, 1, { field: "/name" }), { code: "not_incrementable" });
  await assert.rejects(db.transact({ if: [{ key, where: [{ field: "/left", gt: undefined }] }] }), TypeError);
});

test("namespaces are set, listed and deleted", async () => {
  await db.setNamespace("bänk /", { consistency: "strong", ttl_ms: 60_000 });
  assert.equal(await db.increment("bänk /a"), 1n);
  await db.setNamespace("bänk /", { ttl_ms: null });
  assert.deepEqual((await db.namespaces()).get("bänk /"), { consistency: "strong" });
  assert.equal(await db.deletePrefix("bänk /"), 1);
  await db.deleteNamespace("bänk /");
  assert.equal((await db.namespaces()).has("bänk /"), false);
  await assert.rejects(db.setNamespace("", { ttl_ms: 1 }), TypeError);
});

for (const prefix of ["sessions/", "strong/sessions/"]) {
  test(`sessions under ${prefix} last until the logout, which a running request cannot undo`, async (context) => {
    const store = sessionStore(session, db, { prefix });
    const length = promisify(store.length.bind(store));
    const app = express();
    app.use(session({ store, secret: "test", resave: false, saveUninitialized: false, cookie: { maxAge: 60_000 } }));
    app.get("/add", (request, response) => response.json((request.session.items = (request.session.items ?? 0) + 1)));
    app.get("/show", (request, response) => response.json(request.session.items ?? 0));
    app.get("/logout", (request, response) => request.session.destroy(() => response.json(0)));
    app.get("/late", async (request, response) => {
      await call("/logout");
      response.json((request.session.items += 1));
    });
    const url = await serve(context, app);
    const first = await fetch(`${url}/add`);
    const headers = { cookie: first.headers.get("set-cookie").split(";")[0] };
    const call = async (path) => (await fetch(url + path, { headers })).json();
    const expiry = async () => (await db.list({ prefix }).next()).value.expiresAt;

    assert.deepEqual([await first.json(), await call("/add"), await length()], [1, 2, 1]);
    const before = await expiry();
    assert.equal(await call("/show"), 2);
    assert.ok((await expiry()) > before);
    await call("/late");
    assert.deepEqual([await call("/show"), await length()], [0, 0]);
  });

  for (const size of [1, 1_100_000]) {
    test(`a session of ${size} bytes under ${prefix} is plain JSON, and a late touch keeps its lifetime`, async () => {
      const store = sessionStore(session, db, { prefix: `${prefix}${size}/` });
      const [load, set, touch] = ["load", "set", "touch"].map((name) => promisify(store[name].bind(store)));
      // A key outlives its session by an hour.
      const minutesLeft = async () => Math.round(((await db.get(`${prefix}${size}/id`)).expiresAt - Date.now()) / 600_000) * 10 - 60;
      const data = { bytes: Buffer.from("a"), nan: NaN, big: 2.5e18, text: "x".repeat(size) };
      await set("id", { ...data, cookie: { originalMaxAge: 3_600_000, expires: new Date(Date.now() + 600_000) } });
      const [slow, remembering] = [await load("id"), await load("id")];
      assert.deepEqual([slow.bytes, slow.nan, slow.big], [{ type: "Buffer", data: [97] }, null, 2.5e18]);
      await touch("id", slow.touch());
      assert.equal(await minutesLeft(), 60);
      remembering.cookie.maxAge = 36_000_000;
      await touch("id", remembering);
      await touch("id", slow.touch());
      assert.equal(await minutesLeft(), 600);
      assert.equal((await load("id")).cookie.originalMaxAge, remembering.cookie.originalMaxAge);
      await db.delete(`${prefix}${size}/id`);
      await touch("id", remembering);
      assert.equal(await load("id"), undefined);
    });
  }
}

/** A node that shows its cluster, and passes other requests to `handle`. */
function fakeNode(context, handle) {
  const server = createServer((request, response) => {
    response.setHeader("dunlin-cluster", "fake");
    if (request.url === "/livez") response.end();
    else handle(request, response);
  });
  return serve(context, server);
}

test("64 lock waiters wait at a node, and the others poll", { timeout: 60_000 }, async (context) => {
  const lease = { revision: 1, waited_ms: 0, ttl_ms: 600_000, renew_after_ms: 100_000 };
  const asked = new Set();
  const waiting = [];
  const url = await fakeNode(context, async (request, response) => {
    const { holder, keep_place } = await json(request);
    if (keep_place) return waiting.push(response);
    if (asked.has(holder)) return response.end(JSON.stringify(lease));
    asked.add(holder);
    response.writeHead(409, { "content-type": "application/problem+json" });
    response.end(JSON.stringify({ code: "lock_held", status: 409, retryable: true }));
  });
  const client = new Dunlin(url, { timeout: 60_000 });
  const calls = Array.from({ length: 65 }, (_, index) => client.lock(`strong/${index}`, () => {}));
  await Promise.race(calls);
  while (waiting.length < 64) await new Promise(setImmediate);
  for (const response of waiting) response.end(JSON.stringify(lease));
  await Promise.all(calls);
  assert.equal(waiting.length, 64);
});

test("a rate limit counts concurrent requests exactly", async (context) => {
  const store = new RateLimitStore(db, "strong/limit/");
  const limiter = rateLimit({ store, windowMs: 600_000, limit: 3, keyGenerator: () => "ada" });
  const url = await serve(context, express().use(limiter, (_, response) => response.end()));
  const responses = await Promise.all(Array.from({ length: 5 }, () => fetch(url)));
  assert.deepEqual(responses.map(({ status }) => status).sort(), [200, 200, 200, 429, 429]);
  await store.decrement("ada");
  const { totalHits, resetTime } = await limiter.getKey("ada");
  assert.ok(totalHits === 4 && resetTime > new Date());
  await store.resetKey("ada");
  await store.decrement("ada");
  assert.equal(await store.get("ada"), undefined);
});

for (const name of ["keyv", "keyv6"]) {
  const { Keyv } = require(name);
  const open = (namespace, store = new KeyvDunlin(db, { prefix: `${name}/` })) =>
    new Keyv({ store, ...(namespace && { namespace }), throwOnErrors: true });
  async function contents(cache) {
    const all = {};
    for await (const [key, value] of cache.iterator()) all[key] = value;
    return all;
  }

  test(`${name} clears and iterates only its own namespace`, async () => {
    const caches = [open(undefined), open("logins"), open("pages")];
    for (const [index, cache] of caches.entries()) await cache.set("k", index);
    await caches[0].clear();
    await caches[2].clear();
    assert.deepEqual(await Promise.all(caches.map(contents)), [{}, { k: 1 }, {}]);
  });

  test(`${name} takes an adapter that has a listener, and can change its namespace`, async () => {
    const cache = open("before", new KeyvDunlin(db).on("error", () => {}));
    cache.namespace = "after";
    await cache.set("a::b", 1);
    assert.deepEqual(await contents(cache), { "a::b": 1 });
    await cache.clear();
    assert.deepEqual(await contents(cache), {});
  });

  test(`${name} never mixes the namespaces of a shared adapter`, async () => {
    for (const other of ["pages", undefined]) {
      const store = new KeyvDunlin(db, { prefix: `shared/${name}/${other}/` });
      const [a, same] = [open("users", store), open("users", store)];
      await same.clear();
      await a.set("k", "A");
      const b = open(other, store);
      if (name === "keyv") {
        await b.set("k", "B");
        assert.deepEqual([await a.get("k"), await contents(a), await contents(b)], ["A", { k: "A" }, { k: "B" }]);
      } else {
        for (const call of [() => b.get("k"), () => b.set("k", "B"), () => contents(b)]) {
          await assert.rejects(call, /new KeyvDunlin/);
        }
      }
      await assert.rejects(b.clear(), /new KeyvDunlin/);
      assert.equal(await open("users", new KeyvDunlin(db, { prefix: `shared/${name}/${other}/` })).get("k"), "A");
    }
  });

  test(`${name} does not wait for a node whose peers are down`, { timeout: 30_000 }, async (context) => {
    const urls = [await fakeNode(context, () => {})];
    const dead = [0, 1].map(() => createServer().listen(0, "127.0.0.1"));
    await Promise.all(dead.map((server) => once(server, "listening")));
    urls.push(...dead.map((server) => `http://127.0.0.1:${server.address().port}`));
    for (const server of dead) server.close();
    const cache = open("down", new KeyvDunlin(new Dunlin(urls, { timeout: 60_000 })));
    await assert.rejects(cache.get("k"), /2 of 3 nodes are unreachable/);
  });

  test(`${name} has its own results for several keys`, async () => {
    const cache = open("many");
    assert.deepEqual(await cache.setMany([{ key: "a", value: 1 }]), [true]);
    assert.deepEqual(await cache.hasMany(["a", "b"]), [true, false]);
    assert.deepEqual(await cache.deleteMany(["a", "b"]), name === "keyv" ? false : [true, false]);
  });

  test(`${name} reads several keys with one request`, async () => {
    let requests = 0;
    const counted = new Dunlin(cluster.urls, { token: () => ((requests += 1), "") });
    const cache = open("batch", new KeyvDunlin(counted, { prefix: `${name}/` }));
    await cache.set("b", 2);
    requests = 0;
    assert.deepEqual(await cache.getMany(["a", "b", "c"]), [undefined, 2, undefined]);
    assert.equal(requests, 1);
  });

  for (const prefix of ["", "strong/"]) {
    test(`${name} writes and deletes several keys under "${prefix}" with one request`, async () => {
      let requests = 0;
      const counted = new Dunlin(cluster.urls, { token: () => ((requests += 1), "") });
      const cache = open("writes", new KeyvDunlin(counted, { prefix: `${prefix}${name}/` }));
      const keys = ["a", "b", "é".repeat(600)];
      // The first write also fetches the namespaces.
      await cache.set("a", "old");
      requests = 0;
      await cache.setMany(keys.map((key, value) => ({ key, value, ttl: 60_000 })));
      assert.equal(requests, 1);
      assert.deepEqual(await contents(cache), { a: 0, b: 1, [keys[2]]: 2 });
      for await (const { expiresAt } of db.list({ prefix: `${prefix}${name}/writes/` })) assert.ok(expiresAt);
      requests = 0;
      assert.deepEqual(await cache.deleteMany(keys), name === "keyv" ? true : [true, true, true]);
      assert.equal(requests, 1);
      assert.deepEqual(await contents(cache), {});

      const values = ["small", "é".repeat(600_000)];
      await cache.setMany(values.map((value, index) => ({ key: keys[index], value })));
      assert.deepEqual(await cache.getMany(["a", "b"]), values);
    });
  }

  test(`${name} repeats a batch of deletes after a lost response`, async (context) => {
    const keys = [];
    const handle = (request, response) => {
      if (keys.push(request.headers["idempotency-key"]) === 1) request.socket.destroy();
      else response.end(JSON.stringify({ results: [{ status: 204 }] }));
    };
    const urls = [await fakeNode(context, handle), await fakeNode(context, handle)];
    await open("lost", new KeyvDunlin(new Dunlin(urls))).deleteMany(["a"]);
    assert.match(keys[0], /^auto:/);
    assert.deepEqual(keys, [keys[0], keys[0]]);
  });

  test(`${name} caches long keys, large values and huge TTLs`, async () => {
    const cache = open("odd");
    const all = { ["é".repeat(600)]: 1, ["é".repeat(601)]: 2, "sha256=": 3, large: "x".repeat(1_100_000) };
    for (const [key, value] of Object.entries(all)) await cache.set(key, value, 1e15);
    assert.deepEqual(await cache.get(Object.keys(all)), Object.values(all));
    assert.deepEqual(await contents(cache), all);
  });

  test(`${name} does not wait for a cluster that is down`, { timeout: 60_000 }, async () => {
    const down = new Dunlin("http://127.0.0.1:1", { retryFor: 3_600_000 });
    const cache = new Keyv({ store: new KeyvDunlin(down) });
    cache.on("error", () => {});
    assert.deepEqual([await cache.get("k"), await cache.set("k", 1)], [undefined, false]);
    if (name === "keyv") assert.deepEqual(await cache.getMany(["k"]), [undefined]);
  });
}
