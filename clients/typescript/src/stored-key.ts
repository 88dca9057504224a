// Maps the names that other libraries choose, such as URLs, to valid keys.

import type { Dunlin } from "./client.js";
import type { Use } from "./key-order.js";

const MAX_KEY_BYTES = 1024;
const HASHED = "sha256=";
const ENCODER = new TextEncoder();

/** Runs each call of an adapter in one turn of the client, however many requests it needs. */
export class StoredKeys {
  constructor(
    readonly db: Dunlin,
    readonly folder: string,
  ) {}

  one<T>(name: string, use: Use, call: (key: string) => Promise<T>): Promise<T> {
    return this.db.inOrder([[this.folder + name, use]], async () => call(await storedKey(this.folder, name)));
  }

  all<T>(use: "list" | "clear", call: () => Promise<T>): Promise<T> {
    return this.db.inOrder([[this.folder, use]], call);
  }
}

/** Returns `folder` and the name, or its hash if the key would be invalid or could be that of another name. */
export async function storedKey(folder: string, name: string): Promise<string> {
  const key = folder + name;
  const isValid = !/\p{Surrogate}/u.test(key) && ENCODER.encode(key).length <= MAX_KEY_BYTES;
  if (isValid && !isHashed(folder, key)) return key;
  // Unlike UTF-8, JSON distinguishes unpaired surrogates.
  const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", ENCODER.encode(JSON.stringify(name))));
  return folder + HASHED + Array.from(hash, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export function isHashed(folder: string, key: string): boolean {
  return key.startsWith(HASHED, folder.length);
}
