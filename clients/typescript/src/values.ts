import { DunlinError, SiblingsError, type Schemas } from "./errors.js";
import type { Reply } from "./http.js";
import { parse, stringify } from "./json.js";

/** The result of a write. */
export interface Written {
  /** The context token, for `ifMatch` and `context`. */
  context: string;
  /** Grows with each write of a strong key. Other keys have none. */
  revision?: bigint;
}

/** A value with its attributes. */
export interface Version<T> {
  /**
   * JSON is parsed, a sum of increments is a number, text is a string, and other content is a `Uint8Array`.
   * An integer outside the safe range is a `bigint`. Throws if the value is unavailable.
   */
  readonly value: T;
  contentType: string;
  metadata: Record<string, string>;
  /** The stored headers, such as `content-disposition`. */
  headers: Record<string, string>;
  modified: Date;
  expiresAt?: Date;
}

/** A key that has a value. */
export interface Entry<T> extends Version<T>, Written {
  key: string;
}

/** The attributes and the value, as they appear in JSON responses. */
export type Stored = Partial<Omit<Schemas["Item"], "expires_at">> & { expires_at?: string | null };

export interface Encoded {
  /** A string is sent as UTF-8. */
  body: string | Uint8Array;
  contentType: string;
}

/** The server's limit of 100 years. */
export const MAX_TTL_MS = 100 * 365 * 24 * 3600 * 1000;
/** The largest value that a write with an idempotency key can have. */
export const MAX_IDEMPOTENT_BYTES = 1 << 20;

const ENCODER = new TextEncoder();
const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** A function takes a limited number of arguments. */
const MAX_ARGUMENTS = 8192;

const JSON_TYPE = /^[^;]*[/+]json\s*(;|$)/i;
const TEXT_TYPE = /^text\//i;
const OTHER_CHARSET = /charset=(?!"?(utf-8|us-ascii))/i;

/** Increments store a decimal integer as `text/plain` without a charset. Dunlin's clients store text with one. */
function isSum(contentType: string | undefined, text: string): boolean {
  return contentType === "text/plain" && /^(0|-?[1-9]\d*)$/.test(text);
}

/** Returns the request path of a key. Slashes are encoded, because `fetch` would resolve "a/../b". */
export function pathOf(key: string): string {
  if (typeof key !== "string") throw new TypeError("a key must be a string");
  if (key === "." || key === "..") throw new TypeError(`fetch cannot request the key "${key}"`);
  return `/kv/${encodeURIComponent(key)}`;
}

export function keyOf(item: { key?: string; key_b64?: string }): string {
  if (item.key === undefined) throw new DunlinError("unreadable", `the key ${item.key_b64} (base64) is not UTF-8`);
  return item.key;
}

/** Returns `value` as a `bigint`, and refuses a number that may have been rounded. */
export function exactInteger(value: number | bigint): bigint {
  if (typeof value !== "number" && typeof value !== "bigint") throw new TypeError("expected a number or a bigint");
  if (typeof value === "number" && !Number.isSafeInteger(value)) throw new RangeError(`${value} is no safe integer`);
  return BigInt(value);
}

/** Formats a TTL in milliseconds. The API reads a bare number as seconds. */
export function ttlOf(ttl: number | string | undefined): string | undefined {
  if (typeof ttl === "number") return `${Math.ceil(ttl)}ms`;
  if (ttl === undefined || ttl === "keep" || ttl === "none") return ttl;
  throw new TypeError('a ttl must be a number of milliseconds, "keep" or "none"');
}

export function encode(value: unknown, contentType?: string): Encoded {
  if (value instanceof Uint8Array) {
    // The caller may reuse its buffer before the request is sent.
    return { body: new Uint8Array(value), contentType: contentType ?? "application/octet-stream" };
  }
  // Without a charset, the string would be read as a number.
  if (typeof value === "string" && isSum(contentType, value)) return encode(value);
  // UTF-8 cannot represent an unpaired surrogate, but JSON can.
  const isText = typeof value === "string" && !JSON_TYPE.test(contentType ?? "") && !/\p{Surrogate}/u.test(value);
  return {
    body: isText ? value : stringify(value),
    contentType: contentType ?? (isText ? "text/plain; charset=utf-8" : "application/json"),
  };
}

/** Refuses a result that probably treats text or bytes as JSON, such as `{ ...text }` or `bytes + 1`. */
export function checkReplacement(old: Version<unknown>, value: unknown): void {
  if (value instanceof Uint8Array) return;
  const wasText = typeof old.value === "string" && !JSON_TYPE.test(old.contentType);
  const isObject = typeof value === "object" && value !== null;
  if (old.value instanceof Uint8Array || (wasText && isObject)) {
    const kind = wasText ? "text, and cannot become an object" : "bytes, so the result must be a Uint8Array";
    const remedy = "store it with the right content type first, or replace it with set()";
    throw new TypeError(`the stored ${old.contentType} value is ${kind}: ${remedy}`);
  }
}

/** Returns the attributes that a new value takes over from `old`. The content type must suit the new value. */
export function inherited(old: Version<unknown>, value: unknown) {
  const { contentType, metadata, headers } = old;
  if (typeof value !== "object" && isSum(contentType, typeof value === "number" ? stringify(value) : String(value)))
    return { contentType, metadata, headers };
  const isBytes = value instanceof Uint8Array;
  if (isBytes === old.value instanceof Uint8Array) {
    const isSuitable = isBytes || JSON_TYPE.test(contentType) || TEXT_TYPE.test(encode(value).contentType);
    if (isSuitable) return { contentType, metadata, headers };
  }
  const { "content-encoding": _, ...others } = headers;
  return { metadata, headers: others };
}

export function bytesOf(body: string | Uint8Array): Uint8Array {
  return typeof body === "string" ? ENCODER.encode(body) : body;
}

/** Encodes a body for a `value_b64` field. */
export function base64Of(body: string | Uint8Array): string {
  const bytes = bytesOf(body);
  let binary = "";
  for (let start = 0; start < bytes.length; start += MAX_ARGUMENTS) {
    binary += Reflect.apply(String.fromCharCode, undefined, bytes.subarray(start, start + MAX_ARGUMENTS));
  }
  return btoa(binary);
}

function bodyOf(stored: Stored): string | Uint8Array {
  if (stored.value !== undefined) return stored.value;
  if (stored.value_b64 !== undefined) {
    const binary = atob(stored.value_b64);
    const bytes = new Uint8Array(binary.length);
    for (let index = 0; index < bytes.length; index++) bytes[index] = binary.charCodeAt(index);
    return bytes;
  }
  if (!stored.truncated && (stored.siblings ?? 0) > 1) {
    throw new SiblingsError("siblings", "the key has several values: read them with siblings()");
  }
  throw new DunlinError("unreadable", "the response omits this large value: read it with get() or getStream()");
}

export function isEncoded(stored: Stored): boolean {
  return (stored.headers?.["content-encoding"] ?? "identity").toLowerCase() !== "identity";
}

function decode(stored: Stored, body: string | Uint8Array, parseJson: typeof parse): unknown {
  const type = stored.content_type ?? "";
  const isJson = JSON_TYPE.test(type);
  if (isEncoded(stored) || OTHER_CHARSET.test(type) || !(isJson || TEXT_TYPE.test(type))) return bytesOf(body);
  try {
    const text = typeof body === "string" ? body : DECODER.decode(body);
    return isJson || isSum(type, text) ? parseJson(text.replace(/^\ufeff/, "")) : text;
  } catch (cause) {
    if (cause instanceof DunlinError) throw cause;
    throw new DunlinError("unreadable", `the value is not valid ${type}: use getStream()`, undefined, { cause });
  }
}

/** Adds the value and its attributes to `fields`. An unreadable value throws on access, so a listing can continue. */
export function withVersion<T, Fields extends object>(
  fields: Fields,
  stored: Stored,
  parseJson = parse,
  bytes?: Uint8Array,
) {
  const version = fields as Fields & { -readonly [Name in keyof Version<T>]: Version<T>[Name] };
  try {
    version.value = decode(stored, bytes ?? bodyOf(stored), parseJson) as T;
  } catch (error) {
    Object.defineProperty(version, "value", {
      get() {
        throw error;
      },
      enumerable: true,
    });
  }
  version.contentType = stored.content_type ?? "";
  version.metadata = stored.metadata ?? {};
  version.headers = stored.headers ?? {};
  version.modified = new Date(stored.modified ?? NaN);
  version.expiresAt = stored.expires_at ? new Date(stored.expires_at) : undefined;
  return serializable(version);
}

/** A listing omits large and conflicting values. */
export function hasValue(version: Version<unknown>): boolean {
  return !Object.getOwnPropertyDescriptor(version, "value")?.get;
}

export function entryOf<T>(stored: Stored, parseJson = parse, bytes?: Uint8Array): Entry<T> {
  const revision = stored.revision === undefined ? undefined : BigInt(stored.revision);
  const fields = { key: keyOf(stored), context: stored.context ?? "", revision };
  return withVersion<T, typeof fields>(fields, stored, parseJson, bytes);
}

export function writtenOf(reply: Reply): Written {
  const revision = reply.header("dunlin-revision");
  const context = reply.header("dunlin-context") ?? "";
  return serializable({ context, revision: revision === undefined ? undefined : BigInt(revision) });
}

export function writtenOfResult({ context = "", revision }: Schemas["BatchResult"]): Written {
  return serializable({ context, revision: revision === undefined ? undefined : BigInt(revision) });
}

const TO_JSON = {
  value(this: object): unknown {
    const replacer = (_: string, value: unknown) => (typeof value === "bigint" ? String(value) : value);
    return JSON.parse(JSON.stringify({ ...this }, replacer));
  },
  configurable: true,
  writable: true,
};

/** Makes `JSON.stringify` write each `bigint` in a result as a decimal string, instead of throwing. */
export function serializable<T extends object>(result: T): T {
  return Object.defineProperty(result, "toJSON", TO_JSON);
}
