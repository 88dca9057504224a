// Tells from within which functions of the caller, such as those of `update` and `lock`, a call is made.

import { storage } from "#exchange";

/** An `AsyncLocalStorage`. `rest` is called when nothing runs in it. */
export interface Storage {
  run<T>(store: object[], callback: () => T): T;
  getStore(): object[] | undefined;
  rest?(): void;
}

/** Otherwise, as in a browser, a scope is known only until its function first awaits. */
export const TRACKS_AWAITS: boolean = storage !== undefined;

/** The scopes whose functions have not ended. */
export const running = new Set<object>();
let synchronous: object[] = [];

/** Returns the scopes whose functions have not ended, outermost first. */
export function enclosingScopes(): object[] {
  return (storage ? (storage.getStore() ?? []) : synchronous).filter((scope) => running.has(scope));
}

export async function runInScope<T>(scope: object, callback: () => T | Promise<T>): Promise<T> {
  const scopes = (synchronous = [...enclosingScopes(), scope]);
  running.add(scope);
  const result = (async () => (storage ? storage.run(scopes, callback) : callback()))();
  synchronous = [];
  try {
    return await result;
  } finally {
    running.delete(scope);
    if (running.size === 0) storage?.rest?.();
  }
}
