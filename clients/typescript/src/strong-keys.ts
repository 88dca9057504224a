// Tells from `GET /cluster/namespaces` which keys are strong.

/** How long the client relies on a list of namespaces, unless a response contradicts it. */
const MAX_AGE_MS = 10_000;

export interface NamespaceList {
  /** The prefixes are percent-encoded. */
  namespaces: { prefix: string; consistency?: string }[];
}

/** Takes keys as their paths, because a prefix can end within a character. */
export class StrongKeys {
  #paths: string[] = [];
  #expiresAt = -Infinity;

  /** Returns whether a key is strong, or `undefined` if the list must be fetched. */
  includes(path: string): boolean | undefined {
    return performance.now() < this.#expiresAt ? this.#lists(path) : undefined;
  }

  update({ namespaces }: NamespaceList): void {
    const strong = namespaces.filter(({ consistency }) => consistency === "strong");
    this.#paths = strong.map(({ prefix }) => `/kv/${prefix.replace(/%..|./g, asInPath)}`);
    this.#expiresAt = performance.now() + MAX_AGE_MS;
  }

  /** Takes the kind of a key from a response. */
  observe(path: string, isStrong: boolean): void {
    if (this.#lists(path) !== isStrong) this.expire();
  }

  expire(): void {
    this.#expiresAt = -Infinity;
  }

  #lists(path: string): boolean {
    return this.#paths.some((start) => path.startsWith(start));
  }
}

/** Encodes a character or an escaped byte as `encodeURIComponent` does. */
function asInPath(byte: string): string {
  return /^%[89a-f]/i.test(byte) ? byte.toUpperCase() : encodeURIComponent(decodeURIComponent(byte));
}
