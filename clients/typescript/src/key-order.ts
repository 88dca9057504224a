// A store in memory applies each call at once. Programs rely on that when they do not await a write.

/** Starts each call after the earlier writes of its keys have ended. It holds only writes in progress. */
export class KeyOrder {
  readonly #writes = new Map<string, Promise<void>>();
  #writeOfAll?: Promise<void>;

  /** Without `keys`, the call concerns all keys. */
  read<T>(keys: string[] | undefined, call: () => Promise<T>): Promise<T> {
    const writes = keys?.map((key) => this.#writes.get(key)) ?? [...this.#writes.values()];
    const earlier = [...writes, this.#writeOfAll].filter(Boolean);
    return earlier.length === 0 ? call() : Promise.all(earlier).then(call);
  }

  write<T>(keys: string[] | undefined, call: () => Promise<T>): Promise<T> {
    return this.#track(keys, this.read(keys, call));
  }

  /** Starts a write that commutes with the earlier ones at once. Later calls wait for all of them. */
  writeUnordered(key: string, call: () => Promise<unknown>): Promise<unknown> {
    return this.#track([key], Promise.all([this.#writes.get(key), call()]));
  }

  #track<T>(keys: string[] | undefined, result: Promise<T>): Promise<T> {
    const forget = (): void => {
      for (const key of keys ?? []) if (this.#writes.get(key) === ended) this.#writes.delete(key);
      if (this.#writeOfAll === ended) this.#writeOfAll = undefined;
    };
    const ended = result.then(forget, forget);
    for (const key of keys ?? []) this.#writes.set(key, ended);
    if (!keys) this.#writeOfAll = ended;
    return result;
  }
}
