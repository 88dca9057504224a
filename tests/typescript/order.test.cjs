// Compares calls that nobody awaits with a map, through a proxy that reorders their requests.

const assert = require("node:assert/strict");
const { AsyncResource } = require("node:async_hooks");
const { test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const { Dunlin, OutcomeUnknownError } = require("dunlin");
const { NODE, never, numbers, proxy, seeded } = require("./support.cjs");

const LIMIT = { timeout: 60_000 };
const valueOf = (entry) => entry?.value;
const nothing = () => {};

/** Each has the call, and a function from the key's value to its next value and the result. */
const CALLS = {
  get: [(db, key) => db.get(key).then(valueOf), (old) => [old, old]],
  siblings: [(db, key) => db.siblings(key).then(({ siblings }) => valueOf(siblings[0])), (old) => [old, old]],
  getCounter: [(db, key) => db.getCounter(key).then(Number), (old) => [old, old ?? 0]],
  getStream: [(db, key) => db.getStream(key).then((body) => (body ? new Response(body).json() : undefined)), (old) => [old, old]],
  set: [(db, key, n) => db.set(key, n).then(nothing), (_, n) => [n]],
  create: [(db, key, n) => db.set(key, n, { ifMatch: null }).then(() => true, () => false), (old, n) => [old ?? n, old === undefined]],
  setStream: [(db, key, n) => db.setStream(key, new Blob([`${n}`]).stream(), { contentType: "application/json" }).then(nothing), (_, n) => [n]],
  delete: [(db, key) => db.delete(key).then(nothing), () => []],
  increment: [(db, key, n) => db.increment(key, n).then(nothing), (old = 0, n) => [old + n]],
  update: [(db, key, n) => db.update(key, (old = 0) => sleep(n % 5, (2 * old) % 1000)).then(valueOf), (old = 0) => Array(2).fill((2 * old) % 1000)],
  nested: [(db, key) => db.update(key, () => sleep(1).then(() => db.getCounter(key)).then(Number)).then(valueOf), (old = 0) => [old, old]],
  batch: [(db, key, n) => db.batch([{ op: "get", key }, { op: "set", key, value: n }]).then(([entry]) => valueOf(entry)), (old, n) => [n, old]],
  canceled: [(db, key, n) => db.set(key, n, { signal: AbortSignal.abort() }).catch(({ name }) => name), (old) => [old, "AbortError"]],
};

for (const seed of [1, 2, 3]) {
  test(`random calls take effect in the order of their start, with seed ${seed}`, LIMIT, async (context) => {
    const [random, delay] = [seeded(seed), seeded(-seed)];
    const { url } = await proxy(context, () => sleep(delay(8)));
    const db = new Dunlin(url);
    const keys = ["", "strong/"].flatMap((prefix) => numbers(seed).map((number) => `${prefix}random/${seed}/${number}`));
    const model = new Map();
    const [actual, expected] = [[], []];
    for (const step of numbers(150)) {
      const key = keys[random(keys.length)];
      const [name, [call, apply]] = Object.entries(CALLS)[random(Object.keys(CALLS).length)];
      const [value, result] = apply(model.get(key), step);
      model.set(key, value);
      expected.push([step, name, key, result]);
      actual.push(call(db, key, step).then((result) => [step, name, key, result]));
      if (random(5) === 0) await sleep(random(40));
    }
    assert.deepEqual(await Promise.all(actual), expected);
  });
}

test("consecutive reads overlap, and so do consecutive increments", LIMIT, async (context) => {
  const held = [];
  const holdFive = () => new Promise((resolve) => held.push(resolve) === 5 && held.splice(0).forEach((release) => release()));
  const { url } = await proxy(context, ({ url }) => /^\/(txn|kv)/.test(url) && holdFive());
  const db = new Dunlin(url, { timeout: 60_000 });
  const increments = numbers(5).map(() => db.increment("strong/busy"));
  const reads = await Promise.all(numbers(5).map(() => db.siblings("strong/busy")));
  assert.deepEqual(reads.map(({ siblings }) => siblings[0].value), [5, 5, 5, 5, 5]);
  assert.deepEqual((await Promise.all(increments)).sort(), [1n, 2n, 3n, 4n, 5n]);
});

test("a waiting call has the value that it was given", async () => {
  const db = new Dunlin(NODE);
  const [key, value] = ["strong/copied", { a: 1 }];
  const calls = [db.delete(key), db.set(key, value), db.patch(key, { b: value }), db.touch(key, 600_000), db.get(key)];
  value.a = 2;
  assert.deepEqual((await Promise.all(calls)).at(-1).value, { a: 1, b: { a: 1 } });
});

for (const others of [0, 3]) {
  test(`no call overtakes a write that is canceled, with ${others} other calls in its request`, LIMIT, async (context) => {
    const [sent, waiting] = [new AbortController(), new AbortController()];
    let arrived;
    const { url } = await proxy(context, async ({ body, forward, response }) => {
      if (!body.includes("slow")) return false;
      sent.abort();
      waiting.abort();
      const reply = await (arrived = sleep(100).then(forward));
      return response.writeHead(reply.status, reply.headers).end(reply.body);
    });
    const db = new Dunlin(url);
    await db.set("canceled", "first");
    const calls = [db.set("canceled", "slow", { signal: sent.signal }), db.delete("canceled", { signal: waiting.signal }), db.set("canceled", "last")];
    const results = await Promise.allSettled([...calls, ...numbers(others).map((number) => db.set(`canceled/${number}`, 1))]);
    assert.deepEqual(results.slice(0, 3).map(({ reason }) => reason?.name), ["OutcomeUnknownError", "AbortError", undefined]);
    await arrived;
    assert.equal((await db.get("canceled")).value, "last");
  });
}

test("later calls proceed after a write that is lost, or canceled and never answered", LIMIT, async (context) => {
  const sent = new AbortController();
  const { url } = await proxy(context, ({ body, response }) => (body === "lost" ? response.destroy() : body === "held" && never(sent.abort())));
  const db = new Dunlin(url, { timeout: 60_000 });
  const unknown = [db.set("unknown", "lost"), db.set("unknown", "held", { signal: sent.signal })];
  await Promise.all([...unknown.map((call) => assert.rejects(call, OutcomeUnknownError)), db.set("unknown", "last")]);
  assert.equal((await db.get("unknown")).value, "last");
});

test("calls within a function keep their order, and do not deadlock", LIMIT, async () => {
  const db = new Dunlin(NODE);
  const [a, b, c] = ["strong/within/a", "strong/within/b", "strong/within/c"];
  const reading = (other) => async () => {
    await sleep(10);
    const [, , entry] = await Promise.all([db.increment(c), db.update(c, (sum) => sum), db.get(c), db.get(other)]);
    return entry.value > 10;
  };
  const both = { then: [a, b].map((key) => ({ op: "get", key })) };
  const [, , , { results }] = await Promise.all([db.set(c, 10), db.update(a, reading(b)), db.update(b, reading(a)), db.transact(both)]);
  assert.deepEqual(results.map(valueOf), [true, true]);
  const source = new ReadableStream({ pull: (stream) => db.get(a).then(() => stream.close()) }, { highWaterMark: 0 });
  await db.setStream(a, source);
});

for (const seed of [1, 2, 3]) {
  test(`random calls keep their order if functions make some of them, with seed ${seed}`, LIMIT, async (context) => {
    const [random, delay] = [seeded(seed), seeded(-seed)];
    const { url } = await proxy(context, () => sleep(delay(8)));
    const db = new Dunlin(url);
    const key = `strong/inner/${seed}`;
    const [actual, expected] = [[], []];
    let value, result;
    const start = () => {
      const [name, [call, apply]] = Object.entries(CALLS)[random(Object.keys(CALLS).length)];
      [value, result] = apply(value, actual.length);
      expected.push([name, result]);
      actual.push(call(db, key, actual.length).then((result) => [name, result]));
      return actual.at(-1);
    };
    for (const step of numbers(15)) {
      numbers(random(3)).forEach(start);
      await db.update(`${key}/other`, async () => {
        const calls = numbers(1 + random(3)).map(start);
        if (random(2) === 0) await Promise.all(calls);
        return step;
      });
    }
    assert.deepEqual(await Promise.all(actual), expected);
  });
}

test("functions that wait for each other's keys go on without giving up their turns", LIMIT, async (context) => {
  const db = new Dunlin(NODE);
  const keys = numbers(3).map((number) => `strong/ring/${number}`);
  await db.get(keys[0]);
  // A deadlock would last, because the timer that ends it never fires.
  const { setTimeout } = globalThis;
  context.mock.method(globalThis, "setTimeout", (run, ms, ...rest) => setTimeout(ms === 5000 ? nothing : run, ms, ...rest));
  let arrived = 0, allRun;
  const running = new Promise((resolve) => (allRun = resolve));
  const change = (index) => async () => {
    if (++arrived === keys.length) allRun();
    await running;
    await db.batch([1, 2].map((step) => ({ op: "get", key: keys[(index + step) % keys.length] })));
    return index;
  };
  const updates = keys.map((key, index) => db.update(key, change(index)));
  const [entries] = await Promise.all([db.batch(keys.map((key) => ({ op: "get", key }))), ...updates]);
  assert.deepEqual(entries.map(valueOf), [0, 1, 2]);
});

test("a call within a function passes only those reads of a turn that wait for the function", LIMIT, async (context) => {
  let slow = 0;
  const { url } = await proxy(context, ({ url }) => url.endsWith("b") && slow-- > 0 && sleep(300));
  const db = new Dunlin(url);
  const [a, b] = ["strong/shared/a", "strong/shared/b"];
  await db.set(b, "old");
  slow = 1;
  const update = db.update(a, () => db.set(b, "new").then(() => 1));
  const [{ siblings }, entries] = await Promise.all([db.siblings(b), db.batch([a, b].map((key) => ({ op: "get", key }))), update]);
  assert.deepEqual([...siblings, ...entries].map(valueOf), ["old", 1, "new"]);
});

test("a function that waits for a later call of another task does not deadlock", LIMIT, async () => {
  const db = new Dunlin(NODE);
  const calls = [db.update("circular", async () => (await calls[1])?.value ?? "absent"), db.get("circular")];
  assert.equal((await calls[0]).value, "absent");
});

test("a lock refuses its own holder at once, and makes other tasks wait", LIMIT, async () => {
  const db = new Dunlin(NODE);
  const key = "strong/reentered";
  const events = [];
  let isHeld, afterwards;
  const held = new Promise((resolve) => (isHeld = resolve));
  const holder = db.lock(key, async () => {
    isHeld();
    await sleep(100);
    for (const client of [db, new Dunlin(NODE)]) {
      const again = db.lock("strong/between", () => client.lock(key, nothing));
      await assert.rejects(again, { code: "lock_held", message: /already holds/ });
    }
    afterwards = holder.then(() => db.lock(key, () => "free"));
    events.push("holder");
  });
  await Promise.all([holder, held.then(() => db.lock(key, () => events.push("other")))]);
  assert.deepEqual([events, await afterwards], [["holder", "other"], "free"]);
});

test("a job waits for the lock if the holder starts it last, or if it is bound outside", LIMIT, async () => {
  const db = new Dunlin(NODE);
  const job = () => db.lock("strong/job", () => "ran");
  const bound = AsyncResource.bind(job);
  const jobs = [];
  await db.lock("strong/job", async () => {
    jobs.push(bound());
    await assert.rejects(job(), { code: "lock_held", message: /AsyncResource.bind/ });
    jobs.push(job());
  });
  assert.deepEqual(await Promise.all(jobs), ["ran", "ran"]);
});
