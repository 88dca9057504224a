// Tests of the packed client that run in Node.js and in Chromium.

import { Dunlin, HistoryGoneError, OutcomeUnknownError, SiblingsError, UnavailableError, WrongClusterError } from "dunlin";

const realFetch = globalThis.fetch.bind(globalThis);
const IS_BROWSER = "document" in globalThis;
const show = (value) => JSON.stringify(value, (_, each) => (typeof each === "bigint" ? `${each}n` : each));

function equal(actual, expected) {
  if (show(actual) !== show(expected)) throw new Error(`expected ${show(expected)}, but got ${show(actual)}`);
}

async function fails(action, expected) {
  try {
    await action();
  } catch (error) {
    if (typeof expected === "string" ? [error.code, error.name].includes(expected) : error instanceof expected) return;
    throw error;
  }
  throw new Error(`${action} has not failed`);
}

async function collect(iterator) {
  const all = [];
  for await (const each of iterator) all.push(each);
  return all;
}

/** Passes the next requests that match `pattern` to `faults`, one each. */
function inject(pattern, ...faults) {
  globalThis.fetch = (url, init) => {
    const fault = pattern.test(`${init.method} ${url}`) ? faults.shift() : undefined;
    return (fault ?? realFetch)(url, init);
  };
}

async function loseResponse(url, init) {
  await (await realFetch(url, init)).arrayBuffer();
  throw new TypeError("the response was lost");
}

const respond = (body, status = 200) => (_, init) => {
  const type = status === 200 ? "application/json" : "application/problem+json";
  const headers = { "content-type": type, "dunlin-cluster": init.headers.get("dunlin-cluster") };
  return new Response(typeof body === "string" ? body : JSON.stringify({ status, ...body }), { status, headers });
};

const pattern = (size) => new Uint8Array(size).map((_, index) => index % 251);
const hasPattern = (bytes, size) => bytes.length === size && bytes.every((byte, index) => byte === index % 251);

const SCENARIOS = {
  async specialKeysStayDistinct({ db }) {
    const keys = ["k/../b", "k/./b", "k//b", "k/b", "k/b#c", "k/b?c", "k/%2e%2e", "k/ +\\\n", "k/😀", "k/.."];
    for (const key of keys) await db.set(key, key);
    for (const key of keys) equal((await db.get(key)).value, key);
    equal((await collect(db.keys({ prefix: "k/" }))).sort(), keys.sort());
    await fails(() => db.set("..", 1), TypeError);
    await fails(() => db.set("\ud800", 1), URIError);
  },

  async lockHasOneHolderAndReportsItsLoss({ db }) {
    const key = `strong/lock/${Math.random()}`;
    const revisions = [];
    async function hold({ revision }) {
      revisions.push(revision);
      await fails(() => db.lock(key, () => {}, { wait: 0 }), "lock_held");
      return revisions.at(-1) === revision;
    }
    equal(await Promise.all(Array.from({ length: 18 }, () => db.lock(key, hold, { ttl: 60_000 }))), Array(18).fill(true));
    equal(revisions.every((revision, index) => index === 0 || revision > revisions[index - 1]), true);
    await fails(() => db.lock(key, () => JSON.parse("")), SyntaxError);
    async function lose({ signal }) {
      await fails(() => db.get(key), "key_is_lock");
      const expiry = async () => (await collect(db.list({ prefix: key })))[0].expiresAt;
      const first = await expiry();
      while (!((await expiry()) > first));
      await db.delete(key);
      if (!signal.aborted) await new Promise((resolve) => signal.addEventListener("abort", resolve));
    }
    await fails(() => db.lock(key, lose, { ttl: 1000, wait: 0 }), "lock_lost");
    await db.set(key, "data");
    await fails(() => db.lock(key, () => {}, { ttl: 1 }), "wrong_type");
    await fails(() => db.lock("eventual", () => {}), "not_strong");
  },

  async callsOnOneKeyKeepTheirOrder({ db }) {
    for (const key of ["ordered", "strong/ordered"]) {
      const change = async (count) => count + (await db.get(key)).value + (await db.get(key)).value;
      const calls = [db.set(key, 1), db.update(key, change), db.get(key), db.delete(key), db.get(key)];
      const [, , changed, , deleted] = await Promise.all(calls);
      equal([changed.value, deleted], [3, null]);
    }
    const within = () => db.set("ordered", "new").then(() => 1);
    await Promise.all([db.update("ordered", () => 1), db.set("ordered", "old"), db.update("ordered/other", within)]);
    equal((await db.get("ordered")).value, "new");
    await db.deletePrefix("ordered");
    await fails(() => db.lock("strong/again", () => db.lock("strong/again", () => {})), "lock_held");
  },

  async valuesStayExact({ db }) {
    const big = 2n ** 64n + 1n;
    const odd = JSON.parse('{"__proto__": {"a": 1}, "text": "\\" 12345678901234567890"}');
    for (const value of ["", "5", "\ufeffa", "\ud800", null, 0.1234567890123456, -big, [big, odd], pattern(256)]) {
      await db.set("value", value);
      equal((await db.get("value")).value, value);
    }
    for (const value of [undefined, NaN, new Map(), [new Uint8Array(1)]]) await fails(() => db.set("v", value), TypeError);
    await db.set("big/1", { id: big });
    await db.set("big/2", { id: big - 1n });
    equal((await db.patch("big/1", [{ op: "add", path: "/b", value: big }])).value, { id: big, b: big });
    const found = await collect(db.list({ prefix: "big/", where: [{ field: "/id", ge: big }] }));
    equal(found.map(({ key }) => key), ["big/1"]);
    equal(await db.increment("counters/a", 2n ** 62n + 1n), 2n ** 62n + 1n);
    equal(await db.getCounter("counters/a"), 2n ** 62n + 1n);
    await fails(() => db.increment("counters/a", 2 ** 53), RangeError);
  },

  async valuesKeepTheirTypes({ db }) {
    const numbers = [2.5e18, -(2 ** 53), 1e21, 2n ** 61n, "1234567890123456789"];
    for (const value of [...numbers, { numbers }]) {
      await db.set("strong/typed", value);
      await db.update("strong/typed", (same) => same);
      equal((await db.get("strong/typed")).value, value);
    }
    const decimal = { toJSON: () => "1.10", [Symbol.toStringTag]: "Decimal" };
    const written = await db.set("strong/typed", [decimal, new URL("http://a/"), new Date(0), 2n ** 61n]);
    const { value, revision } = JSON.parse(JSON.stringify(await db.get("strong/typed")));
    equal(value, ["1.10", "http://a/", "1970-01-01T00:00:00.000Z", "2305843009213693952"]);
    equal([revision, JSON.parse(JSON.stringify(written)).revision], Array(2).fill(`${written.revision}`));
    inject(/query/, respond('{"items":[{"key":"k","revision":9007199254740993,"value":"\\"revision\\":9007199254740993","content_type":"text/a"}]}'));
    const [entry] = await collect(db.list());
    equal([entry.revision, entry.value], [9007199254740993n, '"revision":9007199254740993']);
  },

  async batchOfAnySizeWorks({ db }) {
    const large = "é".repeat(500_000);
    await db.batch(Array(14).fill({ op: "set", key: "sizes", value: large }));
    const reads = Array(18).fill({ op: "get", key: "sizes" });
    const results = await db.batch([...reads, { op: "delete", key: "sizes" }, ...Array(1001).fill(reads[0])]);
    equal([results.filter((result) => result?.value === large).length, results.length, results.at(-1)], [18, 1020, null]);
  },

  async keysAreCountedTouchedAndDeleted({ db }) {
    await db.batch([1, 2, 3].map((value) => ({ op: "set", key: `strong/group/${value}`, value })));
    const prefix = "strong/group/";
    equal([await db.count({ prefix }), await db.count({ prefix, limit: 2 })], [3, 2]);
    await db.touch(`${prefix}1`, 600_000);
    equal((await db.get(`${prefix}1`)).expiresAt > new Date(), true);
    await fails(() => db.touch(`${prefix}4`, 1000), "not_found");
    await fails(() => db.deletePrefix(""), TypeError);
    equal([await db.deletePrefix(prefix), await db.count({ prefix })], [3, 0]);
  },

  async sumsAreNumbersAndStringsStayStrings({ db }) {
    await db.increment("strong/sum", 5);
    equal((await db.update("strong/sum", (sum) => sum + 1)).value, 6);
    equal((await db.get("strong/sum")).contentType, "text/plain");
    equal(await db.increment("strong/sum"), 7n);
    equal((await db.get("strong/sum")).value, 7);
    await db.increment("counters/sum", -(2n ** 53n) - 1n);
    equal((await db.get("counters/sum")).value, -(2n ** 53n) - 1n);
    await db.increment("strong/text");
    await db.update("strong/text", String);
    equal((await db.get("strong/text")).value, "1");
    for (const text of ["5", "007", "-0", "1.5"]) {
      await db.set("text", text, { contentType: "text/plain" });
      equal((await db.get("text")).value, text);
    }
  },

  async batchReturnsOneResultForEachOperation({ db }) {
    const ops = [
      { op: "set", key: "batch", value: { a: 1 } },
      { op: "get", key: "batch" },
      { op: "delete", key: "batch" },
      { op: "get", key: "batch" },
      { op: "increment", key: "counters/batch", by: 2 },
    ];
    const [, entry, , absent, sum] = await db.batch(ops, { r: "all", w: 3 });
    equal([entry.value, absent, sum], [{ a: 1 }, null, 2n]);
    for (const quorum of [{ r: 4 }, { w: 4 }]) await fails(() => db.batch(ops, quorum), "parameter_invalid");
  },

  async batchIsRepeatedOnlyIfItHasWrittenNothing({ db }) {
    const increment = { op: "increment", key: "counters/repeated" };
    const failed = (status, code) => ({ status, problem: { status, code, detail: code } });
    const refused = failed(503, "overloaded");
    inject(/batch/, respond({ results: [refused, refused] }));
    equal(await db.batch([increment, increment]), [1n, 2n]);
    for (const second of [{ status: 200, value: "3" }, failed(504, "outcome_unknown")]) {
      inject(/batch/, respond({ results: [refused, second] }));
      await fails(() => db.batch([increment, increment]), OutcomeUnknownError);
    }
    inject(/batch/, loseResponse);
    if (IS_BROWSER) await db.batch([increment]);
    else await fails(() => db.batch([increment]), OutcomeUnknownError);
    equal(await db.getCounter(increment.key), 3n);
    await db.set("not-a-number", "text");
    const invalid = { op: "increment", key: "not-a-number" };
    await fails(() => db.batch([invalid]), "not_incrementable");
    await fails(() => db.batch([invalid, increment]), OutcomeUnknownError);
  },

  async retryWaitsForRetryAfterWithinRetryFor({ urls }) {
    for (const [seconds, retryFor] of [[1, 10_000], [3600, 1500]]) {
      const db = new Dunlin(urls[0], { retryFor });
      await db.get("later");
      inject(/batch/, (url, init) => {
        const response = respond({ code: "overloaded" }, 503)(url, init);
        response.headers.set("retry-after", seconds);
        return response;
      });
      const started = performance.now();
      await db.get("later", { signal: AbortSignal.timeout(30_000) });
      equal(performance.now() - started > 900, true);
    }
  },

  async readsBypassTheBrowserCache({ db }) {
    for (const value of ["old", "new"]) {
      await db.set("cached", value, { headers: { "cache-control": "max-age=600" } });
      equal(await new Response(await db.getStream("cached")).text(), value);
    }
    equal(await db.getStream("absent"), null);
  },

  async racingUpdatesKeepEveryChangeAndTheAttributes({ db }) {
    await db.set("strong/u", 0, { ttl: 600_000, metadata: { team: "red" }, headers: { "content-language": "nb" } });
    const before = await db.get("strong/u");
    await Promise.all(Array.from({ length: 5 }, () => db.update("strong/u", (count) => count + 1)));
    const after = await db.get("strong/u");
    equal([after.value, after.metadata, after.expiresAt], [5, { team: "red" }, before.expiresAt]);
    equal(after.headers["content-language"], "nb");
    equal((await db.update("new", (count = 0) => count + 1)).value, 1);
    for (const ifMatch of [undefined, ""]) await fails(() => db.set("new", 2, { ifMatch }), TypeError);
  },

  async transactionsReturnTheExecutedList({ db }) {
    const { revision } = await db.set("strong/t", { a: 1 });
    const then = [{ op: "patch", key: "strong/t", patch: { b: 2 } }, { op: "get", key: "strong/none" }];
    const txn = { if: [{ key: "strong/t", revision }], then, else: [{ op: "get", key: "strong/t" }] };
    for (const expected of [[true, [{ a: 1, b: 2 }, null]], [false, [{ a: 1, b: 2 }]]]) {
      const { succeeded, results } = await db.transact(txn);
      equal([succeeded, results.map((result) => result?.value ?? null)], expected);
    }
    equal((await db.transact({ if: [{ key: "strong/t", value: { a: 1, b: 2 } }] })).succeeded, true);
  },

  async mistakesOfTheCallerStoreNothingWrong({ db, urls }) {
    const buffer = new Uint8Array([1]);
    const pending = db.set("reused", buffer);
    buffer[0] = 2;
    await pending;
    equal((await db.get("reused")).value[0], 1);
    await fails(() => collect(db.keys("reused")), TypeError);
    await fails(() => db.transact({ compare: [], then: [] }), TypeError);
    const patch = { op: "patch", key: "strong/t", patch: {}, ifMatch: "old" };
    await fails(() => db.transact({ then: [patch] }), TypeError);
    await db.set("conditional", 1, { ifMatch: null });
    equal((await db.get("conditional")).headers, {});
    let calls = 0;
    const token = () => (calls++ === 0 ? Promise.reject(new Error("the backend is down")) : "");
    equal((await new Dunlin(urls, { token }).get("conditional")).value, 1);
  },

  async badInputIsRefusedBeforeAnyRequest({ db, urls }) {
    const key = "strong/input";
    const calls = [
      () => new Dunlin(urls, { retryfor: 0 }),
      () => collect(db.keys({ prefx: "u/" })),
      () => collect(db.keys(["u/"])),
      () => collect(db.keys(Promise.resolve({ prefix: "u/" }))),
      () => collect(db.list({ where: [{ field: "/age", ge: 1, lt: undefined }] })),
      () => db.get(key, { r: "all" }),
      () => db.set(key, 1, { w: "all" }),
      () => db.set(key, 1, { ttl: null }),
      () => db.update(key, () => 1, { ttl: null }),
      () => db.update(key, () => 1, { ifMatch: null }),
      () => db.batch([{ op: "increment", key }], { idempotencyKey: "a" }),
      () => db.batch([{ op: "delete", key, ifMatch: undefined }]),
      () => db.transact({ if: undefined, then: [{ op: "delete", key }] }),
      () => db.transact({ if: [{ key, exists: true, revision: undefined }] }),
    ];
    for (const missing of [undefined, null]) {
      for (const name of ["prefix", "start", "end", "where"]) calls.push(() => collect(db.list({ [name]: missing })));
      calls.push(() => db.delete(key, { context: missing }), () => db.add(missing, 1), () => db.watch(missing));
    }
    for (const bad of [null, ""]) {
      calls.push(() => db.increment(key, bad), () => db.patch(key, bad), () => db.batch([{ op: "patch", key, patch: bad }]));
    }
    let requests = 0;
    globalThis.fetch = (url, init) => {
      requests += 1;
      return realFetch(url, init);
    };
    for (const call of calls) await fails(call, TypeError);
    equal(requests, 0);
    await db.set("input/1", { a: null }, { ttl: undefined, signal: undefined });
    const query = { prefix: "input/", limit: undefined, where: [{ field: "/a", eq: null }] };
    equal((await collect(db.list(query))).length, 1);
  },

  async updateDoesNotSpreadTextOrBytes({ db }) {
    const bytes = new TextEncoder().encode('{"age":36}');
    const change = (user) => ({ ...user, age: user.age ?? 0 });
    for (const contentType of ["application/x-www-form-urlencoded", "text/plain"]) {
      const { context } = await db.set("spread", bytes, { contentType });
      await fails(() => db.update("spread", change), TypeError);
      equal(await new Response(await db.getStream("spread")).text(), '{"age":36}');
      await db.update("spread", (same) => same);
      await db.set("spread", { age: 37 }, { context });
      await fails(() => db.update("spread", change, { merge: (all) => Object.assign({}, ...all) }), TypeError);
    }
  },

  async bytesAndTtlsAreNotCoerced({ db }) {
    await db.set("coerced", new TextEncoder().encode("41"));
    await fails(() => db.update("coerced", (n) => n + 1), TypeError);
    await fails(() => db.set("coerced", 1, { ttl: "60000" }), TypeError);
    equal(await new Response(await db.getStream("coerced")).text(), "41");
  },

  async updateDoesNotRoundNumbers({ db }) {
    const store = (json, options) => db.set("exact", new TextEncoder().encode(json), { contentType: "application/json", ...options });
    const change = (old) => ({ ...old, n: 2 });
    for (const number of ["1e400", "1e-400", "1234567890.123456789012"]) {
      const { context } = await store(`{"p":${number}}`);
      equal((await db.get("exact")).value.p, Number(number));
      await fails(() => db.update("exact", change), "unreadable");
      await db.patch("exact", { n: 1 });
      equal((await new Response(await db.getStream("exact")).text()).includes(number), true);
      await store("{}", { context });
      await fails(() => db.update("exact", change, { merge: (all) => all[1] }), "unreadable");
    }
    await store('{"p":[0.1,1.0,1e3,-0.0,1.50E-7,6.02e23,0.30000000000000004,18446744073709551617]}');
    equal((await db.update("exact", change)).value.p, [0.1, 1, 1000, 0, 1.5e-7, 6.02e23, 0.1 + 0.2, 2n ** 64n + 1n]);
  },

  async failuresKeepTheirMostUsefulDetails({ urls }) {
    const db = new Dunlin(urls[0], { retryFor: 1500 });
    await db.get("details");
    inject(/batch/, () => new Response("", { status: 503, headers: { "retry-after": "1" } }));
    const started = performance.now();
    await db.get("details");
    equal(performance.now() - started > 900, true);
    inject(/batch/, () => new Response("", { status: 413 }));
    equal(await db.get("details").catch(({ message }) => message.includes("limit on the request body")), true);
    inject(/batch/, respond({ code: "too_few_replicas" }, 503), ...Array(20).fill(loseResponse));
    await fails(() => db.get("details"), "too_few_replicas");
  },

  async omittedValuesThrow({ db }) {
    const { context } = await db.set("omitted/conflict", 0);
    for (const value of [1, 2]) await db.set("omitted/conflict", value, { context });
    await db.set("omitted/large", pattern(1_100_000));
    equal(hasPattern((await db.get("omitted/large")).value, 1_100_000), true);
    const [conflict, large] = await collect(db.list({ prefix: "omitted/" }));
    await fails(() => conflict.value, SiblingsError);
    await fails(() => db.update("omitted/conflict", () => 3), SiblingsError);
    await fails(() => large.value, "unreadable");
    await fails(() => collect(db.list({ prefix: "omitted/", where: [{ field: "/a", eq: 1 }] })), "values_skipped");
  },

  async contextOfAnAbsentKeyRequiresAbsence({ db }) {
    const { context } = await db.siblings("absent");
    await db.set("absent", 1, { ifMatch: context });
    await fails(() => db.set("absent", 2, { ifMatch: context }), "precondition_failed");
    await db.set("absent", 3, { context });
    equal((await db.siblings("absent")).siblings.map(({ value }) => value), [3, 1]);
  },

  async largeSiblingsAreMerged({ db }) {
    const lengths = (values) => values.map((value) => value.length).join();
    for (const key of ["merged/update", "merged/set"]) {
      const { context } = await db.set(key, "");
      for (const size of [1_100_000, 1, 1_100_001]) await db.set(key, "x".repeat(size), { context });
    }
    const { context, siblings } = await db.siblings("merged/set");
    equal(lengths(siblings.map(({ value }) => value)), "1100001,1,1100000");
    await fails(() => db.set("merged/set", "all", { context }), TypeError);
    await db.set("merged/set", "all", { ifMatch: context });
    equal((await db.get("merged/set")).value, "all");

    await db.update("merged/update", (value) => value, { merge: lengths });
    equal((await db.get("merged/update")).value, "1100001,1,1100000");
  },

  async credentialsInAUrlAreNotShown({ urls: [url] }) {
    for (const bad of [url.replace("//", "//ada:hunter2@"), `${url}?access_token=hunter2`, "http://ada:hunter2/"]) {
      const error = await (async () => new Dunlin(bad, { retryFor: 0 }).get("a"))().catch((error) => error);
      equal([error.name, `${error.stack} ${error.cause} ${show(error)}`.includes("hunter2")], ["TypeError", false]);
    }
  },

  async emptySelectorsAreRefusedAndUnsetOnesOmitted({ db }) {
    for (const options of [{ end: "" }, { end: null }, { prefix: undefined }, { start: null }, { where: null }]) {
      await fails(() => collect(db.list(options)), TypeError);
    }
    let body;
    inject(/query/, (url, init) => realFetch(url, { ...init, body: (body = init.body) }));
    await collect(db.keys({ limit: 1 }));
    equal(JSON.parse(body), { values: false, limit: 1 });
  },

  async listingContinuesAfterAnEmptyPage({ db }) {
    inject(/query/, respond({ items: [], next: "a" }), respond({ items: [{ key: "last" }] }));
    equal(await collect(db.keys()), ["last"]);
    await db.set("pages/1", 1);
    await db.set("pages/2", 2);
    inject(/query/, (url, init) => realFetch(url, { ...init, body: init.body.replace("1000", "1") }));
    equal(await collect(db.keys({ prefix: "pages/" })), ["pages/1", "pages/2"]);
  },

  async lostResponsesNeverApplyAWriteTwice({ db }) {
    inject(/txn/, loseResponse);
    equal(await db.increment("strong/once"), 1n);
    inject(/PUT/, loseResponse);
    await db.update("strong/updated", (count = 0) => count + 1);
    equal((await db.get("strong/updated")).value, 1);
    inject(/txn/, realFetch, loseResponse);
    if (IS_BROWSER) await db.increment("counters/once");
    else await fails(() => db.increment("counters/once"), OutcomeUnknownError);
    equal(await db.getCounter("counters/once"), 1n);
    inject(/PUT/, loseResponse);
    await fails(() => db.set("lost", 1), OutcomeUnknownError);
    inject(/PUT/, respond({ code: "overloaded" }, 503));
    await db.set("lost", 2);
    inject(/txn/, loseResponse, respond({ code: "locked" }, 423));
    await fails(() => db.increment("strong/once"), OutcomeUnknownError);
  },

  async resendOfABrowserHasNoFurtherEffect({ db }) {
    if (!IS_BROWSER) return;
    const resend = (url, init) => loseResponse(url, init).catch(() => realFetch(url, init));
    inject(/POST .*(txn|batch|kv\?)/, ...Array(20).fill(resend));
    for (const key of ["counters/resent", "strong/resent", "resent"]) {
      await db.increment(key);
      await db.batch([{ op: "increment", key }]);
      equal(await db.getCounter(key), 2n);
    }
    await db.add("added/", 1);
    equal(await db.count({ prefix: "added/" }), 1);
    const noMajority = (url, init) =>
      (init.headers.has("idempotency-key") ? respond({ code: "too_few_replicas" }, 503) : realFetch)(url, init);
    inject(/batch/, noMajority, noMajority);
    equal(await db.batch([{ op: "increment", key: "counters/resent" }]), [3n]);
  },

  async resendOfAPlainWriteDoesNotUndoALaterOne({ db, urls }) {
    if (!IS_BROWSER) return;
    const resend = async (url, init) => {
      await (await realFetch(url, init)).arrayBuffer();
      await realFetch(`${urls[0]}/kv/order`, { method: "PUT", body: "paid" });
      return realFetch(url, init);
    };
    for (const write of [() => db.set("order", "placed"), () => db.delete("order")]) {
      for (const others of [0, 2]) {
        inject(/PUT|DELETE|batch/, resend);
        await Promise.all([write(), ...Array.from({ length: others }, (_, number) => db.set(`order/${number}`, 1))]);
        equal((await db.get("order")).value, "paid");
      }
    }
    const noMajority = (url, init) =>
      (init.headers.has("idempotency-key") ? respond({ code: "too_few_replicas" }, 503) : realFetch)(url, init);
    inject(/PUT|batch/, ...Array(5).fill(noMajority));
    await Promise.all([db.set("order", "alone"), db.set("order/1", 2)]);
    equal((await db.get("order")).value, "alone");
    await Promise.all([db.delete("counters/resent"), db.delete("order")]);
    equal([await db.getCounter("counters/resent"), await db.get("order")], [0n, null]);
  },

  async writeIsNotRepeatedAfterItsIdempotencyKeyMayHaveExpired({ db }) {
    const { now } = Date;
    inject(/txn/, (url, init) => loseResponse(url, init).finally(() => (Date.now = () => now() + 3_600_000)));
    await fails(() => db.increment("strong/suspended"), OutcomeUnknownError).finally(() => (Date.now = now));
  },

  async signalsEndCalls({ db }) {
    await fails(() => db.set("aborted", 1, { signal: AbortSignal.abort() }), "AbortError");
    await fails(() => db.watch("idle/", { signal: AbortSignal.timeout(200) }).then(collect), "TimeoutError");
    const controller = new AbortController();
    inject(/PUT/, (url, init) => loseResponse(url, init).finally(() => controller.abort()));
    await fails(() => db.set("aborted", 1, { signal: controller.signal }), OutcomeUnknownError);
  },

  async watchResumesAfterTheCursorOfAHeartbeat({ db }) {
    const second = (url, init) => respond(`event: reset\nid: ${init.headers.get("last-event-id")}\ndata: {}\n\n`)(url, init);
    inject(/watch/, respond("event: synced\nid: a\ndata: {}\n\n:\nid: b\n\nevent: delete\nid: c\n"), second);
    const watch = await db.watch("idle/");
    await watch.next();
    equal((await watch.next()).value, { type: "disconnected", cursor: "b" });
    equal((await watch.next()).value, { type: "reset", cursor: "b" });
    await watch.return();
  },

  async watchReportsAWriteBeforeItsLoop({ db }) {
    // The first connection ends without a cursor, so it does not establish the watch.
    inject(/watch/, respond(""));
    const watch = await db.watch("early/", { initial: false, signal: AbortSignal.timeout(10_000) });
    await db.set("early/1", 1);
    for await (const event of watch) if (event.key === "early/1") break;
  },

  async returnEndsAPendingNext({ db }) {
    const watch = await db.watch("idle/", { signal: AbortSignal.timeout(10_000) });
    equal((await watch.next()).value.type, "synced");
    const pending = watch.next();
    const started = performance.now();
    await watch.return();
    equal(performance.now() - started < 5000, true);
    equal([await pending, await watch.next()], [{ done: true }, { done: true }]);
  },

  async changesHaveTheirValuesAndResumeAtACursor({ db, urls }) {
    await db.setNamespace("h/", { consistency: "strong", history_ms: 3_600_000 });
    const { revision } = await db.set("h/a", { n: 1 });
    const [start] = await collect(db.changePages({ prefix: "h/", since: "now" }));
    await db.delete("h/a");
    await db.set("h/large", pattern((1 << 20) + 1));
    await realFetch(`${urls[0]}/kv/h/%ff`, { method: "PUT", body: "v" });
    const [put, removal] = await collect(db.changes({ key: "h/a", pageSize: 1 }));
    equal([put.key, put.kind, put.revision, put.new.value, put.previous], ["h/a", "put", revision, { n: 1 }, undefined]);
    equal([removal.kind, removal.new, removal.previous], ["delete", undefined, put.new]);
    equal(await collect(db.changes({ key: "h/a", since: put.time })), [put, removal]);
    const later = await collect(db.changes({ prefix: "h/", cursor: start.next }));
    equal([start.changes.length, later.length], [0, 3]);
    equal([start.lagMs, put.transactionChanges, put.touched], [0, 1, false]);
    const shards = await Promise.all(["0/2", "1/2"].map((shard) => collect(db.changes({ prefix: "h/", shard }))));
    equal(shards.flat().length, 4);
    await fails(() => db.changes({ prefix: "h/", cursor: "A".repeat(100_000) }).next(), "parameter_invalid");
    await fails(() => later.find((change) => change.new?.truncated).new.value, "unreadable");
    await fails(() => later.find((change) => change.new?.size === 1).key, "unreadable");
    await fails(() => db.changes({ prefix: "h/", key: "h/a" }).next(), TypeError);
    await fails(() => db.changes({ prefix: "h/", since: "yesterday" }).next(), TypeError);
    await fails(() => db.changes({ prefix: "other/" }).next(), "no_history");
    await fails(() => db.setNamespace("h/", { history_ms: null }), "confirmation_required");
    await db.setNamespace("h/", { history_ms: null }, { force: true });
    await fails(() => db.changes({ prefix: "h/", cursor: start.next }).next(), HistoryGoneError);
  },

  async followerRepeatsALostPageAndEndsWithItsSignal({ db }) {
    await db.setNamespace("f/", { consistency: "strong", history_ms: 3_600_000 });
    const controller = new AbortController();
    const pages = db.changePages({ prefix: "f/", since: "now", follow: true, signal: controller.signal });
    equal((await pages.next()).value.changes, []);
    inject(/changes.*wait=/, loseResponse);
    const pending = pages.next();
    await db.set("f/a", 1);
    equal((await pending).value.changes[0].key, "f/a");
    const waiting = pages.next();
    controller.abort();
    await fails(() => waiting, "AbortError");
  },

  async otherClustersAreRefused({ urls }) {
    await fails(() => new Dunlin(urls, { clusterId: "0".repeat(32) }).set("wrong", 1), WrongClusterError);
    const other = () => new Response("", { headers: { "dunlin-cluster": "0".repeat(32) } });
    inject(new RegExp(`${urls[0]}/livez`), ...Array(10).fill(other));
    await fails(() => new Dunlin(urls.slice(0, 2)).get("wrong"), WrongClusterError);
    await fails(() => new Dunlin(`${urls[0]}/kv`, { retryFor: 0 }).get("wrong"), UnavailableError);
  },

  async callsContinueAfterANodeFreezes({ urls, signalNode }) {
    const [reader, writer] = [0, 1].map(() => new Dunlin(urls, { timeout: 1000 }));
    for (const client of [reader, writer]) await client.set("frozen", 1);
    await signalNode("SIGSTOP");
    equal((await reader.get("frozen")).value, 1);
    await writer.set("frozen", 2);
    await signalNode("SIGCONT");
  },

  async callsContinueAfterANodeIsKilled({ urls, signalNode }) {
    const [db, watcher, uploader] = [0, 1, 2].map(() => new Dunlin(urls, { retryFor: 30_000 }));
    const watch = await watcher.watch("strong/kill", { signal: AbortSignal.timeout(50_000) });
    equal((await watch.next()).value.type, "synced");
    const { readable, writable } = new TransformStream();
    const uploaded = uploader.setStream("upload", readable);
    const source = writable.getWriter();
    const bytes = pattern(5_000_000);
    await source.write(bytes.subarray(0, 4_500_000));
    await source.write(bytes.subarray(4_500_000));
    let killed;
    for (let count = 1n; count <= 20n; count++) {
      if (count === 10n) killed = signalNode("SIGKILL");
      equal(await db.increment("strong/kill"), count);
    }
    await killed;
    await db.increment("strong/kill");
    await source.close();
    await uploaded;
    equal(hasPattern((await db.get("upload")).value, bytes.length), true);
    for await (const event of watch) if (event.type === "put" && event.entry.value === 21) break;
    await new Dunlin(urls).set("after", 1);
  },
};

/** Runs the scenarios in order. `signalNode` sends a signal to the node of the first URL. */
export async function run(urls, signalNode) {
  const failures = [];
  for (const [name, scenario] of Object.entries(SCENARIOS)) {
    globalThis.fetch = realFetch;
    await scenario({ db: new Dunlin(urls), urls, signalNode }).catch((error) => failures.push(`${name}: ${error.stack}`));
  }
  return failures;
}
