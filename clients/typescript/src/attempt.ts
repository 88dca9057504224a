// A signal ends a call at once, but cannot recall its write. The later calls of the key must not overtake that.

import { onAbort } from "./waiting.js";

/** How long the client still waits for the response to a write whose call has ended. */
const MAX_ABANDONED_MS = 1000;

/** One attempt of a call, and how far it has come. */
export interface Attempt {
  signal?: AbortSignal;
  url?: string;
  isSent?: boolean;
}

const ABANDONED = new WeakMap<AbortSignal, Promise<unknown>>();

/** Starts a write. If its signal aborts once it is sent, this fails with `lost()` while the write continues. */
export function abandonable<T>(attempt: Attempt, start: () => Promise<T>, lost: () => Error): Promise<T> {
  const { signal } = attempt;
  if (!signal) return start();
  const request = new AbortController();
  attempt.signal = request.signal;
  return new Promise((resolve, reject) => {
    const abandon = (): void => {
      if (!attempt.isSent) return request.abort(signal.reason);
      const timer = setTimeout(() => request.abort(), MAX_ABANDONED_MS);
      ABANDONED.set(signal, Promise.all([ABANDONED.get(signal), ended.then(() => clearTimeout(timer))]));
      reject(lost());
    };
    const ended = start().then(resolve, reject).finally(onAbort(signal, abandon));
    // A mock of the network can abort the signal within `start`.
    if (signal.aborted) abandon();
  });
}

/** Calls `callback` as soon as no write that `signal` has abandoned is in flight. */
export function afterAbandoned(signal: AbortSignal | undefined, callback: () => void): void {
  const abandoned = signal && ABANDONED.get(signal);
  if (abandoned) void abandoned.then(callback);
  else callback();
}
