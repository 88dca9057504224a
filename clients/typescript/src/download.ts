// Reads of raw values. The end of a body without a length looks like a broken connection (RFC 9112, section 6.3), so
// these reads compare it with the size of the value.

import { DunlinError, PreconditionFailedError, UnavailableError, type Schemas } from "./errors.js";
import { joined, type Reply } from "./http.js";
import { headersOf } from "./options.js";
import { readJson, type Transport } from "./transport.js";
import { isEncoded, pathOf } from "./values.js";

/** How often a read starts again because a large value has changed between its requests. */
const MAX_LARGE_READS = 8;

/** Repeats `read` while it throws because the value has changed, or has been deleted, between its requests. */
export async function ofOneVersion<T>(read: () => Promise<T>): Promise<T> {
  for (let reads = 0; reads < MAX_LARGE_READS; reads++) {
    try {
      return await read();
    } catch (error) {
      if (!(error instanceof PreconditionFailedError || isNotFound(error))) throw error;
    }
  }
  throw new UnavailableError("overloaded", "the value changes faster than it can be read");
}

function isNotFound(error: unknown): boolean {
  return error instanceof DunlinError && error.code === "not_found" && !error.message.startsWith("no such endpoint");
}

/** Returns the body with a buffer of its own. */
export function wholeBody({ bytes }: Reply, size: number | bigint | undefined): Uint8Array {
  checkSize(bytes.length, size);
  return joined([bytes]);
}

export async function download(transport: Transport, key: string, signal?: AbortSignal) {
  const request = { method: "GET", path: pathOf(key), effect: "none", signal } as const;
  const reply = await transport
    .send({ ...request, isStream: true, read: (reply) => reply })
    .catch((error) => (isNotFound(error) ? null : Promise.reject(error)));
  if (!reply) return null;
  const stream = reply.stream!;
  if (reply.header("content-length") !== undefined) return stream;
  try {
    const accept = "application/vnd.dunlin.siblings+json";
    const headers = { ...headersOf({ ifMatch: reply.header("dunlin-context") }), accept };
    const [newest] = (await transport.send({ ...request, headers, read: readJson<Schemas["Siblings"]> })).siblings;
    // The size of an encoded value is not that of the stream.
    return isEncoded(newest) ? stream : stream.pipeThrough(counting(newest.size));
  } catch (error) {
    await stream.cancel();
    throw error;
  }
}

function counting(size: number | bigint): TransformStream<Uint8Array, Uint8Array> {
  let received = 0;
  return new TransformStream({
    transform(piece, controller) {
      received += piece.length;
      controller.enqueue(piece);
    },
    flush: () => checkSize(received, size),
  });
}

function checkSize(received: number, size: number | bigint | undefined): void {
  if (received !== Number(size)) {
    throw new UnavailableError("unreachable", `the response has ${received} of the value's ${size} bytes`);
  }
}
