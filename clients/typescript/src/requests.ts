// The requests for one key, and their forms in a batch that concurrent calls share.

import { readResults } from "./batch.js";
import { MAX_COMBINED_BYTES, type Result } from "./combiner.js";
import { errorOf } from "./errors.js";
import { headersOf, type Attributes, type Conditions, type Repeatable } from "./options.js";
import { needsNoKey, type Request, type Transport } from "./transport.js";
import { base64Of, encode, pathOf, ttlOf, writtenOf, writtenOfResult, type Written } from "./values.js";

const ANSWERS = [200, 404];
const META = "dunlin-meta-";
const STORED_HEADERS = ["cache-control", "content-disposition", "content-encoding", "content-language"];

type Write = Omit<Request<Written>, "combined">;

/** A batch returns exactly the stored bytes and headers. With a GET, `fetch` would decompress the value. */
export function readRequest(key: string, signal?: AbortSignal): Request<Result> {
  const operation = `{"op":"get","key":${JSON.stringify(key)}}`;
  return {
    method: "POST",
    path: "/batch",
    body: `{"ops":[${operation}]}`,
    effect: "none",
    signal,
    read: (reply) => readResults(reply, [{ op: "get", key }])[0],
    // Alone, a read gets its whole error, or the value that did not fit into the batch.
    combined: {
      key,
      operation: () => operation,
      read: (result) => (ANSWERS.includes(result.status) ? result : undefined),
    },
  };
}

export function writeRequest(method: string, key: string, options: Attributes & Conditions & Repeatable): Write {
  return {
    method,
    path: pathOf(key),
    isOfKey: true,
    query: { ttl: ttlOf(options.ttl) },
    headers: headersOf(options),
    effect: "write",
    idempotency: options.ifMatch === undefined ? undefined : "automatic",
    idempotencyKey: options.idempotencyKey,
    signal: options.signal,
    read: writtenOf,
  };
}

export function putRequest(key: string, value: unknown, options: Attributes & Conditions & Repeatable): Write {
  const { body, contentType } = encode(value, options.contentType);
  const request = writeRequest("PUT", key, options);
  request.headers!["content-type"] = contentType;
  request.body = body;
  return request;
}

/** Lets a PUT or DELETE share a batch, if it is small and a batch has a field for each of its headers. */
export function combinable(key: string, request: Request<Written>, { nodes }: Transport): Request<Written> {
  const { body } = request;
  if ((body?.length ?? 0) > MAX_COMBINED_BYTES) return request;
  const fields: Record<string, unknown> = { op: request.method.toLowerCase(), key, ttl: request.query?.ttl };
  for (const given in request.headers) {
    const text = request.headers[given];
    if (text === undefined) continue;
    const name = given.toLowerCase();
    if (name === "content-type") fields.content_type = text;
    else if (name === "dunlin-context") fields.context = text;
    else if (STORED_HEADERS.includes(name)) fields.headers = { ...(fields.headers as object), [name]: text };
    else if (!name.startsWith(META)) return request;
    else fields.metadata = { ...(fields.metadata as object), [name.slice(META.length)]: text };
  }
  const operation = (): string => {
    if (typeof body === "string") fields.value = body;
    else if (body) fields.value_b64 = base64Of(body);
    return JSON.stringify(fields);
  };
  const read = (result: Result): Written | undefined => {
    if (needsNoKey(result.problem)) return undefined;
    if (result.problem) throw errorOf(result.problem);
    nodes.strongKeys.observe(request.path, result.revision !== undefined);
    return writtenOfResult(result);
  };
  request.combined = { key, operation, read };
  return request;
}
