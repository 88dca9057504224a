// Tests combined calls and connections in Node.js, through a proxy that each test controls.

const assert = require("node:assert/strict");
const dns = require("node:dns");
const { once } = require("node:events");
const { createServer, request: httpRequest } = require("node:http");
const { buffer } = require("node:stream/consumers");
const { test } = require("node:test");
const { Dunlin, OutcomeUnknownError, UnavailableError } = require("dunlin");

const NODE = process.env.DUNLIN_URL;
const direct = new Dunlin(NODE);
const numbers = (count) => Array.from({ length: count }, (_, number) => number);
const never = () => new Promise(() => {});

/** Returns a URL and its calls. `intercept` can delay a call, and returns true if it has responded itself. */
async function proxy(context, intercept = () => {}) {
  const calls = [];
  const server = createServer(async (request, response) => {
    const { method, url, headers } = request;
    const body = await buffer(request);
    const forward = async () => {
      const [reply] = await once(httpRequest(NODE + url, { method, headers }).end(body), "response");
      return { status: reply.statusCode, headers: reply.headers, body: await buffer(reply) };
    };
    const call = { method, url, headers, body: String(body), response, forward };
    if (!/^\/(livez|cluster)/.test(url)) calls.push(call);
    if (await intercept(call)) return;
    const reply = await forward();
    response.writeHead(reply.status, reply.headers).end(reply.body);
  });
  context.after(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return { url: `http://127.0.0.1:${server.address().port}`, calls };
}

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
