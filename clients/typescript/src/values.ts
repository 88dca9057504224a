import { DunlinError, SiblingsError, type Schemas } from "./errors.js";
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
  bytes: Uint8Array;
  contentType: string;
}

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
    return { bytes: new Uint8Array(value), contentType: contentType ?? "application/octet-stream" };
  }
  // Without a charset, the string would be read as a number.
  if (typeof value === "string" && isSum(contentType, value)) return encode(value);
  // UTF-8 cannot represent an unpaired surrogate, but JSON can.
  const isText = typeof value === "string" && !JSON_TYPE.test(contentType ?? "") && !/\p{Surrogate}/u.test(value);
  return {
    bytes: new TextEncoder().encode(isText ? value : stringify(value)),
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
  if (typeof value !== "object" && isSum(contentType, String(value))) return { contentType, metadata, headers };
  const isBytes = value instanceof Uint8Array;
  if (isBytes === old.value instanceof Uint8Array) {
    const isSuitable = isBytes || JSON_TYPE.test(contentType) || TEXT_TYPE.test(encode(value).contentType);
    if (isSuitable) return { contentType, metadata, headers };
  }
  const { "content-encoding": _, ...others } = headers;
  return { metadata, headers: others };
}

/** Encodes bytes for a `value_b64` field. */
export function base64Of(bytes: Uint8Array): string {
  let binary = "";
  for (const byte of bytes) binary += String.fromCharCode(byte);
  return btoa(binary);
}

function bytesOf(stored: Stored): Uint8Array {
  if (stored.value !== undefined) return new TextEncoder().encode(stored.value);
  if (stored.value_b64 !== undefined) return Uint8Array.from(atob(stored.value_b64), (char) => char.charCodeAt(0));
  if (!stored.truncated && (stored.siblings ?? 0) > 1) {
    throw new SiblingsError("siblings", "the key has several values: read them with siblings()");
  }
  throw new DunlinError("unreadable", "the response omits this large value: read it with get() or getStream()");
}

export function isEncoded(stored: Stored): boolean {
  return (stored.headers?.["content-encoding"] ?? "identity").toLowerCase() !== "identity";
}

function decode(stored: Stored, bytes: Uint8Array, parseJson: typeof parse): unknown {
  const type = stored.content_type ?? "";
  const isJson = JSON_TYPE.test(type);
  if (isEncoded(stored) || OTHER_CHARSET.test(type) || !(isJson || TEXT_TYPE.test(type))) return bytes;
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: !isJson }).decode(bytes);
    return isJson || isSum(type, text) ? parseJson(text) : text;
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
  const version = {
    ...fields,
    value: undefined as T,
    contentType: stored.content_type ?? "",
    metadata: stored.metadata ?? {},
    headers: stored.headers ?? {},
    modified: new Date(stored.modified ?? NaN),
    expiresAt: stored.expires_at ? new Date(stored.expires_at) : undefined,
  };
  try {
    version.value = decode(stored, bytes ?? bytesOf(stored), parseJson) as T;
  } catch (error) {
    Object.defineProperty(version, "value", {
      get() {
        throw error;
      },
    });
  }
  return version;
}

export function entryOf<T>(stored: Stored, parseJson = parse, bytes?: Uint8Array): Entry<T> {
  const revision = stored.revision === undefined ? undefined : BigInt(stored.revision);
  const fields = { key: keyOf(stored), context: stored.context ?? "", revision };
  return withVersion<T, typeof fields>(fields, stored, parseJson, bytes);
}

export function writtenOf(headers: Headers): Written {
  const revision = headers.get("dunlin-revision");
  return { context: headers.get("dunlin-context") ?? "", revision: revision === null ? undefined : BigInt(revision) };
}
