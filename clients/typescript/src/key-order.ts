// The calls of one client take effect on each key in the order in which they were started.

import { afterAbandoned } from "./attempt.js";
import { enclosingScopes, runInScope, TRACKS_AWAITS } from "./scope.js";
import { abortable } from "./waiting.js";

/** A function that takes longer may be waiting for a later call of another task, so its call gives up its turn. */
const MAX_CALLBACK_MS = 5000;

/**
 * What a call does with a key. A `callback` is a write that waits for a function of the caller. `list` and `clear`
 * take the key as a prefix, and no call waits for a `list`.
 */
export type Use = "read" | "increment" | "decrement" | "write" | "callback" | "list" | "clear";
/** Each key appears once. */
export type Uses = Iterable<[string, Use]>;
/** Runs a function of the caller, so that its own calls do not wait for the call that runs it. */
export type CallBack = <T>(callback: () => T | Promise<T>) => Promise<T>;
export type InOrder = <T>(uses: Uses, call: (callBack: CallBack) => Promise<T>, signal?: AbortSignal) => Promise<T>;

const OVERLAPPING: Use[] = ["read", "increment", "decrement"];

/** One call on a key, or consecutive ones that overlap. */
interface Turn {
  key: string;
  /** The use with which further calls can join. */
  sharedBy?: Use;
  calls: number;
  /** Resolves when the earlier turns have ended, with their failures. */
  start?: Promise<unknown[]>;
  /** Whether this turn or an earlier one may wait for a function of the caller. */
  awaitsCaller: boolean;
  /** Exists once a later turn waits for this one. */
  ended?: Promise<unknown>;
  end?: (failure: unknown) => void;
}

/** Holds only calls in progress. */
export class KeyOrder {
  readonly #last = new Map<string, Turn>();
  readonly #clears = new Set<Turn>();

  /** `outageSince` returns an error if a call that has waited since this time should give up. */
  constructor(
    readonly outageSince: (since: number, failures: unknown[]) => unknown,
    /** The order of the calls within each function that is running. */
    readonly inner = new Set<KeyOrder>(),
  ) {}

  readonly run: InOrder = (uses, call, signal) => {
    if (this.inner.size === 0) return this.#take(uses, call, signal);
    // Where a call cannot be traced to its function, any call may come from the latest one.
    const scopes = TRACKS_AWAITS ? (enclosingScopes() as KeyOrder[]) : [...this.inner];
    const inner = scopes.filter((scope) => this.inner.has(scope)).at(-1);
    if (!inner) return this.#take(uses, call, signal);
    // Two functions could wait for each other's keys, so a call within one passes the turns that wait for any.
    const mustPass = (): boolean => [...uses].some((use) => this.#earlier(...use).some((turn) => turn.awaitsCaller));
    return inner.#take(uses, (callBack) => (mustPass() ? call(callBack) : this.#take(uses, call, signal)), signal);
  };

  async #take<T>(uses: Uses, call: (callBack: CallBack) => Promise<T>, signal?: AbortSignal): Promise<T> {
    const turns: Turn[] = [];
    for (const [key, use] of uses) turns.push(this.#join(key, use));
    let failure: unknown;
    const leave = (): void => this.#leave(turns, failure);
    let start = turns.some((turn) => turn.start) ? Promise.all(turns.map((turn) => turn.start)) : undefined;
    try {
      if (start) {
        const since = performance.now();
        const failures = await abortable(start, signal);
        start = undefined;
        const outage = this.outageSince(since, failures.flat());
        if (outage) throw outage;
      }
      return await call((callback) => this.#callBack(callback, leave));
    } catch (error) {
      throw (failure = error);
    } finally {
      // If a canceled call left at once, the next one would overtake those before it.
      if (start) void start.then(leave);
      else afterAbandoned(signal, leave);
    }
  }

  #callBack<T>(callback: () => T | Promise<T>, leave: () => void): Promise<T> {
    const inner = new KeyOrder(this.outageSince, this.inner);
    const timer = setTimeout(leave, MAX_CALLBACK_MS);
    this.inner.add(inner);
    return runInScope(inner, callback).finally(() => {
      this.inner.delete(inner);
      clearTimeout(timer);
    });
  }

  #earlier(key: string, use: Use): Turn[] {
    const isPrefix = use === "list" || use === "clear";
    const last = this.#last.get(key);
    const turns = isPrefix ? [...this.#last.values()].filter((turn) => turn.key.startsWith(key)) : last ? [last] : [];
    for (const clear of this.#clears) {
      if (key.startsWith(clear.key) || (isPrefix && clear.key.startsWith(key))) turns.push(clear);
    }
    return turns;
  }

  #join(key: string, use: Use): Turn {
    const last = this.#last.get(key);
    if (last?.sharedBy === use) {
      last.calls += 1;
      return last;
    }
    const earlier = this.#earlier(key, use);
    const awaitsCaller = use === "callback" || earlier.some((turn) => turn.awaitsCaller);
    const turn: Turn = { key, sharedBy: OVERLAPPING.includes(use) ? use : undefined, calls: 1, awaitsCaller };
    if (earlier.length > 0) {
      turn.start = Promise.all(earlier.map(close)).finally(() => {
        turn.start = undefined;
        turn.awaitsCaller = use === "callback";
      });
    }
    if (use === "clear") this.#clears.add(turn);
    else if (use !== "list") this.#last.set(key, turn);
    return turn;
  }

  #leave(turns: Turn[], failure: unknown): void {
    for (let turn = turns.pop(); turn; turn = turns.pop()) {
      if (--turn.calls > 0) continue;
      if (this.#last.get(turn.key) === turn) this.#last.delete(turn.key);
      else this.#clears.delete(turn);
      turn.end?.(failure);
    }
  }
}

/** Lets no further call join the turn, and resolves when it has ended. */
function close(turn: Turn): Promise<unknown> {
  turn.sharedBy = undefined;
  return (turn.ended ??= new Promise((resolve) => (turn.end = resolve)));
}
