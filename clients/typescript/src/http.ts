// One HTTP exchange. `#exchange` is undici.ts in Node.js, and fetch.ts elsewhere.

import { UnavailableError } from "./errors.js";

/** The longest pause within a response body. A watch has a heartbeat at least every 10 seconds. */
const MAX_SILENCE_MS = 15_000;
/** How long a request that may take long waits before each probe of its node. */
const PROBE_INTERVAL_MS = 2000;
/** A browser has six connections to a node. If requests occupy all of them, a probe would only wait behind those. */
const MAX_PROBED_REQUESTS = "XMLHttpRequest" in globalThis ? 5 : Infinity;
export const TIMED_OUT = "the node has not responded in time";

/** A dispatcher of undici 6, 7 or 8. */
export interface Dispatcher {
  dispatch(options: object, handler: object): unknown;
}

export interface Message {
  /** The URL of the node, without a trailing slash. */
  url: string;
  /** The percent-encoded path and query. */
  path: string;
  method: string;
  headers: Record<string, string>;
  body?: string | Uint8Array;
  /** How many milliseconds the headers of the response may take. */
  timeout: number;
  signal?: AbortSignal;
  dispatcher?: Dispatcher;
  /** Whether only the client may repeat the request. */
  isWrite?: boolean;
  /** With this, a success has a `stream`, which calls it if it fails. */
  onBreak?: () => void;
  /** Is called when the request may leave this process. */
  onSend?: () => void;
  /** Probes the node of a request that may take long. */
  isFrozen?: () => Promise<boolean>;
  /** Whether the client does not know yet how long the name server takes. */
  isFirstContact?: boolean;
}

export interface Reply {
  status: number;
  /** Takes a name in lowercase. */
  header(name: string): string | undefined;
  /** The whole body. It is empty if there is a `stream`. */
  bytes: Uint8Array;
  stream?: ReadableStream<Uint8Array>;
}

/** The failure of a request that has certainly not left this process. */
export class NotSent extends Error {
  constructor(cause: unknown) {
    super(`${cause}`, { cause });
  }
}

let probedRequests = 0;

/** Calls `timeOut` if the node of the request freezes before the returned function is called. */
export function whileWaiting({ isFrozen }: Message, timeOut: () => void): () => void {
  if (!isFrozen) return () => {};
  let isWaiting = true;
  const probe = async (): Promise<void> => {
    if (probedRequests <= MAX_PROBED_REQUESTS && (await isFrozen()) && isWaiting) timeOut();
  };
  const timer = setInterval(probe, PROBE_INTERVAL_MS);
  probedRequests += 1;
  return () => {
    if (isWaiting) probedRequests -= 1;
    isWaiting = false;
    clearInterval(timer);
  };
}

/** Calls `timeOut` after `ms` or if the node freezes, unless the returned function has been called. */
export function within(ms: number, message: Message, timeOut: () => void): () => void {
  const timer = setTimeout(timeOut, ms);
  const stopProbing = whileWaiting(message, timeOut);
  return () => {
    clearTimeout(timer);
    stopProbing();
  };
}

type Reader = { read(): Promise<{ done?: boolean; value?: Uint8Array }>; cancel(): Promise<void> };

/** Returns a stream that fails if the node stops sending while the caller waits for data. */
export function guarded(reader: Reader, message: Message, timeOut: () => void): ReadableStream<Uint8Array> {
  const fail = (cause: unknown): never => {
    message.signal?.throwIfAborted();
    message.onBreak?.();
    throw new UnavailableError("unreachable", `the response of ${message.url} is incomplete`, undefined, { cause });
  };
  const pull = async (controller: ReadableStreamDefaultController<Uint8Array>): Promise<void> => {
    const stopTimers = within(MAX_SILENCE_MS, message, timeOut);
    const chunk = await reader.read().catch(fail).finally(stopTimers);
    if (chunk.done) controller.close();
    else controller.enqueue(chunk.value!);
  };
  return new ReadableStream({ pull, cancel: () => reader.cancel().catch(() => {}) }, { highWaterMark: 0 });
}

/** Returns the pieces as one array with a buffer of its own. */
export function joined(pieces: Uint8Array[]): Uint8Array {
  const bytes = new Uint8Array(pieces.reduce((size, piece) => size + piece.length, 0));
  let offset = 0;
  for (const piece of pieces) {
    bytes.set(piece, offset);
    offset += piece.length;
  }
  return bytes;
}

const DECODER = new TextDecoder();

export function textOf(reply: Reply): string {
  return DECODER.decode(reply.bytes);
}

export function isOk({ status }: Reply): boolean {
  return status >= 200 && status < 300;
}
