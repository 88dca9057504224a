// Requests in Node.js. They use a dispatcher of undici, and so the program's proxy, certificates or mocks.

import { AsyncLocalStorage } from "node:async_hooks";
import { pipeline, Readable, type Transform } from "node:stream";
import { clearTimeout, setImmediate, setTimeout } from "node:timers";
import zlib from "node:zlib";
import { guarded, isOk, joined, NotSent, TIMED_OUT, whileWaiting } from "./http.js";
import type { Dispatcher, Message, Reply } from "./http.js";
import { admit, freed, isNamed, isNameServerSlow } from "./named-hosts.js";
import { onAbort } from "./waiting.js";

/** How long a request waits for a slow name server. It may be behind the lookup of another request. */
const MAX_LOOKUP_MS = 20_000;
/** Like `fetch`, the client ignores these headers of the caller. */
const OWN_HEADERS = ["host", "content-length", "transfer-encoding", "connection", "keep-alive", "upgrade", "expect"];
/** Like `fetch`, a stream decodes these values of `Content-Encoding`. */
const DECODERS = new Map<string, () => Transform>([
  ...["gzip", "x-gzip", "deflate"].map((name) => [name, zlib.createUnzip] as const),
  ["br", zlib.createBrotliDecompress],
]);

const NO_BYTES = new Uint8Array();

export const MAY_RESEND: boolean = false;
export const OPTIONS: string[] = ["dispatcher"];

const local = new AsyncLocalStorage<object[]>();
/** Before Node.js 24, an enabled storage slows down all promises of the process. */
export const storage = Object.assign(local, { rest: () => local.disable() });

/** All copies of undici keep the global dispatcher here. An import of that package would crash a bundled ES module. */
const GLOBAL = Symbol.for("undici.globalDispatcher.1");
const globals = globalThis as { [GLOBAL]?: Dispatcher };
// The first use of `Headers` loads the undici in Node.js, which from Node.js 26 on replaces the program's dispatcher.
const earlier = globals[GLOBAL];
Reflect.get(globalThis, "Headers");
if (earlier) globals[GLOBAL] = earlier;

/** Closes the connection of a stream that the program has dropped. */
const DROPPED = new FinalizationRegistry((body: Readable) => body.destroy());

/** Uses `dispatch`, because `request` creates a stream for each response, which costs half as much again. */
export function exchange(message: Message): Promise<Reply> {
  const { url, method } = message;
  // A sandbox, such as that of Jest, does not share the dispatcher of Node.js.
  const dispatcher = message.dispatcher ?? globals[GLOBAL];
  if (!dispatcher)
    return import("undici").then((undici) => exchange({ ...message, dispatcher: undici.getGlobalDispatcher() }));
  const slash = url.indexOf("/", "https://".length);
  const headers: string[] = [];
  for (const name in message.headers) if (!OWN_HEADERS.includes(name)) headers.push(name, message.headers[name]);
  // The stored Cache-Control of a value may allow a proxy to cache it.
  if (method === "GET") headers.push("cache-control", "no-cache");
  const origin = slash < 0 ? url : url.slice(0, slash);
  const path = url.slice(origin.length) + message.path;
  const body = message.isWrite ? consumed(message.body) : message.body;
  const options = { origin, path, method, headers, body, idempotent: false, headersTimeout: 0, bodyTimeout: 0 };
  return new Promise((resolve, reject) => new Call(message, resolve, reject).start(dispatcher, options));
}

/** A `RetryAgent` repeats any PUT or DELETE, unless `stream.isDisturbed` says that its body has been read. */
function consumed(body: string | Uint8Array = ""): Uint8Array {
  const bytes = typeof body === "string" ? Buffer.from(body) : Buffer.from(body.buffer, body.byteOffset, body.length);
  return Object.assign(bytes, { readableDidRead: true });
}

type Controller = { abort(reason: unknown): void; pause(): void; resume(): void };

/** A request in progress, and as much of its response as has arrived. The time for a slow name server does not count. */
class Call implements Reply {
  status = 0;
  bytes: Uint8Array = NO_BYTES;
  readonly #startedAt = performance.now();
  readonly #pieces: Uint8Array[] = [];
  readonly #timer: NodeJS.Timeout;
  readonly #stopListening: () => void;
  readonly #timeOut = (): void => this.#fail(new Error(TIMED_OUT));
  #stopProbing?: () => void;
  #headers: (string | Buffer)[] = [];
  #body?: Readable;
  #connected?: (isOpen: boolean) => void;
  #abort?: (reason: unknown) => void;
  #state: "waiting" | "due" | "streaming" | "ended" = "waiting";

  constructor(
    private readonly message: Message,
    private resolve: (reply: Reply) => void,
    private reject: (error: unknown) => void,
  ) {
    this.#timer = setTimeout(() => {
      this.#state = "due";
      // After a blocked event loop, timers run before sockets are read. The immediate lets a response come first.
      setImmediate(() => this.#expire());
    }, message.timeout);
    this.#stopProbing = whileWaiting(message, this.#timeOut);
    this.#stopListening = onAbort(message.signal, () => this.#fail(message.signal?.reason));
  }

  start(dispatcher: Dispatcher, options: object): void {
    admit(this.message.url, (connected) => {
      if (this.#state === "ended") return false;
      this.#connected = connected;
      try {
        dispatcher.dispatch(options, this);
      } catch (error) {
        // A mock can throw, and this may run outside the call.
        this.onError(error);
      }
      return true;
    });
  }

  header(name: string): string | undefined {
    for (let index = 0; index < this.#headers.length; index += 2) {
      const found = this.#headers[index];
      if (found.length !== name.length || found.toString().toLowerCase() !== name) continue;
      return this.#headers[index + 1].toString().trim();
    }
    return undefined;
  }

  /** Is called just before the request is written. */
  onConnect(abort: (reason: unknown) => void): void {
    this.#connected?.(true);
    if (this.#abort && this.message.isWrite) this.#fail(new Error("the dispatcher has tried to repeat a write"));
    if (this.#state === "ended") return abort(new Error("the call has ended"));
    this.#abort = abort;
    this.message.onSend?.();
    this.#restart();
  }

  /** `headers` has names and values in turn. */
  onHeaders(status: number, headers: (string | Buffer)[], resume: () => void): boolean {
    this.status = status;
    this.#headers = headers;
    if (!this.message.onBreak || !isOk(this) || this.#state === "ended") return true;
    this.#end("streaming");
    this.#body = new Readable({ read: () => resume() }).on("error", () => {});
    this.#body.on("close", () => this.#fail(new Error("the stream was canceled")));
    const stream = guarded(readerOf(this.#body, this.header("content-encoding")), this.message, this.#timeOut);
    DROPPED.register(stream, this.#body);
    this.resolve({ status, header: (name) => this.header(name), bytes: this.bytes, stream });
    // The promise must not keep the stream alive.
    this.resolve = this.reject = () => {};
    return true;
  }

  onData(piece: Uint8Array): boolean {
    if (this.#body) return this.#body.push(piece);
    this.#pieces.push(piece);
    this.#restart();
    return true;
  }

  onComplete(): void {
    this.#connected?.(true);
    this.#end("ended");
    this.#body?.push(null);
    this.bytes = this.#pieces.length === 1 ? this.#pieces[0] : joined(this.#pieces);
    // undici frees the connection in an immediate. An earlier request would open another one.
    const resolve = (): void => {
      freed(this.message.url);
      this.resolve(this);
    };
    void Promise.resolve().then(() => setImmediate(resolve));
  }

  onError(error: unknown): void {
    this.#connected?.(false);
    this.#fail(error);
  }

  // undici 6 calls the methods above, and undici 8 those below.

  onRequestStart(controller: Controller): void {
    this.onConnect((reason) => controller.abort(reason));
  }

  onResponseStart(controller: Controller, status: number, headers: Record<string, string | string[]>): void {
    this.onHeaders(status, Object.entries(headers).flat().map(String), () => controller.resume());
  }

  onResponseData(controller: Controller, piece: Uint8Array): void {
    if (!this.onData(piece)) controller.pause();
  }

  onResponseEnd = this.onComplete;

  onResponseError(_: Controller, error: unknown): void {
    this.onError(error);
  }

  #restart(): void {
    if (this.#state === "ended" || this.#state === "streaming") return;
    this.#state = "waiting";
    this.#timer.refresh();
    this.#stopProbing?.();
    this.#stopProbing = whileWaiting(this.message, this.#timeOut);
  }

  #expire(): void {
    if (this.#state !== "due") return;
    const isLookingUp =
      !this.#abort && isNamed(this.message.url) && (this.message.isFirstContact || isNameServerSlow());
    if (isLookingUp && performance.now() < this.#startedAt + MAX_LOOKUP_MS) this.#restart();
    else this.#timeOut();
  }

  #fail(error: unknown): void {
    if (this.#state === "ended") return;
    this.#end("ended");
    this.reject(this.#abort ? error : new NotSent(error));
    this.#body?.destroy(new Error("the request has failed", { cause: error }));
    this.#abort?.(error);
  }

  #end(state: "streaming" | "ended"): void {
    this.#state = state;
    clearTimeout(this.#timer);
    this.#stopProbing?.();
    if (state === "ended") this.#stopListening();
  }
}

function readerOf(body: Readable, encoding = "") {
  const decoders = encoding.split(",").map((name) => DECODERS.get(name.trim().toLowerCase()));
  let decoded = body;
  if (decoders.every(Boolean))
    for (const create of decoders.reverse()) decoded = pipeline(decoded, create!(), () => {});
  const pieces = decoded[Symbol.asyncIterator]();
  return { read: () => pieces.next(), cancel: async () => void decoded.destroy() };
}
