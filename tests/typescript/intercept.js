// The scenarios inject faults by replacing `fetch`. In Node.js, this dispatcher passes the client's requests to it.

import { getGlobalDispatcher, setGlobalDispatcher } from "undici";

const standard = getGlobalDispatcher();
const realFetch = globalThis.fetch;
globalThis.fetch = (url, init) => realFetch(url, { ...init, dispatcher: standard });

async function throughFetch({ origin, path, method, headers, body }, handler) {
  const request = new AbortController();
  handler.onConnect((reason) => request.abort(reason));
  const pairs = Array.isArray(headers) ? headers.flatMap((name, at) => (at % 2 ? [] : [[name, headers[at + 1]]])) : headers;
  const response = await fetch(origin + path, { method, headers: new Headers(pairs), body, signal: request.signal });
  handler.onHeaders(response.status, [...response.headers].flat().map((text) => Buffer.from(text)), () => {}, "");
  for await (const piece of response.body ?? []) handler.onData(piece);
  handler.onComplete([]);
}

setGlobalDispatcher({
  dispatch(options, handler) {
    // Between the faults, `fetch` is the bound original.
    if (fetch.name.startsWith("bound")) return standard.dispatch(options, handler);
    throughFetch(options, handler).catch((error) => handler.onError(error));
    return true;
  },
});
