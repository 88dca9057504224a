// undici looks up the name of each new connection, and Node.js runs two lookups at a time. With a slow name server, a
// burst of requests would queue minutes of lookups, so requests wait here for each other's connections instead.

/** A connection that takes longer is a sign of a slow name server. A lost packet costs one second. */
const SLOW_CONNECTION_MS = 1500;
/** For how long that sign counts. */
const SLOW_PERIOD_MS = 60_000;
/** How many requests to one host wait for a connection at a time. With a slow name server, it is one. */
const MAX_CONNECTING = 4;

/** Dispatches a request, which calls `connected` once it has a connection or has failed. Returns false if it has ended. */
type Start = (connected: (isOpen: boolean) => void) => boolean;

interface Host {
  /** Each is a call in progress, or has ended within the dispatcher's connect timeout. */
  waiting: Start[];
  connecting: number;
  /** The connections that have become idle while no request was waiting. */
  idle: number;
}

/** The hosts to which a request is connecting, by their URLs. */
const HOSTS = new Map<string, Host>();
let slowUntil = -Infinity;

export function isNameServerSlow(): boolean {
  return performance.now() < slowUntil;
}

/** Takes a normalized URL. */
export function isNamed(url: string): boolean {
  return !/^https?:\/\/(\[|[\d.]+(:|\/|$))/.test(url);
}

export function admit(url: string, start: Start): void {
  if (!isNamed(url)) return void start(() => {});
  if (!HOSTS.has(url)) HOSTS.set(url, { waiting: [], connecting: 0, idle: 0 });
  HOSTS.get(url)!.waiting.push(start);
  advance(url);
}

/** Takes note of a connection that a response has left idle. */
export function freed(url: string): void {
  if (HOSTS.has(url)) HOSTS.get(url)!.idle += 1;
  advance(url);
}

function advance(url: string): void {
  const host = HOSTS.get(url);
  while (host?.waiting.length) {
    if (host.connecting < (isNameServerSlow() ? 1 : MAX_CONNECTING)) connect(url, host);
    else if (host.idle === 0) return;
    else if (host.waiting.shift()!(() => {})) host.idle -= 1;
  }
  if (host?.connecting === 0) HOSTS.delete(url);
}

function connect(url: string, host: Host): void {
  const startedAt = performance.now();
  let isConnecting = true;
  const connected = (isOpen: boolean): void => {
    if (!isConnecting) return;
    isConnecting = false;
    const now = performance.now();
    if (isOpen && now > startedAt + SLOW_CONNECTION_MS) slowUntil = now + SLOW_PERIOD_MS;
    if (--host.connecting === 0) host.idle = 0;
    // The dispatcher is about to write the request, and must not be entered again.
    void Promise.resolve(url).then(advance);
  };
  host.connecting += 1;
  if (!host.waiting.shift()!(connected)) connected(false);
}
