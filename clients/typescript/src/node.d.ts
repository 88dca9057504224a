// The parts of Node.js that connection.ts needs. The package compiles without its types, so that browsers can run the rest.

declare module "node:buffer" {
  export const Buffer: {
    allocUnsafe(size: number): Uint8Array;
    from(bytes: Uint8Array): Uint8Array;
    byteLength(body: string | Uint8Array): number;
  };
}

declare module "node:net" {
  export interface Options {
    host: string;
    port: number;
    onread: { buffer: Uint8Array; callback(size: number): void };
  }
  export interface Socket {
    on(event: string, listener: (error?: unknown) => void): Socket;
    setNoDelay(): Socket;
    write(data: string | Uint8Array): void;
    cork(): void;
    uncork(): void;
    ref(): void;
    unref(): void;
    destroy(): void;
    readonly destroyed: boolean;
    readonly writableLength: number;
  }
  export function connect(options: Options): Socket;
  export function isIP(host: string): number;
}

declare module "node:tls" {
  import type { Options, Socket } from "node:net";
  export function connect(options: Options & { servername?: string; ALPNProtocols: string[] }): Socket;
}

declare module "node:timers" {
  export interface Timeout {
    unref(): Timeout;
  }
  export function setTimeout(callback: () => void, ms: number): Timeout;
  export function setImmediate(callback: () => void): void;
  export function clearTimeout(timer?: Timeout): void;
}
