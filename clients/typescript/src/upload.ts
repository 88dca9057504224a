import type { Schemas } from "./errors.js";
import { stringify } from "./json.js";
import type { CallBack } from "./key-order.js";
import { headersOf, type Abortable, type Attributes, type Conditions } from "./options.js";
import { readJson, type Request, type Transport } from "./transport.js";
import { ttlOf, writtenOf, type Written } from "./values.js";
import { abortable } from "./waiting.js";

/** The size of a part, which the client holds in memory so that it can send it again to another node. */
const PART_BYTES = 4 << 20;
const UPLOAD_TIMEOUT_MS = 10_000;

export async function upload(
  transport: Transport,
  key: string,
  source: ReadableStream<Uint8Array>,
  options: Attributes & Conditions & Abortable,
  callBack: CallBack = async (read) => read(),
): Promise<Written> {
  const { contentType, ttl, metadata, headers, signal, ...conditions } = options;
  const conditionHeaders = headersOf(conditions);
  // No request before the completion changes the key.
  const step = { effect: "none", timeout: UPLOAD_TIMEOUT_MS, signal, read: writtenOf } as const;
  const body = stringify({ key, content_type: contentType, ttl: ttlOf(ttl), metadata, headers });
  const read = readJson<Schemas["UploadBegun"]>;
  const { id } = await transport.send({ ...step, method: "POST", path: "/uploads", body, read });
  const path = `/uploads/${id}`;
  try {
    let number = 0;
    for await (const part of parts(source, callBack, signal)) {
      number += 1;
      await transport.send({ ...step, method: "PUT", path: `${path}/${number}`, body: part });
    }
    const completion: Request<Written> = { ...step, method: "POST", path: `${path}/complete`, effect: "idempotent" };
    return await transport.send({ ...completion, headers: conditionHeaders });
  } catch (error) {
    // If this request fails too, the upload expires after a day.
    transport.send({ ...step, method: "DELETE", path, retryFor: 0, signal: undefined }).catch(() => {});
    throw error;
  }
}

/** Yields at least one part. */
async function* parts(source: ReadableStream<Uint8Array>, callBack: CallBack, signal?: AbortSignal) {
  const reader = source.getReader();
  let part = new Uint8Array(PART_BYTES);
  let size = 0;
  try {
    while (true) {
      const chunk = await callBack(() => abortable(reader.read(), signal));
      if (chunk.done) break;
      if (!(chunk.value instanceof Uint8Array)) throw new TypeError("the chunks of a stream must be Uint8Arrays");
      for (let offset = 0; offset < chunk.value.length;) {
        if (size === PART_BYTES) {
          yield part;
          part = new Uint8Array(PART_BYTES);
          size = 0;
        }
        const piece = chunk.value.subarray(offset, offset + PART_BYTES - size);
        part.set(piece, size);
        size += piece.length;
        offset += piece.length;
      }
    }
    yield part.subarray(0, size);
  } finally {
    reader.cancel().catch(() => {});
  }
}
