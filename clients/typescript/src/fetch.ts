// Requests with `fetch`, in browsers, Bun, Deno and workerd.

import { guarded, isOk, joined, NotSent, TIMED_OUT, within, type Message, type Reply } from "./http.js";
import type { Storage } from "./scope.js";

/** `fetch` sends any request again if its reused connection closes before the response. */
export const MAY_RESEND: boolean = true;
/** The client's options that only this runtime takes. */
export const OPTIONS: string[] = [];

type Runtime = { process?: { getBuiltinModule?(name: string): { AsyncLocalStorage: new () => Storage } | undefined } };
// An import would keep the package from loading in a browser, or in workerd without its Node.js compatibility.
const hooks = (globalThis as Runtime).process?.getBuiltinModule?.("node:async_hooks");
export const storage: Storage | undefined = hooks && new hooks.AsyncLocalStorage();

/** Most other modes can add a Cache-Control header, which a write would store. workerd adds none, and lacks this one. */
const WRITE_CACHE = ["force-cache" as const].find((cache) => isValid("http://localhost", { cache }));
const READ_CACHE = ["no-store" as const].find((cache) => isValid("http://localhost", { cache }));

export async function exchange(message: Message): Promise<Reply> {
  const { method, signal } = message;
  const url = message.url + message.path;
  const connection = new AbortController();
  const timeOut = (): void => connection.abort(new Error(TIMED_OUT));
  const init: RequestInit = {
    method,
    headers: new Headers(message.headers),
    body: message.body as BodyInit | undefined,
    cache: method === "GET" ? READ_CACHE : WRITE_CACHE,
    redirect: "manual",
    signal: signal ? AbortSignal.any([signal, connection.signal]) : connection.signal,
  };
  const stopTimers = within(message.timeout, message, timeOut);
  let response: Response;
  try {
    message.onSend?.();
    response = await fetch(url, init);
  } catch (error) {
    const isRefused = (error as { cause?: { code?: string } } | null)?.cause?.code === "ECONNREFUSED";
    throw isRefused || !isValid(url, init) ? new NotSent(error) : error;
  } finally {
    stopTimers();
  }
  const { status, headers, body } = response;
  const reply: Reply = { status, header: (name) => headers.get(name) ?? undefined, bytes: new Uint8Array() };
  const stream = guarded((body ?? new Blob().stream()).getReader(), message, timeOut);
  if (message.onBreak && isOk(reply)) return { ...reply, stream };
  const reader = stream.getReader();
  const pieces = [];
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) pieces.push(chunk.value);
  return { ...reply, bytes: joined(pieces) };
}

/** Returns whether this runtime can send such a request. */
function isValid(url: string, init: RequestInit): boolean {
  try {
    return Boolean(new Request(url, init));
  } catch {
    return false;
  }
}
