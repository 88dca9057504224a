// The administration of namespaces.

import { checkFields, checkPrefix } from "./checks.js";
import { stringify } from "./json.js";
import type { Abortable } from "./options.js";
import { readJson, type Request, type Transport } from "./transport.js";

/** A change of the schema responds only when all nodes have adopted it, which can take this many timeouts. */
const CHANGE_ROUNDS = 30;

/** The fields are those of the HTTP API. */
export interface NamespaceSettings {
  conflicts?: "auto" | "siblings" | "newest";
  blind_writes?: "overwrite" | "sibling" | "reject";
  consistency?: "eventual" | "strong";
  type?: "counter";
  partition_segments?: number;
  ttl_ms?: number | "none";
  r?: string;
  w?: string;
  sloppy?: boolean;
  compression?: "none" | "lz4" | "zstd";
  indexes?: string[];
  max_bytes?: number;
  history_ms?: number;
}

/** `null` removes a setting. */
export type NamespaceChanges = { [Name in keyof NamespaceSettings]?: NamespaceSettings[Name] | null };

export interface NamespaceOptions extends Abortable {
  /** Confirms a change that otherwise fails with `confirmation_required`, such as the end of a history. */
  force?: boolean;
}

export async function namespaces(transport: Transport, signal?: AbortSignal): Promise<Map<string, NamespaceSettings>> {
  const read = readJson<{ namespaces: (NamespaceSettings & { prefix: string })[] }>;
  const list = await transport.send({
    method: "GET",
    path: "/admin/namespaces",
    effect: "none",
    timeout: null,
    signal,
    read,
  });
  return new Map(list.namespaces.map(({ prefix, ...settings }) => [decodeURIComponent(prefix), settings]));
}

export function setNamespace(prefix: string, changes: NamespaceChanges, options: NamespaceOptions): Request<void> {
  const headers = { "content-type": "application/json" };
  return { ...deleteNamespace(prefix, options), method: "PATCH", headers, body: stringify(changes) };
}

export function deleteNamespace(prefix: string, options: NamespaceOptions): Request<void> {
  checkFields(options, ["signal", "force"]);
  checkPrefix(prefix);
  if (prefix === "") throw new TypeError("an empty prefix would apply to all keys");
  const path = `/admin/namespaces/${encodeURIComponent(prefix)}`;
  const { signal, force } = options;
  const query = { force: force === true ? "true" : undefined };
  const rounds = CHANGE_ROUNDS;
  return { method: "DELETE", path, query, effect: "idempotent", timeout: null, rounds, signal, read() {} };
}
