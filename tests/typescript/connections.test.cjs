// Tests combined calls and connections in Node.js, through a proxy that each test controls.

const assert = require("node:assert/strict");
const dns = require("node:dns");
const { buffer } = require("node:stream/consumers");
const { test } = require("node:test");
const { setTimeout: sleep } = require("node:timers/promises");
const v8 = require("node:v8");
const vm = require("node:vm");
const zlib = require("node:zlib");
const { Dunlin, OutcomeUnknownError, UnavailableError } = require("dunlin");
const { NODE, never, numbers, proxy } = require("./support.cjs");

const direct = new Dunlin(NODE);

test("concurrent calls share a request, and keep their own results", async (context) => {
  const { url, calls } = await proxy(context);
  const db = new Dunlin(url);
  const attributes = { ttl: 600_000, metadata: { Team: "red" }, headers: { "Content-Language": "nb" } };
  const values = ["é", new Uint8Array([255]), { big: 2n ** 64n }];
  await direct.set("own/gone", 1);
  const writes = await Promise.allSettled([
    ...values.map((value, number) => db.set(`own/${number}`, value, attributes)),
    db.delete("own/gone"),
    db.set("x".repeat(2000), 1),
  ]);
  assert.deepEqual(writes.map(({ reason }) => reason?.code), [...Array(4), "key_too_long"]);
  assert.deepEqual(calls.splice(0).map(({ method }) => method), ["POST"]);
  const keys = ["own/0", "own/1", "own/2", "own/gone", "own/0"];
  const entries = await Promise.all(keys.map((key) => db.get(key)));
  assert.deepEqual(entries.map((entry) => entry?.value), [...values, undefined, "é"]);
  assert.deepEqual([entries[0].metadata, entries[0].headers], [{ team: "red" }, { "content-language": "nb" }]);
  assert.ok(entries[0].expiresAt && entries[0].metadata !== entries[4].metadata);
  assert.equal(entries[0].context, writes[0].value.context);
  assert.ok(calls[0].body.includes("own/0") && calls[0].body.includes("own/gone"));
});

test("large values, writes with an idempotency key and other tokens get their own requests", async (context) => {
  const { url, calls } = await proxy(context);
  const db = new Dunlin(url);
  await db.set("apart", 1);
  const large = "x".repeat(100_000);
  const writes = [db.set("a", large), db.set("b", large), db.set("strong/a", 1), db.delete("c", { idempotencyKey: "c" })];
  await Promise.all([...writes, db.set("d", 1, { ifMatch: null })]);
  assert.ok(calls.splice(0).every(({ url }) => url.startsWith("/kv/")));
  let tokens = 0;
  const shared = new Dunlin(url, { token: () => `token${tokens++}` });
  await Promise.all([shared.get("apart"), shared.get("d")]);
  assert.equal(new Set(calls.map(({ headers }) => headers.authorization)).size, 2);
});

test("a slow key holds up no other read, and a signal ends only its own call", { timeout: 30_000 }, async (context) => {
  const slow = new AbortController();
  const { url } = await proxy(context, ({ body }) => body.includes("slow") && never());
  const db = new Dunlin(url, { timeout: 60_000 });
  await db.get("quick");
  const waiting = db.get("slow", { signal: slow.signal });
  assert.deepEqual(await Promise.all([db.get("quick/1"), db.get("quick/2")]), [null, null]);
  slow.abort();
  await assert.rejects(waiting, { name: "AbortError" });
});

test("an aborted write is unknown only if its batch has been sent", async (context) => {
  const [early, late] = [new AbortController(), new AbortController()];
  const { url } = await proxy(context, ({ method }) => void (method === "POST" && late.abort()));
  const db = new Dunlin(url);
  await db.set("abort/first", 1);
  const calls = [early.signal, late.signal, undefined].map((signal, number) => db.set(`abort/${number}`, 1, { signal }));
  early.abort();
  const [unsent, sent, other] = await Promise.allSettled(calls);
  assert.deepEqual([unsent.reason.name, sent.reason.name, other.status], ["AbortError", "OutcomeUnknownError", "fulfilled"]);
  assert.equal(await direct.get("abort/0"), null);
});

test("the writes of a refused batch are sent alone, and those of a lost one are not repeated", async (context) => {
  let fault = (response) => response.writeHead(413).end();
  const { url, calls } = await proxy(context, ({ method, response }) => method === "POST" && fault(response));
  const db = new Dunlin(url);
  await Promise.all(numbers(3).map((number) => db.set(`refused/${number}`, number)));
  assert.deepEqual(calls.splice(0).map(({ method }) => method), ["POST", "PUT", "PUT", "PUT"]);
  fault = (response) => response.destroy();
  await Promise.all(numbers(3).map((number) => assert.rejects(db.set(`lost/${number}`, number), OutcomeUnknownError)));
  assert.equal(calls.length, 1);
});

test("only the keys of strong namespaces get an idempotency key, however they are spelled", async (context) => {
  const { url, calls } = await proxy(context);
  const db = new Dunlin(url);
  await db.set("app/1é a", 1);
  await db.setNamespace("app/1é b", { consistency: "strong" });
  await db.set("app/1é b", 1);
  await direct.setNamespace("app/2", { consistency: "strong" });
  await db.get("app/2");
  for (const key of ["app/2", "app/2", "app/3"]) await db.set(key, 1);
  const keyed = calls.filter(({ method }) => method === "PUT").map(({ headers }) => "idempotency-key" in headers);
  assert.deepEqual([keyed[0], keyed[1], keyed[3], keyed[4]], [false, true, true, false]);
});

test("a body without a length is a value only if it is complete", async (context) => {
  let size;
  const { url } = await proxy(context, async ({ url, headers, forward, response }) => {
    if (!url.startsWith("/kv/") || headers.accept?.includes("siblings")) return false;
    const reply = await forward();
    const kept = Object.entries(reply.headers).filter(([name]) => !["content-length", "connection"].includes(name));
    const head = ["HTTP/1.1 200 OK", "connection: close", ...kept.map((pair) => pair.join(": ")), "\r\n"].join("\r\n");
    return response.socket.end(Buffer.concat([Buffer.from(head), reply.body.subarray(0, size)]));
  });
  await direct.set("cut", new Uint8Array(2_000_000));
  const db = new Dunlin(url, { retryFor: 0 });
  const reads = [
    async () => (await db.get("cut")).value,
    async () => (await db.siblings("cut")).siblings[0].value,
    async () => buffer(await db.getStream("cut")),
  ];
  for (const read of reads) assert.equal((await read()).length, 2_000_000);
  size = 1_500_000;
  for (const read of reads) await assert.rejects(read, UnavailableError);
});

test("calls and watches wait for a slow name server", async (context) => {
  const { lookup } = dns;
  const { mock } = context.mock.method(dns, "lookup", (_, options, callback) => setTimeout(lookup, 2500, "127.0.0.1", options, callback));
  const db = new Dunlin(NODE.replace("127.0.0.1", "localhost"), { retryFor: 0 });
  await db.set("named", 1);
  const [watch] = await Promise.all([db.watch("named"), ...numbers(20).map((number) => db.set(`strong/n${number}`, 1))]);
  // Node.js would run one lookup for each call, two at a time.
  assert.ok(mock.callCount() < 10);
  assert.equal((await watch.next()).value.key, "named");
  await watch.return();
});

test("a frozen node fails only the calls in flight", async (context) => {
  let isFrozen = false;
  const nodes = [await proxy(context, () => isFrozen && never()), await proxy(context), await proxy(context)];
  const db = new Dunlin(nodes.map(({ url }) => url), { retryFor: 0 });
  await db.set("frozen/first", 1);
  isFrozen = true;
  const results = await Promise.allSettled(numbers(400).map((number) => db.set(`frozen/${number % 200}`, number)));
  const failures = results.filter(({ reason }) => reason);
  assert.ok(failures.length > 0 && failures.length <= 64, `${failures.length} calls have failed`);
  assert.equal(await direct.count({ prefix: "frozen/" }), 201);
  assert.ok(nodes[1].calls.length < 100, "the writes are still combined");
});

test("calls do not each wait for a cluster that the calls before them have found down", { timeout: 60_000 }, async (context) => {
  const { url, calls } = await proxy(context, ({ url }) => url.startsWith("/batch") || url.startsWith("/kv") ? never() : false);
  const db = new Dunlin(url, { timeout: 100, retryFor: 0 });
  const results = await Promise.allSettled(numbers(1000).map((number) => (number % 2 ? db.set("down", 1) : db.get(`down/${number}`))));
  assert.ok(results.every(({ reason }) => reason instanceof UnavailableError || reason instanceof OutcomeUnknownError));
  assert.ok(calls.length < 20, `${calls.length} requests`);
});

test("calls do not each wait for a key that the node has refused to the calls before them", { timeout: 60_000 }, async (context) => {
  const { url, calls } = await proxy(context, ({ url, response }) => {
    const problem = JSON.stringify({ type: "urn:dunlin:too_few_replicas", code: "too_few_replicas", status: 503 });
    return url.startsWith("/kv/refused") && response.writeHead(503, { "content-type": "application/problem+json" }).end(problem);
  });
  const db = new Dunlin(url, { timeout: 500, retryFor: 1000 });
  let hasEnded = false;
  const refused = Promise.all(numbers(500).map(() => assert.rejects(db.set("refused", 1), UnavailableError))).finally(() => (hasEnded = true));
  while (!hasEnded) await sleep(100).then(() => db.get("served"));
  await refused;
  assert.ok(calls.filter(({ method }) => method === "PUT").length < 100);
});

test("a busy node gets no repeats of its reads", async (context) => {
  const { url, calls } = await proxy(context, ({ url }) => url.startsWith("/batch") && sleep(500));
  const db = new Dunlin(url);
  await Promise.all(numbers(192).map((number) => db.get(`busy/${number}`)));
  // Two single reads show that the node is busy.
  assert.ok(calls.flatMap(({ body }) => JSON.parse(body).ops).length <= 192 + 2);
});

test("a stream decodes its value as fetch does", async () => {
  const text = "abc".repeat(1000);
  const encodings = { gzip: zlib.gzipSync(text), deflate: zlib.deflateSync(text), br: zlib.brotliCompressSync(text), identity: Buffer.from(text) };
  encodings["deflate, gzip"] = zlib.gzipSync(encodings.deflate);
  for (const [name, bytes] of Object.entries(encodings)) {
    await direct.set("encoded", bytes, { headers: { "content-encoding": name } });
    assert.equal(await new Response(await direct.getStream("encoded")).text(), text, name);
  }
  await direct.set("encoded", Buffer.from("no gzip"), { headers: { "content-encoding": "gzip" } });
  await assert.rejects(buffer(await direct.getStream("encoded")), UnavailableError);
});

test("dropped clients, watches and streams leave nothing behind", { timeout: 60_000 }, async (context) => {
  v8.setFlagsFromString("--expose-gc");
  const collectGarbage = vm.runInNewContext("gc");
  let open = 0;
  const { url } = await proxy(context, ({ url, headers, response }) => {
    if (!url.startsWith("/watch") && !url.startsWith("/kv/endless")) return false;
    open += 1;
    response.on("close", () => (open -= 1)).writeHead(200, { "dunlin-cluster": headers["dunlin-cluster"], "content-length": 1000 });
    response.write("event: synced\nid: a\ndata: {}\n\n");
    return true;
  });
  const timers = () => process.getActiveResourcesInfo().filter((name) => name === "Timeout").length;
  const before = timers();
  async function use(number) {
    const db = new Dunlin(url);
    const { signal } = new AbortController();
    await Promise.all([db.set(`dropped/${number}`, 1, { signal }), db.update(`dropped/${number}`, async () => 2), db.get("a"), db.get("b")]);
    await db.lock(`strong/dropped/${number}`, () => Promise.all([db.watch("dropped/"), db.getStream("endless")]));
    return new WeakRef(db);
  }
  const clients = await Promise.all(numbers(3).map(use));
  while (open > 0 || timers() > before || clients.some((client) => client.deref())) {
    await sleep(20, undefined, { signal: context.signal });
    collectGarbage();
  }
});
