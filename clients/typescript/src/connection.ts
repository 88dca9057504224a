// One HTTP/1.1 connection in Node.js. http-parser-js parses the responses.

import { Buffer } from "node:buffer";
import { connect, isIP, type Socket } from "node:net";
import { clearTimeout, setImmediate, setTimeout, type Timeout } from "node:timers";
import { connect as connectTls } from "node:tls";
import { HTTPParser } from "http-parser-js";
import { joined, MAX_SILENCE_MS, NotSent, TIMED_OUT, type Message, type Reply } from "./http.js";
import { onAbort } from "./waiting.js";

/** How long a connection stays in its pool. Nodes close theirs after 30 seconds, and some proxies after 5. */
const MAX_IDLE_MS = 4000;
/** All sockets read into this buffer, which spares an allocation and a stream for each response. */
const READ_BUFFER = Buffer.allocUnsafe(64 << 10);
/** Like `fetch`, a connection ignores these headers of the caller. */
const OWN_HEADERS = new Set(["host", "content-length", "transfer-encoding", "connection", "upgrade", "expect"]);

/** A request in progress, and as much of its response as has arrived. */
class Call implements Reply {
  status = 0;
  /** Names and values in turn. */
  headers: string[] = [];
  readonly pieces: Uint8Array[] = [];
  bytes!: Uint8Array;
  keepsConnection = false;
  isComplete = false;
  stopListening?: () => void;

  constructor(
    readonly message: Message,
    readonly resolve: (reply: Reply) => void,
    readonly reject: (error: unknown) => void,
  ) {}

  header(name: string): string | undefined {
    const { headers } = this;
    for (let index = 0; index < headers.length; index += 2) {
      if (headers[index].length === name.length && headers[index].toLowerCase() === name) return headers[index + 1];
    }
    return undefined;
  }
}

export class Connection {
  readonly #pool: Connection[];
  readonly #socket: Socket;
  readonly #parser = new HTTPParser(HTTPParser.RESPONSE);
  readonly #host: string;
  readonly #root: string;
  #isConnected = false;
  #call?: Call;
  /** When the connection closes, unless it makes progress. */
  #deadline = Infinity;
  #timer?: Timeout;
  #timerEnd = Infinity;

  /** The connection is in `pool` while it is idle. */
  constructor(url: string, pool: Connection[]) {
    const { protocol, host, hostname, port, pathname } = new URL(url);
    this.#pool = pool;
    this.#host = host;
    this.#root = pathname === "/" ? "" : pathname;
    const isTls = protocol === "https:";
    const options = {
      host: hostname.replace(/^\[|\]$/g, ""),
      port: Number(port || (isTls ? 443 : 80)),
      onread: { buffer: READ_BUFFER, callback: (size: number) => this.#onRead(size) },
    };
    const servername = isIP(options.host) ? undefined : options.host;
    this.#socket = (isTls ? connectTls({ ...options, servername, ALPNProtocols: ["http/1.1"] }) : connect(options))
      .setNoDelay()
      .on(isTls ? "secureConnect" : "connect", () => this.#onConnect())
      .on("end", () => this.#onEnd())
      .on("error", (error) => this.#close(error));
    this.#parser[HTTPParser.kOnHeadersComplete] = ({ statusCode, headers, shouldKeepAlive }) => {
      const call = this.#call!;
      if (call.isComplete) call.keepsConnection = false;
      else if (statusCode >= 200) {
        call.status = statusCode;
        call.headers = headers;
        call.keepsConnection = shouldKeepAlive;
      }
    };
    this.#parser[HTTPParser.kOnBody] = (piece: Uint8Array) => {
      if (!this.#call!.isComplete) this.#call!.pieces.push(Buffer.from(piece));
    };
    this.#parser[HTTPParser.kOnMessageComplete] = () => {
      this.#call!.isComplete = this.#call!.status !== 0;
    };
  }

  /** Returns whether an idle connection is still usable. Its timer is late if the event loop was blocked. */
  claim(): boolean {
    if (performance.now() < this.#deadline) return true;
    this.#close();
    return false;
  }

  exchange(message: Message): Promise<Reply> {
    return new Promise((resolve, reject) => {
      const { signal } = message;
      this.#call = new Call(message, resolve, reject);
      if (signal) this.#call.stopListening = onAbort(signal, () => this.#close(signal.reason));
      this.#closeAfter(message.timeout);
      this.#parser.initialize(HTTPParser.RESPONSE);
      this.#socket.ref();
      if (this.#isConnected) this.#write(message);
    });
  }

  #onConnect(): void {
    this.#isConnected = true;
    if (!this.#call) return;
    // A blocked event loop can have used up the time before the node has seen the request.
    this.#closeAfter(this.#call.message.timeout);
    this.#write(this.#call.message);
  }

  #write({ method, path, headers, body = "" }: Message): void {
    let head = `${method} ${this.#root}${path} HTTP/1.1\r\nhost: ${this.#host}\r\n`;
    for (const name in headers) if (!OWN_HEADERS.has(name)) head += `${name}: ${headers[name]}\r\n`;
    // The stored Cache-Control of a value may allow a proxy to cache it.
    head += method === "GET" ? "cache-control: no-cache\r\n\r\n" : `content-length: ${Buffer.byteLength(body)}\r\n\r\n`;
    if (typeof body === "string") return this.#socket.write(head + body);
    this.#socket.cork();
    this.#socket.write(head);
    this.#socket.write(body);
    this.#socket.uncork();
  }

  #onRead(size: number): void {
    const call = this.#call;
    if (!call) return this.#close();
    const parsed = this.#parser.execute(READ_BUFFER, 0, size);
    if (typeof parsed !== "number") this.#close(new Error(`the response is not valid HTTP: ${parsed.message}`));
    else if (call.isComplete) this.#complete(call);
    else if (call.status !== 0) this.#closeAfter(MAX_SILENCE_MS);
  }

  /** The end of the connection also ends a body without a length. */
  #onEnd(): void {
    if (this.#call) this.#parser.finish();
    if (this.#call?.isComplete) this.#complete(this.#call);
    else this.#close(new Error("the other side has closed the connection"));
  }

  #complete(call: Call): void {
    this.#call = undefined;
    call.stopListening?.();
    call.bytes = call.pieces.length === 1 ? call.pieces[0] : joined(call.pieces);
    call.resolve(call);
    // A refusal can arrive before the whole request has been sent.
    if (!call.keepsConnection || this.#socket.writableLength > 0) return this.#close();
    this.#socket.unref();
    this.#closeAfter(MAX_IDLE_MS);
    this.#pool.push(this);
  }

  #close(reason?: unknown): void {
    this.#call?.stopListening?.();
    this.#call?.reject(this.#isConnected ? reason : new NotSent(reason));
    this.#call = undefined;
    this.#socket.destroy();
    clearTimeout(this.#timer);
    const index = this.#pool.indexOf(this);
    if (index >= 0) this.#pool.splice(index, 1);
  }

  /** A timer for each request is costly, so a later deadline leaves the timer running. */
  #closeAfter(ms: number): void {
    this.#deadline = performance.now() + ms;
    if (this.#deadline >= this.#timerEnd) return;
    clearTimeout(this.#timer);
    this.#timerEnd = this.#deadline;
    // After a blocked event loop, timers run before sockets are read. The immediate lets a waiting response come first.
    this.#timer = setTimeout(() => setImmediate(() => this.#onTimer()), ms).unref();
  }

  #onTimer(): void {
    if (this.#socket.destroyed) return;
    this.#timerEnd = Infinity;
    const left = this.#deadline - performance.now();
    if (left > 0) this.#closeAfter(left);
    else this.#close(new Error(TIMED_OUT));
  }
}
