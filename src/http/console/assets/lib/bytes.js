// Keys and values are arbitrary bytes. The console holds them as byte strings, with one character per byte, so that
// `<`, `startsWith` and `slice` work as they do on the server.

const encoder = new TextEncoder();
const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

export const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, '0');
const fromHex = (_, digits) => String.fromCharCode(parseInt(digits, 16));

export function fromArray(array) {
  let bytes = '';
  // The number of arguments of a call is limited.
  for (let at = 0; at < array.length; at += 8192) bytes += String.fromCharCode(...array.subarray(at, at + 8192));
  return bytes;
}

export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let at = 0; at < bytes.length; at++) array[at] = bytes.charCodeAt(at);
  return array;
}

export const fromText = (text) => fromArray(encoder.encode(text));

/** Returns null if the bytes are not UTF-8. */
export function toText(bytes) {
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** Returns the bytes in the JSON field `name` or `name_b64`, or undefined if the object has neither. */
export function fromField(object, name) {
  if (object[name] !== undefined) return fromText(object[name]);
  return object[`${name}_b64`] === undefined ? undefined : atob(object[`${name}_b64`]);
}

/** Also escapes `/`, because a browser would remove the `..` from `a/../b`. */
export const toPercent = (bytes) => bytes.replace(/[^\w.~-]/g, (byte) => `%${hex(byte).toUpperCase()}`);
export const fromPercent = (text) => fromText(text).replace(/%([0-9a-f]{2})/gi, fromHex);

/**
 * Returns the text that stands for a key on the screen and in input fields. Invalid UTF-8 and invisible characters
 * are written as `\xNN`, so that a key cannot hide or reorder the text around it.
 */
export function toDisplay(bytes) {
  const escape = (some) => [...some].map((byte) => `\\x${hex(byte)}`).join('');
  const unambiguous = bytes.replace(/\\(?=x[0-9a-fA-F]{2})/g, escape);
  const text = toText(unambiguous);
  if (text === null) return unambiguous.replace(/[^ -~]/g, escape);
  return text.replace(/[\p{C}\p{Zl}\p{Zp}]|^ | $/gu, (character) => escape(fromText(character)));
}

export const fromDisplay = (text) => fromText(text).replace(/\\x([0-9a-fA-F]{2})/g, fromHex);

/** Returns the prefix of a namespace or a grant. Throws for text that probably does not cover the intended keys. */
export function fromTypedPrefix(text) {
  if (text.includes('*')) throw new Error('A prefix has no wildcards. Remove the *, or write \\x2a for a literal one.');
  if (text.startsWith('/')) throw new Error('The key of /kv/a/b is a/b. Remove the first /, or write it as \\x2f.');
  if (/^ | $/.test(text)) throw new Error('The prefix starts or ends with a space. Remove it, or write it as \\x20.');
  return fromDisplay(text);
}

export const toTypedPrefix = (bytes) => toDisplay(bytes).replace(/^[/ ]| $|\*/g, (character) => `\\x${hex(character)}`);
