// JSON with exact integers.

import * as lossless from "lossless-json";
import { DunlinError } from "./errors.js";

/** Like `JSON.parse`, but an integer outside the safe range of `number` becomes a `bigint`. */
export function parse<T>(text: string): T {
  // The built-in parser is faster, and is exact for up to 15 digits.
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  return lossless.parse(text, undefined, { parseNumber, onDuplicateKey: ({ newValue }) => newValue }) as T;
}

/** Like `parse`, but throws `unreadable` if writing the result would change the value of a number. */
export function parseExact<T>(text: string): T {
  lossless.parse(text, undefined, { parseNumber: checkExact, onDuplicateKey: () => undefined });
  return parse(text);
}

/** `isSafeNumber` is unsuitable, because it also refuses large floats that keep their value, such as 6.02e23. */
function checkExact(text: string): number | bigint {
  const number = parseNumber(text);
  const written = String(number);
  if (lossless.isNumber(written) && lossless.compareNumber(text, written) === 0) return number;
  throw new DunlinError("unreadable", `the stored number ${text} would become ${written}: use patch() or set()`);
}

function parseNumber(text: string): number | bigint {
  const number = Number(text);
  return lossless.isInteger(text) && !Number.isSafeInteger(number) ? BigInt(text) : number;
}

/** Like `JSON.stringify`, but writes a `bigint` as a number, and throws `TypeError` instead of losing data. */
export function stringify(root: unknown): string {
  const text = lossless.stringify(root, (_, value) => {
    if (typeof value === "number" && !Number.isFinite(value)) throw new TypeError(`JSON cannot represent ${value}`);
    // Maps, sets, promises, blobs and buffers have a tag. JSON would turn them into plain objects.
    if (typeof value === "object" && value !== null && Symbol.toStringTag in value) {
      throw new TypeError(`JSON cannot represent a value of the type ${value[Symbol.toStringTag]}`);
    }
    return value;
  });
  if (text === undefined) throw new TypeError(`JSON cannot represent a value of the type ${typeof root}`);
  return text;
}
