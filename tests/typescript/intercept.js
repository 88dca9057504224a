// The scenarios inject faults by replacing `fetch`. In Node.js, this passes the client's requests to that replacement.

import { Agent, setGlobalDispatcher } from "undici";

const agent = new Agent();
const builtIn = globalThis.fetch;
globalThis.fetch = (url, init) => builtIn(url, { ...init, dispatcher: agent });

async function replay({ origin, path, method, headers, body }, handler) {
  const controller = new AbortController();
  handler.onConnect(() => controller.abort());
  const init = { method, headers: new Headers(headers), body, signal: controller.signal };
  const response = await globalThis.fetch(origin + path, init);
  handler.onHeaders(response.status, [...response.headers].flat().map((text) => Buffer.from(text)));
  handler.onData(Buffer.from(await response.arrayBuffer()));
  handler.onComplete();
}

setGlobalDispatcher({
  dispatch(options, handler) {
    if (!globalThis.fetch.isFaulty) return agent.dispatch(options, handler);
    replay(options, handler).catch((error) => handler.onError(error));
    return true;
  },
});
