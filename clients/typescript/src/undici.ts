// Requests in Node.js. They use the global dispatcher of undici, and so the program's proxy, certificates or mocks.

import { clearTimeout, setImmediate, setTimeout, type Timeout } from "node:timers";
import { fetch, getGlobalDispatcher, type Handler, type Text } from "undici";
import { stream as streamWith } from "./fetch.js";
import { joined, NotSent, TIMED_OUT, whileWaiting, type Message, type Reply } from "./http.js";
import { isNameServerSlow, namedHostOf, type NamedHost } from "./named-hosts.js";
import { onAbort } from "./waiting.js";

/** How long a request waits for a slow name server. It may be behind the lookup of another request. */
const MAX_LOOKUP_MS = 20_000;
/** Like `fetch`, the client ignores these headers of the caller. */
const OWN_HEADERS = ["host", "content-length", "transfer-encoding", "connection", "keep-alive", "upgrade", "expect"];

export const MAY_RESEND: boolean = false;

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
  return new Promise((resolve, reject) => new Call(message, resolve, reject).start(options));
}

/** Uses `fetch`, which decodes a `Content-Encoding` as a browser does. */
export function stream(message: Message, onBreak: () => void): Promise<Reply> {
  return streamWith(message, onBreak, (url, init, timeOut) => {
    const deadline = new Deadline(message, timeOut);
    const dispatch = (options: object, handler: Handler): boolean => {
      const start = (connected?: (isOpen: boolean) => void): boolean => {
        if (init.signal?.aborted) return false;
        const observed: Handler = Object.create(handler);
        observed.onConnect = (abort) => {
          connected?.(true);
          deadline.connected();
          handler.onConnect.call(observed, abort);
        };
        observed.onError = (error) => {
          connected?.(false);
          handler.onError.call(observed, error);
        };
        getGlobalDispatcher().dispatch(options, observed);
        return true;
      };
      const host = namedHostOf(message.url);
      if (host) host.admit(start);
      else start();
      return true;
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

  connected(): void {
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
    const isLookingUp = !this.#isConnected && namedHostOf(url) && (isFirstContact || isNameServerSlow());
    if (isLookingUp && performance.now() < this.#startedAt + MAX_LOOKUP_MS) this.restart();
    else this.#timeOut();
  }
}

/** A request in progress, and as much of its response as has arrived. */
class Call implements Handler, Reply {
  status = 0;
  bytes!: Uint8Array;
  #headers: Text[] = [];
  readonly #pieces: Uint8Array[] = [];
  readonly #resolve: (reply: Reply) => void;
  readonly #reject: (error: unknown) => void;
  readonly #deadline: Deadline;
  readonly #stopListening: () => void;
  readonly #host?: NamedHost;
  #connected?: (isOpen: boolean) => void;
  #abort?: (reason?: unknown) => void;
  #hasEnded = false;

  constructor(message: Message, resolve: (reply: Reply) => void, reject: (error: unknown) => void) {
    this.#resolve = resolve;
    this.#reject = reject;
    this.#deadline = new Deadline(message, () => this.#fail(new Error(TIMED_OUT)));
    this.#stopListening = onAbort(message.signal, () => this.#fail(message.signal?.reason));
    this.#host = namedHostOf(message.url);
  }

  start(options: object): void {
    const start = (connected?: (isOpen: boolean) => void): boolean => {
      if (this.#hasEnded) return false;
      this.#connected = connected;
      try {
        getGlobalDispatcher().dispatch(options, this);
      } catch (error) {
        // A mock can throw, and this may run outside the call.
        this.onError(error);
      }
      return true;
    };
    if (this.#host) this.#host.admit(start);
    else start();
  }

  header(name: string): string | undefined {
    for (let index = 0; index < this.#headers.length; index += 2) {
      const found = this.#headers[index];
      if (found.length !== name.length || found.toString().toLowerCase() !== name) continue;
      return this.#headers[index + 1].toString().trim();
    }
    return undefined;
  }

  onConnect(abort: (reason?: unknown) => void): void {
    this.#connected?.(true);
    this.#deadline.connected();
    if (this.#hasEnded) abort();
    else this.#abort = abort;
  }

  onHeaders(status: number, headers: Text[]): boolean {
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
    this.#connected?.(true);
    this.#end();
    this.bytes = this.#pieces.length === 1 ? this.#pieces[0] : joined(this.#pieces);
    // undici frees the connection in an immediate. An earlier request would open another one.
    const resolve = (): void => {
      this.#host?.freed();
      this.#resolve(this);
    };
    void Promise.resolve().then(() => setImmediate(resolve));
  }

  onError(error: unknown): void {
    this.#connected?.(false);
    this.#fail(error);
  }

  #fail(error: unknown): void {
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
