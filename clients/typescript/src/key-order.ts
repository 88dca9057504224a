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

/** One call on a key, or consecutive ones that overlap. The turns of a key form a queue. */
interface Turn {
  key: string;
  use: Use;
  calls: Set<Call>;
  previous?: Turn;
  next?: Turn;
}

interface Call {
  turns: Turn[];
  /** The functions within which the call was made. While they run, they may wait for it. */
  within: Scope[];
  /** How many of its turns are not first in their queue. */
  waits: number;
  /** The failures of the turns for which it has waited. */
  failures: unknown[];
  start?: () => void;
}

/** One run of a function of the caller. */
type Scope = { call: Call };

/** Holds only calls in progress. */
export class KeyOrder {
  readonly #last = new Map<string, Turn>();
  readonly #clears = new Map<Call, string>();
  readonly #running = new Set<Scope>();

  /** `outageSince` returns an error if a call that has waited since this time should give up. */
  constructor(readonly outageSince: (since: number, failures: unknown[]) => unknown) {}

  readonly run: InOrder = async (uses, send, signal) => {
    const traced = (enclosingScopes() as Scope[]).filter((scope) => this.#running.has(scope));
    // Where a call cannot be traced to its function, it may come from any that is running.
    const within = TRACKS_AWAITS || traced.length > 0 ? traced : [...this.#running];
    const call: Call = { turns: [], within, waits: 0, failures: [] };
    let failure: unknown;
    const leave = (): void => this.#leave(call, failure);
    try {
      for (const [key, use] of uses) {
        const keys = use === "list" || use === "clear" ? this.#keysWith(key) : [key];
        if (use === "list") await Promise.all(keys.map((each) => this.run([[each, "read"]], async () => {}, signal)));
        else for (const each of keys) this.#join(call, each, use);
        if (use === "clear") this.#clears.set(call, key);
      }
      if (call.waits > 0) {
        const since = performance.now();
        await abortable(new Promise<void>((resolve) => (call.start = resolve)), signal);
        const outage = this.outageSince(since, call.failures);
        if (outage) throw outage;
      }
      return await send((callback) => this.#callBack({ call }, callback, leave));
    } catch (error) {
      throw (failure = error);
    } finally {
      afterAbandoned(signal, leave);
    }
  };

  #callBack<T>(scope: Scope, callback: () => T | Promise<T>, leave: () => void): Promise<T> {
    const timer = setTimeout(leave, MAX_CALLBACK_MS);
    this.#running.add(scope);
    return runInScope(scope, callback).finally(() => {
      this.#running.delete(scope);
      clearTimeout(timer);
    });
  }

  /** Includes the prefix itself, in whose queue overlapping prefixes meet. */
  #keysWith(prefix: string): string[] {
    return [prefix, ...[...this.#last.keys()].filter((key) => key !== prefix && key.startsWith(prefix))];
  }

  #join(call: Call, key: string, use: Use): void {
    if (!this.#last.has(key)) {
      for (const [clear, prefix] of this.#clears) if (key.startsWith(prefix)) this.#insert(clear, key, "clear");
    }
    const mayDeadlock = call.within.length > 0 && this.#last.has(key);
    this.#insert(call, key, use, mayDeadlock ? this.#firstWaitingFor(call, key) : undefined);
  }

  /** Returns the first turn of a key that cannot end before a function within which `call` was made. */
  #firstWaitingFor(call: Call, key: string): Turn | undefined {
    const waiting = new Set(call.within.map((scope) => scope.call));
    const turns = new Set<Turn>();
    for (const each of waiting) {
      for (const scope of each.within) if (this.#running.has(scope)) waiting.add(scope.call);
      for (const turn of each.turns) {
        if (!turns.has(turn)) turn.next?.calls.forEach((later) => waiting.add(later));
        turns.add(turn);
      }
    }
    const first = [...turns].find((turn) => turn.key === key && !(turn.previous && turns.has(turn.previous)));
    if (first) for (const other of first.calls) if (!waiting.has(other)) this.#moveAhead(other, first);
    return first;
  }

  /** Takes a call out of a shared turn, so that it is not passed with the others. */
  #moveAhead(call: Call, turn: Turn): void {
    turn.calls.delete(call);
    call.turns.splice(call.turns.indexOf(turn), 1);
    if (turn.previous) call.waits -= 1;
    this.#insert(call, turn.key, turn.use, turn);
    if (call.waits === 0) call.start?.();
  }

  /** Gives the call a turn before `next`, or at the end of the queue. */
  #insert(call: Call, key: string, use: Use, next?: Turn): void {
    const previous = next ? next.previous : this.#last.get(key);
    let turn = previous;
    if (turn?.use !== use || !OVERLAPPING.includes(use)) {
      turn = { key, use, calls: new Set(), previous, next };
      if (previous) previous.next = turn;
      else next?.calls.forEach((passed) => (passed.waits += 1));
      if (next) next.previous = turn;
      else this.#last.set(key, turn);
    }
    turn.calls.add(call);
    call.turns.push(turn);
    if (turn.previous) call.waits += 1;
  }

  #leave(call: Call, failure: unknown): void {
    this.#clears.delete(call);
    for (const { key, calls, previous, next } of call.turns.splice(0)) {
      calls.delete(call);
      if (calls.size > 0) continue;
      if (next) next.previous = previous;
      else if (previous) this.#last.set(key, previous);
      else this.#last.delete(key);
      if (previous) previous.next = next;
      else {
        for (const later of next?.calls ?? []) {
          later.failures.push(failure);
          if (--later.waits === 0) later.start?.();
        }
      }
    }
  }
}
