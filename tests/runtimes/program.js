// A program that every runtime must run. `proxy` loses the response to the value "placed" once.

import { Dunlin } from "dunlin";
import { KeyvDunlin } from "dunlin/keyv";

const codeOf = (call) => call.then(() => "ok", ({ code }) => code);
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export async function run({ node, proxy, closed }) {
  const db = new Dunlin(node);
  const key = `strong/${Math.random()}`;
  const watch = await db.watch(key, { initial: false });
  const double = () => sleep(1).then(async () => 2 * (await db.get(key)).value);
  const calls = [db.set(key, 1, { ifMatch: null }), db.increment(key), db.update(key, double), db.get(key)];
  const { value, headers } = (await Promise.all(calls)).at(-1);
  for await (const event of watch) if (event.entry?.value === value) break;

  await db.setStream(key, new Blob([new Uint8Array(1_500_000)]).stream());
  const { size } = await new Response(await db.getStream(key)).blob();
  const cache = new KeyvDunlin(db);
  const [, , cached] = await Promise.all([cache.set("a", "old"), cache.set("a", "new"), cache.get("a")]);
  const reentry = await codeOf(db.lock(`${key}/lock`, () => sleep(1).then(() => db.lock(`${key}/lock`, () => {}))));
  const unsent = await codeOf(new Dunlin(closed, { clusterId: "0", retryFor: 0 }).set("a", 1));
  await codeOf(new Dunlin(proxy).set("order", "placed"));
  return { value, headers, size, cached, reentry, unsent, order: (await db.get("order")).value };
}

// The entry point of a worker.
export default { fetch: async (request) => Response.json(await run(await request.json())) };
