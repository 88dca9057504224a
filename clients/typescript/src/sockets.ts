// Requests in Node.js, on pooled sockets. They take a fraction of the CPU time of `fetch`.

import { Connection } from "./connection.js";
import { exchange as exchangeWithFetch } from "./fetch.js";
import type { Message, Reply } from "./http.js";

/** Where `setGlobalDispatcher` of undici stores the settings of `fetch`. Version 8 has a new name. */
const DISPATCHER = Symbol.for("undici.globalDispatcher.1");
const NEW_DISPATCHER = Symbol.for("undici.globalDispatcher.2");

/** The idle connections of each URL, newest last. There are at most as many as there were concurrent requests. */
const POOLS = new Map<string, Connection[]>();

let lastDispatcher: object | undefined;
let isFetchConfigured = false;

export function exchange(message: Message): Promise<Reply> {
  const globals = globalThis as Record<symbol, object | undefined>;
  const dispatcher = globals[NEW_DISPATCHER] ?? globals[DISPATCHER];
  if (dispatcher !== lastDispatcher) {
    lastDispatcher = dispatcher;
    isFetchConfigured = dispatcher !== undefined && !isDefault(dispatcher);
  }
  // Only `fetch` can apply the program's proxy, certificates or mocks.
  if (isFetchConfigured) return exchangeWithFetch(message);
  let pool = POOLS.get(message.url);
  if (!pool) POOLS.set(message.url, (pool = []));
  let connection = pool.pop();
  while (connection && !connection.claim()) connection = pool.pop();
  return (connection ?? new Connection(message.url, pool)).exchange(message);
}

/** Recognizes the `Agent` without settings that undici installs when it loads. Anything unknown counts as configured. */
function isDefault(dispatcher: object): boolean {
  const field = (name: string) => {
    const symbol = Object.getOwnPropertySymbols(dispatcher).find(({ description }) => description === name);
    return symbol && Reflect.get(dispatcher, symbol);
  };
  const options = field("options");
  return (
    dispatcher.constructor?.name === "Agent" &&
    Reflect.get(dispatcher, "dispatch") === Object.getPrototypeOf(dispatcher).dispatch &&
    field("factory")?.name === "defaultFactory" &&
    options !== undefined &&
    Object.values(options).every((value) => value === undefined || value === Infinity)
  );
}
