// Uses the dispatchers of one version of undici, as an option and as the global one.

import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";

const [{ node, proxy }, name] = [JSON.parse(process.argv[2]), process.argv[3]];
const { Agent, RetryAgent, interceptors, setGlobalDispatcher } = await import(name);

let requests = 0;
const counting = new Agent().compose((dispatch) => (options, handler) => ((requests += 1), dispatch(options, handler)));
setGlobalDispatcher(counting);
const { Dunlin, OutcomeUnknownError } = await import("dunlin");
const direct = new Dunlin(node);
await direct.set("large", new Uint8Array(900_000));

async function use(db) {
  const watch = () => db.watch("order").then((watch) => watch.return());
  // The first use of `Headers` loads the undici in Node.js.
  const set = () => db.set("a", [...new Headers()]);
  const download = async () => assert.equal((await buffer(await db.getStream("large"))).length, 900_000);
  for (const call of [() => db.get("a"), watch, set, download, () => db.delete("a")]) {
    const before = requests;
    await call();
    assert.ok(requests > before, `${call} has bypassed the dispatcher`);
  }
}
await use(direct);
setGlobalDispatcher({ dispatch: () => assert.fail("the option replaces the global dispatcher") });
await use(new Dunlin(node, { dispatcher: counting }));

const retry = { minTimeout: 1 };
for (const dispatcher of [new RetryAgent(new Agent(), retry), new Agent().compose(interceptors.retry(retry))]) {
  for (const options of [{}, { dispatcher }]) {
    setGlobalDispatcher(options.dispatcher ? counting : dispatcher);
    const db = new Dunlin(proxy, options);
    for (const write of [() => db.set("order", "placed"), () => db.set("order", "timed out"), () => db.delete("order")]) {
      await assert.rejects(write, OutcomeUnknownError);
      assert.equal((await direct.get("order"))?.value, "paid", `${write} was repeated`);
    }
  }
}
