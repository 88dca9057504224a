// Waits that a signal can end.

/** Node.js scans all listeners of a signal to add one, so the waits that share a signal also share a listener. */
class AbortListener extends Set<() => void> {
  handleEvent(): void {
    for (const callback of this) callback();
  }
}

const LISTENERS = new WeakMap<AbortSignal, AbortListener>();

/** Calls `callback` when `signal` aborts, unless the returned function has been called. */
export function onAbort(signal: AbortSignal | undefined, callback: () => void): () => void {
  if (!signal) return () => {};
  const listener = LISTENERS.get(signal) ?? new AbortListener();
  LISTENERS.set(signal, listener.add(callback));
  if (listener.size === 1) signal.addEventListener("abort", listener);
  return () => {
    listener.delete(callback);
    if (listener.size === 0) signal.removeEventListener("abort", listener);
  };
}

/** Waits for `ms` milliseconds, or until `signal` aborts. */
export function pause(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = (): void => {
      clearTimeout(timer);
      stopListening();
      resolve();
    };
    const timer = setTimeout(end, signal?.aborted ? 0 : ms);
    const stopListening = onAbort(signal, end);
  });
}

/** Stops waiting for `promise` when `signal` aborts. */
export function abortable<T>(promise: Promise<T>, signal?: AbortSignal): Promise<T> {
  if (!signal) return promise;
  return new Promise((resolve, reject) => {
    const abort = (): void => reject(signal.reason);
    if (signal.aborted) abort();
    void promise.then(resolve, reject).finally(onAbort(signal, abort));
  });
}

/** Serves waiters in order. Each waiter is a call in progress, so the caller determines their number. */
export class Semaphore {
  #free: number;
  #arriving: (() => void)[] = [];
  /** The oldest waiters, in reverse. `shift` takes linear time on a long array. */
  #leaving: (() => void)[] = [];

  constructor(permits: number) {
    this.#free = permits;
  }

  tryAcquire(): boolean {
    if (this.#free === 0) return false;
    this.#free -= 1;
    return true;
  }

  /** Waits for a permit after `tryAcquire` has failed, and returns the milliseconds that this took. */
  async wait(signal?: AbortSignal): Promise<number> {
    const startedAt = performance.now();
    const turn = new Promise<void>((resolve) => this.#arriving.push(resolve));
    try {
      await abortable(turn, signal);
      return performance.now() - startedAt;
    } catch (error) {
      void turn.then(() => this.release());
      throw error;
    }
  }

  release(): void {
    if (this.#leaving.length === 0 && this.#arriving.length > 0) {
      this.#leaving = this.#arriving.reverse();
      this.#arriving = [];
    }
    const next = this.#leaving.pop();
    if (next) next();
    else this.#free += 1;
  }
}
