// Temporary clusters for tests. This file is outside src/, because it needs Node.js.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

const START_TIMEOUT_MS = 60_000;
/** How much of the end of the log an error shows. */
const MAX_LOG_LENGTH = 10_000;

export interface ClusterOptions {
  /** The default is 1. */
  nodes?: number;
  /** The path of a file for `dunlin namespace apply`. */
  namespaces?: string;
  /** Further arguments of `dunlin dev`. */
  args?: string[];
  /** Settings as environment variables. The nodes inherit no variable that starts with `DUNLIN_`. */
  env?: Record<string, string>;
}

export interface TemporaryCluster {
  urls: string[];
  /** Stops the nodes and deletes their data. That also happens when this process ends. */
  stop(): Promise<void>;
}

/** Starts an empty cluster on free loopback ports, with the binary in `DUNLIN_BINARY`, or else `dunlin` on the `PATH`. */
export async function temporaryCluster(options: ClusterOptions = {}): Promise<TemporaryCluster> {
  const { nodes = 1, namespaces, args = [], env } = options;
  const binary = process.env.DUNLIN_BINARY || "dunlin";
  // Those variables can name the data directory or the cluster of a real node.
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("DUNLIN_"));
  const fixed = ["--nodes", `${nodes}`, "--partitions", "16", "--http-port", "0", "--exit-with-parent"];
  if (namespaces !== undefined) fixed.push(`--namespaces=${namespaces}`);
  // If the whole process group of the tests is killed, `dunlin dev` must survive to delete the data.
  const dev = spawn(binary, ["dev", ...fixed, ...args], {
    env: { ...Object.fromEntries(inherited), ...env },
    detached: true,
  });
  let log = "";
  dev.stderr.on("data", (text) => (log = (log + text).slice(-MAX_LOG_LENGTH)));
  const ended = once(dev, "close").catch((error) => (log = `${error}: set DUNLIN_BINARY, or add dunlin to PATH`));
  const stop = async (): Promise<void> => {
    dev.kill();
    await ended;
  };
  const timer = setTimeout(stop, START_TIMEOUT_MS);
  const firstLine = once(createInterface(dev.stdout), "line").then(([line]) => String(line));
  const [word, ...urls] = (await Promise.race([firstLine, ended.then(() => "")])).split(" ");
  clearTimeout(timer);
  if (word === "ready") return { urls, stop };
  await stop();
  throw new Error(`${binary} dev did not start:\n${log}`);
}
