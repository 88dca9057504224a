// JSON with exact integers.

import { compareNumber, isInteger, isNumber } from "lossless-json";
import { DunlinError } from "./errors.js";

/** Matches the escapes, the quotes and the numbers of valid JSON, and digits in its strings. */
const TOKEN = /\\.|"|-?\d[\d.eE+-]*/g;

/** Like `JSON.parse`, but an integer outside the safe range of `number` becomes a `bigint`. */
export function parse<T>(text: string): T {
  const value = JSON.parse(text);
  // That is exact for up to 15 digits. Digits in a string rarely follow these signs.
  if (!/(?:^|[:,[])\s*-?\d{16}/.test(text)) return value;
  // Before Node.js 21, a reviver cannot see the digits of a number, so they are put in a string.
  const marker = newMarker();
  const marked = replaceNumbers(text, (number) => (isLarge(number) ? `"${marker}${number}"` : number));
  if (marked.length === text.length) return value;
  return JSON.parse(marked, (_, item) =>
    typeof item === "string" && item.startsWith(marker) ? BigInt(item.slice(marker.length)) : item,
  );
}

/** Parses a response. Its values are strings, so only a revision can be a large integer, and it becomes a string. */
export function parseResponse<T>(text: string): T {
  return JSON.parse(text.replace(/"revision":(\d{16,})/g, '"revision":"$1"'));
}

/** Like `parse`, but throws `unreadable` if writing the result would change the value of a number. */
export function parseExact<T>(text: string): T {
  const value = parse<T>(text);
  replaceNumbers(text, checkExact);
  return value;
}

/** `isSafeNumber` is unsuitable, because it also refuses large floats that keep their value, such as 6.02e23. */
function checkExact(text: string): string {
  const written = String(Number(text));
  if (written === text || isLarge(text) || (isNumber(written) && compareNumber(text, written) === 0)) return text;
  throw new DunlinError("unreadable", `the stored number ${text} would become ${written}: use patch() or set()`);
}

function isLarge(number: string): boolean {
  return isInteger(number) && !Number.isSafeInteger(Number(number));
}

/** Replaces the numbers in valid JSON. The parser of lossless-json needs about 30 bytes for each character of a string. */
function replaceNumbers(text: string, replace: (number: string) => string): string {
  let isInString = false;
  return text.replace(TOKEN, (token) => {
    if (token === '"') isInString = !isInString;
    return isInString || token === '"' ? token : replace(token);
  });
}

/** Returns a string that no value contains. */
function newMarker(): string {
  return crypto.getRandomValues(new Uint32Array(4)).join("_");
}

/**
 * Like `JSON.stringify`, but throws `TypeError` instead of losing data. It writes a `bigint` as an integer, and a
 * `number` outside the safe range with an exponent, so that `parse` can tell them apart.
 */
export function stringify(root: unknown): string {
  // Before Node.js 21, a replacer cannot return raw JSON. It returns a string that no value contains instead.
  let marker: string | undefined;
  const raw = (digits: string) => (marker ??= newMarker()) + digits;
  const text = JSON.stringify(root, function (this: Record<string, unknown>, name, value) {
    const original = this[name];
    if (typeof original === "bigint") return raw(String(original));
    if (ArrayBuffer.isView(original)) throw new TypeError("JSON cannot represent bytes");
    if (original instanceof Date && value === null) throw new TypeError("JSON cannot represent an invalid date");
    if (typeof value === "bigint") return raw(String(value));
    if (typeof value === "number" && !Number.isFinite(value)) throw new TypeError(`JSON cannot represent ${value}`);
    if (typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER) return raw(value.toExponential());
    // Maps, sets, promises, blobs and buffers have a tag. JSON would turn them into plain objects.
    if (typeof value === "object" && value !== null && Symbol.toStringTag in value) {
      throw new TypeError(`JSON cannot represent a value of the type ${value[Symbol.toStringTag]}`);
    }
    return value;
  });
  if (text === undefined) throw new TypeError(`JSON cannot represent a value of the type ${typeof root}`);
  return marker === undefined ? text : text.replace(new RegExp(`"${marker}([^"]*)"`, "g"), "$1");
}
