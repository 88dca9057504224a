// Waits that a signal can end.

/** Waits for `ms` milliseconds, or until `signal` aborts. */
export function pause(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = (): void => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, signal?.aborted ? 0 : ms);
    signal?.addEventListener("abort", end);
  });
}

/** Stops waiting for `promise` when `signal` aborts. */
export function abortable<T>(promise: Promise<T>, signal?: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = (): void => reject(signal?.reason);
    if (signal?.aborted) abort();
    signal?.addEventListener("abort", abort);
    void promise.then(resolve, reject).finally(() => signal?.removeEventListener("abort", abort));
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

  /** Waits for a permit after `tryAcquire` has failed. */
  async wait(signal?: AbortSignal): Promise<void> {
    const turn = new Promise<void>((resolve) => this.#arriving.push(resolve));
    try {
      await abortable(turn, signal);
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
