// Requests with `fetch`. Node.js uses it only for streams.

import { UnavailableError } from "./errors.js";
import { isOk, joined, MAX_SILENCE_MS, NotSent, TIMED_OUT, whileWaiting, type Message, type Reply } from "./http.js";

/** A browser sends any request again if its reused connection closes before the response. */
export const MAY_RESEND: boolean = true;

/** Like `fetch`, but calls `timeOut` if the headers of the response are late. */
type Fetch = (url: string, init: RequestInit, timeOut: () => void) => Promise<Response>;

export async function exchange(message: Message): Promise<Reply> {
  return buffered(await open(message, () => {}));
}

/** Returns a success with a `stream`, which calls `onBreak` if it fails. Other responses have `bytes`. */
export async function stream(message: Message, onBreak: () => void, request?: Fetch): Promise<Reply> {
  const reply = await open(message, onBreak, request);
  return isOk(reply) ? reply : buffered(reply);
}

function fetchFor(message: Message): Fetch {
  return async (url, init, timeOut) => {
    const stop = within(message.timeout, message, timeOut);
    try {
      return await fetch(url, init);
    } finally {
      stop();
    }
  };
}

/** Calls `timeOut` after `ms` or if the node freezes, unless the returned function has been called. */
function within(ms: number, message: Message, timeOut: () => void): () => void {
  const timer = setTimeout(timeOut, ms);
  const stopProbing = whileWaiting(message, timeOut);
  return () => {
    clearTimeout(timer);
    stopProbing();
  };
}

async function open(message: Message, onBreak: () => void, request = fetchFor(message)): Promise<Reply> {
  const { url, method, signal } = message;
  const connection = new AbortController();
  const timeOut = (): void => connection.abort(new Error(TIMED_OUT));
  let response;
  try {
    const init: RequestInit = {
      method,
      headers: new Headers(message.headers),
      body: message.body as BodyInit | undefined,
      // Most other modes can add a Cache-Control header, which a write would store. Only a GET is ever cached.
      cache: method === "GET" ? "no-store" : "force-cache",
      redirect: "manual",
      signal: signal ? AbortSignal.any([signal, connection.signal]) : connection.signal,
    };
    response = await request(url + message.path, init, timeOut);
  } catch (error) {
    const isRefused = (error as { cause?: { code?: string } } | null)?.cause?.code === "ECONNREFUSED";
    throw isRefused ? new NotSent(error) : error;
  }
  const { status, headers, body } = response;
  const fail = (cause: unknown): never => {
    signal?.throwIfAborted();
    onBreak();
    throw new UnavailableError("unreachable", `the response of ${url} is incomplete`, undefined, { cause });
  };
  return {
    status,
    header: (name) => headers.get(name) ?? undefined,
    bytes: new Uint8Array(),
    stream: guarded(body ?? new Blob().stream(), () => within(MAX_SILENCE_MS, message, timeOut), fail),
  };
}

/** Returns a stream that fails if the node stops sending while the caller waits for data. */
function guarded(
  body: ReadableStream<Uint8Array>,
  startTimers: () => () => void,
  fail: (cause: unknown) => never,
): ReadableStream<Uint8Array> {
  const reader = body.getReader();
  const source: UnderlyingDefaultSource<Uint8Array> = {
    pull: async (controller) => {
      const chunk = await reader.read().catch(fail).finally(startTimers());
      if (chunk.done) controller.close();
      else controller.enqueue(chunk.value);
    },
    cancel: () => reader.cancel().catch(() => {}),
  };
  return new ReadableStream(source, { highWaterMark: 0 });
}

async function buffered({ stream, ...reply }: Reply): Promise<Reply> {
  const reader = stream!.getReader();
  const pieces = [];
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) pieces.push(chunk.value);
  return { ...reply, bytes: joined(pieces) };
}
