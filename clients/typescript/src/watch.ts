import { UnavailableError } from "./errors.js";
import { parseResponse } from "./json.js";
import type { WatchOptions } from "./options.js";
import type { Transport } from "./transport.js";
import { entryOf, keyOf, type Entry } from "./values.js";
import { pause } from "./waiting.js";

/** The mean pause before a watch reconnects. It is random, so that the watchers of a node do not arrive at once. */
const RECONNECT_MS = 100;
const DONE = { done: true, value: undefined } as const;

/**
 * After `synced`, a copy of the keys is up to date. After `disconnected`, it may be stale until the next `synced`.
 * After `reset`, clear the copy: all existing keys follow.
 */
export type WatchEvent<T> = { cursor: string } & (
  | { type: "put"; key: string; entry: Entry<T> }
  | { type: "delete"; key: string }
  | { type: "synced" }
  | { type: "disconnected" }
  | { type: "reset" }
);

/** An established watch. It holds a connection until its loop ends, its signal aborts, or `return` is called. */
export interface Watch<T> extends AsyncIterable<WatchEvent<T>> {
  next(): Promise<IteratorResult<WatchEvent<T>, void>>;
  /** Closes the watch, and ends a loop that is waiting for an event. */
  return(): Promise<IteratorReturnResult<void>>;
}

export async function watch<T>(transport: Transport, prefix: string[], options: WatchOptions): Promise<Watch<T>> {
  const closed = new AbortController();
  const signal = options.signal ? AbortSignal.any([options.signal, closed.signal]) : closed.signal;
  const source = events<T>(transport, prefix, { ...options, signal });
  // The first event has a cursor, from which the watch resumes even if the connection fails before the loop starts.
  const unread = [await source.next()];
  const iterator: Watch<T> = {
    async next() {
      try {
        options.signal?.throwIfAborted();
        closed.signal.throwIfAborted();
        return unread.pop() ?? (await source.next());
      } catch (error) {
        if (closed.signal.aborted) return DONE;
        throw error;
      }
    },
    async return() {
      // A generator queues `return` behind a pending `next`, so that call must end first.
      closed.abort();
      await source.return();
      return DONE;
    },
    [Symbol.asyncIterator]: () => iterator,
  };
  return iterator;
}

async function* events<T>(
  transport: Transport,
  prefix: string[],
  options: WatchOptions,
): AsyncGenerator<WatchEvent<T>, void> {
  if (prefix.length === 0) throw new TypeError('at least one prefix is required: "" matches all keys');
  const { signal, initial = true } = options;
  let cursor = options.after;
  let retryFor: number | undefined;
  while (true) {
    const body = await transport.send({
      method: "GET",
      path: "/watch",
      query: { prefix, values: "true", initial: String(initial) },
      headers: { "last-event-id": cursor },
      effect: "none",
      timeout: null,
      retryFor,
      signal,
      isStream: true,
      read: (reply) => reply.stream!,
    });
    retryFor = Infinity;
    let hasYielded = false;
    for await (const fields of messages(body)) {
      signal?.throwIfAborted();
      cursor = fields.get("id") ?? cursor;
      const event = eventOf<T>(fields.get("event"), fields.get("data") ?? "", cursor ?? "");
      if (!event) continue;
      hasYielded = true;
      yield event;
    }
    if (hasYielded) yield { type: "disconnected", cursor: cursor ?? "" };
    await pause(RECONNECT_MS * (0.5 + Math.random()), signal);
  }
}

/**
 * Yields the fields of each complete message, until the connection ends or fails.
 * eventsource-parser is unsuitable, because it drops the cursor of a heartbeat, which has no data.
 */
async function* messages(body: ReadableStream<Uint8Array>) {
  const reader = body.getReader();
  const decoder = new TextDecoder();
  let fields = new Map<string, string>();
  let rest = "";
  try {
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      const lines = decoder.decode(chunk.value, { stream: true }).split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop()!;
      for (const line of lines) {
        const colon = line.indexOf(": ");
        if (colon > 0) fields.set(line.slice(0, colon), line.slice(colon + 2));
        if (line !== "") continue;
        yield fields;
        fields = new Map();
      }
    }
  } catch (error) {
    if (!(error instanceof UnavailableError)) throw error;
  } finally {
    await reader.cancel().catch(() => {});
  }
}

function eventOf<T>(type: string | undefined, data: string, cursor: string): WatchEvent<T> | undefined {
  if (type === "synced" || type === "reset") return { type, cursor };
  if (type === "delete") return { type, cursor, key: keyOf(parseResponse(data)) };
  if (type !== "put") return undefined;
  const entry = entryOf<T>(parseResponse(data));
  return { type, cursor, key: entry.key, entry };
}
