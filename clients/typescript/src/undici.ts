// Requests in Node.js. They use the global dispatcher of undici, and so the program's proxy, certificates or mocks.

import { isIP } from "node:net";
import { clearTimeout, setImmediate, setTimeout, type Timeout } from "node:timers";
import { fetch, getGlobalDispatcher, type Handler } from "undici";
import { stream as streamWith } from "./fetch.js";
import { joined, NotSent, TIMED_OUT, whileWaiting, type Message, type Reply } from "./http.js";
import { onAbort } from "./waiting.js";

/** A connection that takes longer is a sign of a slow name server. */
const SLOW_CONNECTION_MS = 1000;
/** For how long that sign counts. */
const SLOW_PERIOD_MS = 60_000;
/** Like `fetch`, the client ignores these headers of the caller. */
const OWN_HEADERS = ["host", "content-length", "transfer-encoding", "connection", "keep-alive", "upgrade", "expect"];

export const MAY_RESEND: boolean = false;

let slowUntil = -Infinity;

/** Uses `dispatch`, because `request` creates a stream for each response, which costs half as much again. */
export function exchange(message: Message): Promise<Reply> {
  const { url, method, body } = message;
  const slash = url.indexOf("/", "https://".length);
  const headers: string[] = [];
  for (const name in message.headers) if (!OWN_HEADERS.includes(name)) headers.push(name, message.headers[name]);
  // The stored Cache-Control of a value may allow a proxy to cache it.
  if (method === "GET") headers.push("cache-control", "no-cache");
  const origin = slash < 0 ? url : url.slice(0, slash);
  const path = url.slice(origin.length) + message.path;
  const options = { origin, path, method, headers, body, idempotent: false, headersTimeout: 0, bodyTimeout: 0 };
  return new Promise((resolve, reject) => getGlobalDispatcher().dispatch(options, new Call(message, resolve, reject)));
}

/** Uses `fetch`, which decodes a `Content-Encoding` as a browser does. */
export function stream(message: Message, onBreak: () => void): Promise<Reply> {
  return streamWith(message, onBreak, (url, init, timeOut) => {
    const deadline = new Deadline(message, timeOut);
    const dispatch = (options: object, handler: Handler): boolean => {
      const observed: Handler = Object.create(handler);
      observed.onConnect = (abort) => {
        deadline.connected();
        handler.onConnect.call(observed, abort);
      };
      return getGlobalDispatcher().dispatch(options, observed);
    };
    return fetch(url, { ...init, dispatcher: { dispatch } }).finally(() => deadline.end());
  });
}

/** Calls `timeOut` if a request makes no progress. The time for a slow name server does not count. */
class Deadline {
  readonly #startedAt = performance.now();
  readonly #message: Message;
  readonly #timeOut: () => void;
  readonly #timer: Timeout;
  #isConnected = false;
  #isDue = false;
  #hasEnded = false;
  #stopProbing: () => void;

  constructor(message: Message, timeOut: () => void) {
    this.#message = message;
    this.#timeOut = timeOut;
    this.#stopProbing = whileWaiting(message, timeOut);
    this.#timer = setTimeout(() => {
      this.#isDue = true;
      // After a blocked event loop, timers run before sockets are read. The immediate lets a response come first.
      setImmediate(() => this.#expire());
    }, message.timeout);
  }

  /** A request that has been given up still shows that connections are slow, which helps its next attempt. */
  connected(): void {
    const now = performance.now();
    if (now > this.#startedAt + SLOW_CONNECTION_MS) slowUntil = now + SLOW_PERIOD_MS;
    this.#isConnected = true;
    this.restart();
  }

  restart(): void {
    if (this.#hasEnded) return;
    this.#isDue = false;
    this.#timer.refresh();
    this.#stopProbing();
    this.#stopProbing = whileWaiting(this.#message, this.#timeOut);
  }

  end(): void {
    this.#hasEnded = true;
    clearTimeout(this.#timer);
    this.#stopProbing();
  }

  #expire(): void {
    if (!this.#isDue || this.#hasEnded) return;
    const { url, isFirstContact } = this.#message;
    const hasName = !isIP(new URL(url).hostname.replace(/^\[|\]$/g, ""));
    // The connect timeout of the dispatcher then ends the wait.
    if (!this.#isConnected && hasName && (isFirstContact || performance.now() < slowUntil)) return;
    this.#timeOut();
  }
}

/** A request in progress, and as much of its response as has arrived. */
class Call implements Handler, Reply {
  status = 0;
  bytes!: Uint8Array;
  #headers: { toString(): string }[] = [];
  readonly #pieces: Uint8Array[] = [];
  readonly #resolve: (reply: Reply) => void;
  readonly #reject: (error: unknown) => void;
  readonly #deadline: Deadline;
  readonly #stopListening: () => void;
  #abort?: (reason?: unknown) => void;
  #hasEnded = false;

  constructor(message: Message, resolve: (reply: Reply) => void, reject: (error: unknown) => void) {
    this.#resolve = resolve;
    this.#reject = reject;
    this.#deadline = new Deadline(message, () => this.onError(new Error(TIMED_OUT)));
    this.#stopListening = onAbort(message.signal, () => this.onError(message.signal?.reason));
  }

  header(name: string): string | undefined {
    for (let index = 0; index < this.#headers.length; index += 2) {
      const found = (this.#headers[index] = this.#headers[index].toString().toLowerCase());
      if (found === name) return this.#headers[index + 1].toString().trim();
    }
    return undefined;
  }

  onConnect(abort: (reason?: unknown) => void): void {
    this.#deadline.connected();
    if (this.#hasEnded) abort();
    else this.#abort = abort;
  }

  onHeaders(status: number, headers: { toString(): string }[]): boolean {
    this.status = status;
    this.#headers = headers;
    return true;
  }

  onData(piece: Uint8Array): boolean {
    this.#pieces.push(piece);
    this.#deadline.restart();
    return true;
  }

  onComplete(): void {
    this.#end();
    this.bytes = this.#pieces.length === 1 ? this.#pieces[0] : joined(this.#pieces);
    // undici frees the connection in an immediate. An earlier request would open another one.
    void Promise.resolve().then(() => setImmediate(() => this.#resolve(this)));
  }

  onError(error: unknown): void {
    if (this.#hasEnded) return;
    this.#end();
    this.#reject(this.#abort ? error : new NotSent(error));
    this.#abort?.();
  }

  #end(): void {
    this.#hasEnded = true;
    this.#deadline.end();
    this.#stopListening();
  }
}
