// Requests with `fetch`. Node.js uses it only for streams, and if the program has configured it.

import { UnavailableError } from "./errors.js";
import { isOk, joined, MAX_SILENCE_MS, NotSent, TIMED_OUT, type Message, type Reply } from "./http.js";

export async function exchange(message: Message): Promise<Reply> {
  return buffered(await open(message, () => {}));
}

/** Returns a success with a `stream`, which calls `onBreak` if it fails. Other responses have `bytes`. */
export async function stream(message: Message, onBreak: () => void): Promise<Reply> {
  const reply = await open(message, onBreak);
  return isOk(reply) ? reply : buffered(reply);
}

async function open(message: Message, onBreak: () => void): Promise<Reply> {
  const { url, method, signal } = message;
  const connection = new AbortController();
  const timeOut = (): void => connection.abort(new Error(TIMED_OUT));
  const timer = setTimeout(timeOut, message.timeout);
  let response;
  try {
    response = await fetch(url + message.path, {
      method,
      headers: new Headers(message.headers),
      body: message.body as BodyInit | undefined,
      // Most other modes can add a Cache-Control header, which a write would store. Only a GET is ever cached.
      cache: method === "GET" ? "no-store" : "force-cache",
      redirect: "manual",
      signal: signal ? AbortSignal.any([signal, connection.signal]) : connection.signal,
    });
  } catch (error) {
    const isRefused = (error as { cause?: { code?: string } } | null)?.cause?.code === "ECONNREFUSED";
    throw isRefused ? new NotSent(error) : error;
  } finally {
    clearTimeout(timer);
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
    stream: guarded(body ?? new Blob().stream(), timeOut, fail),
  };
}

/** Returns a stream that fails if the node stops sending while the caller waits for data. */
function guarded(
  body: ReadableStream<Uint8Array>,
  timeOut: () => void,
  fail: (cause: unknown) => never,
): ReadableStream<Uint8Array> {
  const reader = body.getReader();
  const source: UnderlyingDefaultSource<Uint8Array> = {
    pull: async (controller) => {
      const timer = setTimeout(timeOut, MAX_SILENCE_MS);
      const chunk = await reader
        .read()
        .catch(fail)
        .finally(() => clearTimeout(timer));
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
