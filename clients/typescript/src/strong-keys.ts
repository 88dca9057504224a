// Predicts whether a key is strong from the responses for similar keys. Only admins may list the namespaces.

/** Further folders are grouped by their first character, so that few writes need a request to find out. */
const MAX_FOLDERS = 256;
/** The client forgets all groups at this number. */
const MAX_GROUPS = 4096;
/** Matches up to the last separator before any digit. Digits are usually part of an id, and not of a namespace. */
const FOLDER = /^[^0-9]*[/:]/;

/**
 * Groups keys by folder. A group with keys of both kinds is divided by the next character.
 * A wrong prediction is safe: the write has a needless idempotency key, or can end with an unknown outcome.
 */
export class StrongKeys {
  readonly #samples = new Map<string, { key: string; isStrong: boolean }>();
  readonly #divided = new Set<string>();

  /** Returns whether a key is strong, or `undefined` if no similar key has had a response. */
  predict(key: string): boolean | undefined {
    return this.#samples.get(this.#group(key))?.isStrong;
  }

  record(key: string, isStrong: boolean): void {
    if (this.#samples.size + this.#divided.size >= MAX_GROUPS) {
      this.#samples.clear();
      this.#divided.clear();
    }
    const group = this.#group(key);
    const other = this.#samples.get(group);
    if (other?.isStrong === isStrong) return;
    if (other) {
      for (let length = group.length; length <= key.length && other.key.startsWith(key.slice(0, length)); length++) {
        this.#divided.add(key.slice(0, length));
      }
      this.#samples.set(this.#group(other.key), other);
    }
    this.#samples.set(this.#group(key), { key, isStrong });
  }

  #group(key: string): string {
    let group = FOLDER.exec(key)?.[0] ?? "";
    if (this.#samples.size >= MAX_FOLDERS && !this.#samples.has(group)) group = key.slice(0, 1);
    while (this.#divided.has(group) && group !== key) group = key.slice(0, group.length + 1);
    return group;
  }
}
