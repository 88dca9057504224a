// The parts of Node.js and undici that undici.ts and named-hosts.ts need. The package compiles without their types, so that browsers can
// run the rest.

declare module "node:net" {
  export function isIP(host: string): number;
}

declare module "node:timers" {
  export interface Timeout {
    refresh(): void;
  }
  export function setTimeout(callback: () => void, ms: number): Timeout;
  export function setImmediate(callback: () => void): void;
  export function clearTimeout(timer?: Timeout): void;
}

declare module "undici" {
  /** A buffer or a string. */
  export interface Text {
    readonly length: number;
    toString(): string;
  }
  export interface Handler {
    /** Is called just before the request is written. */
    onConnect(abort: (reason?: unknown) => void): void;
    /** `headers` has names and values in turn. */
    onHeaders(status: number, headers: Text[]): boolean;
    onData(piece: Uint8Array): boolean;
    onComplete(): void;
    onError(error: unknown): void;
  }
  export interface Dispatcher {
    dispatch(options: object, handler: Handler): boolean;
  }
  export function getGlobalDispatcher(): Dispatcher;
  export function fetch(url: string, init: RequestInit & { dispatcher: Dispatcher }): Promise<Response>;
}
