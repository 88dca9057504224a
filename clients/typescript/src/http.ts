// One HTTP exchange. `#exchange` is sockets.ts in Node.js, and fetch.ts elsewhere.

/** The longest pause within a response body. A watch has a heartbeat at least every 10 seconds. */
export const MAX_SILENCE_MS = 15_000;
export const TIMED_OUT = "the node has not responded in time";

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
