// Requests in Node.js. They use the connections and settings of `fetch`, at a fraction of its CPU time.

import { getGlobalDispatcher, type Dispatcher } from "undici";
import { joined, MAX_SILENCE_MS, NotSent, TIMED_OUT, type Message, type Reply } from "./http.js";

/** The part of `Buffer` that is needed. The package compiles without the types of Node.js. */
type Latin1 = { length: number; toString(encoding: "latin1"): string };

export function exchange(message: Message): Promise<Reply> {
  return new Promise((resolve, reject) => {
    const { url, method, body } = message;
    const root = url.indexOf("/", "https://".length);
    const origin = root < 0 ? url : url.slice(0, root);
    const path = url.slice(origin.length) + message.path;
    // The stored Cache-Control of a value may allow a proxy to cache it.
    const headers = method === "GET" ? { ...message.headers, "cache-control": "no-cache" } : message.headers;
    const options = {
      origin,
      path,
      method: method as Dispatcher.HttpMethod,
      headers,
      body,
      bodyTimeout: MAX_SILENCE_MS,
    };
    getGlobalDispatcher().dispatch(options, new Handler(message, resolve, reject));
  });
}

class Handler implements Dispatcher.DispatchHandlers {
  readonly #resolve: (reply: Reply) => void;
  readonly #reject: (error: unknown) => void;
  readonly #signal?: AbortSignal;
  readonly #timer: ReturnType<typeof setTimeout>;
  readonly #pieces: Uint8Array[] = [];
  /** Is set just before the request is written. */
  #abort?: () => void;
  #hasEnded = false;
  #status = 0;
  #headers: Latin1[] = [];

  constructor(message: Message, resolve: (reply: Reply) => void, reject: (error: unknown) => void) {
    this.#resolve = resolve;
    this.#reject = reject;
    this.#signal = message.signal;
    this.#signal?.addEventListener("abort", this);
    this.#timer = setTimeout(() => this.#cancel(new Error(TIMED_OUT)), message.timeout);
  }

  /** Receives the event of the signal. */
  handleEvent(): void {
    this.#cancel(this.#signal?.reason);
  }

  onConnect(abort: () => void): void {
    if (this.#hasEnded) abort();
    else this.#abort = abort;
  }

  onHeaders(status: number, headers: unknown[]): boolean {
    if (status >= 200) clearTimeout(this.#timer);
    this.#status = status;
    this.#headers = headers as Latin1[];
    return true;
  }

  onData(piece: Uint8Array): boolean {
    this.#pieces.push(piece);
    return true;
  }

  onComplete(): void {
    this.#end();
    const headers = this.#headers;
    const bytes = this.#pieces.length === 1 ? this.#pieces[0] : joined(this.#pieces);
    this.#resolve({ status: this.#status, header: (name) => valueOf(headers, name), bytes });
  }

  onError(error: unknown): void {
    this.#end();
    this.#reject(this.#abort ? error : new NotSent(error));
  }

  #cancel(reason: unknown): void {
    this.onError(reason);
    this.#abort?.();
  }

  #end(): void {
    this.#hasEnded = true;
    clearTimeout(this.#timer);
    this.#signal?.removeEventListener("abort", this);
  }
}

/** `headers` has names and values in turn. Most of them are never needed, so they stay bytes. */
function valueOf(headers: Latin1[], name: string): string | undefined {
  for (let index = 0; index < headers.length; index += 2) {
    const candidate = headers[index];
    if (candidate.length === name.length && candidate.toString("latin1").toLowerCase() === name) {
      return headers[index + 1].toString("latin1");
    }
  }
  return undefined;
}
