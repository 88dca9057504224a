// undici looks up the name of each new connection, and Node.js runs two lookups at a time. With a slow name server, a
// burst of requests would queue minutes of lookups, so requests wait here for each other's connections instead.

import { isIP } from "node:net";

/** A connection that takes longer is a sign of a slow name server. A lost packet costs one second. */
const SLOW_CONNECTION_MS = 1500;
/** For how long that sign counts. */
const SLOW_PERIOD_MS = 60_000;
/** How many requests to one host wait for a connection at a time. With a slow name server, it is one. */
const MAX_CONNECTING = 4;

/** Dispatches a request, which calls `connected` once it has a connection or has failed. Returns false if it has ended. */
type Start = (connected: (isOpen: boolean) => void) => boolean;

/** There is one for each URL of any client. `undefined` stands for an IP address. */
const HOSTS = new Map<string, NamedHost | undefined>();
let slowUntil = -Infinity;

export function isNameServerSlow(): boolean {
  return performance.now() < slowUntil;
}

export function namedHostOf(url: string): NamedHost | undefined {
  if (!HOSTS.has(url))
    HOSTS.set(url, isIP(new URL(url).hostname.replace(/^\[|\]$/g, "")) ? undefined : new NamedHost());
  return HOSTS.get(url);
}

/** Each waiting request is a call in progress, or has ended within the dispatcher's connect timeout. */
export class NamedHost {
  readonly #waiting: Start[] = [];
  #connecting = 0;
  /** The connections that have become idle while no request was waiting. */
  #idle = 0;

  admit(start: Start): void {
    this.#waiting.push(start);
    this.#advance();
  }

  /** Takes note of a connection that a response has left idle. */
  freed(): void {
    if (this.#connecting > 0) this.#idle += 1;
    this.#advance();
  }

  #advance(): void {
    while (this.#waiting.length > 0) {
      const mayConnect = this.#connecting < (isNameServerSlow() ? 1 : MAX_CONNECTING);
      if (!mayConnect && this.#idle === 0) return;
      const start = this.#waiting.shift()!;
      if (mayConnect) this.#connect(start);
      else if (start(() => {})) this.#idle -= 1;
    }
  }

  #connect(start: Start): void {
    const startedAt = performance.now();
    let isConnecting = true;
    const connected = (isOpen: boolean): void => {
      if (!isConnecting) return;
      isConnecting = false;
      const now = performance.now();
      if (isOpen && now > startedAt + SLOW_CONNECTION_MS) slowUntil = now + SLOW_PERIOD_MS;
      if (--this.#connecting === 0) this.#idle = 0;
      // The dispatcher is about to write the request, and must not be entered again.
      void Promise.resolve().then(() => this.#advance());
    };
    this.#connecting += 1;
    if (!start(connected)) connected(false);
  }
}
