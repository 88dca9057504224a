// Compiles only if a client can use the body, result and error of every operation without a cast.

import type { FetchResponse, RequestBodyOption } from "openapi-fetch";
import type { operations } from "./dunlin.js";

type Named<T> = { [Name in keyof T as string extends Name ? never : Name]: T[Name] };

/** A map stays whole. Any other object loses the index signature that admits the fields of later releases. */
type Declared<T> = [keyof Named<T>] extends [never] ? T : Named<T>;

type UntypedMembers<T, Path extends string> = {
  [Name in keyof T & string]: Untyped<T[Name], `${Path}.${Name}`>;
}[keyof T & string];

/** The paths of the parts of `T` that are `unknown`, or are objects without declared members. */
type Untyped<T, Path extends string> = unknown extends T
  ? Path
  : T extends (infer Element)[]
    ? Untyped<Element, Path>
    : T extends Record<string, never>
      ? Path
      : T extends object
        ? UntypedMembers<Declared<T>, Path>
        : never;

type Result<Id extends keyof operations> = FetchResponse<operations[Id], {}, `${string}/${string}`>;

type AllUntyped = {
  [Id in keyof operations]:
    | Untyped<RequestBodyOption<operations[Id]>["body"], `${Id}.body`>
    | Untyped<Result<Id>["data"], `${Id}.data`>
    | Untyped<Result<Id>["error"], `${Id}.error`>;
}[keyof operations];

/** The parts that can be any JSON or any bytes. */
type FreeForm =
  | `get_layout.data.layout.${string}`
  | `${string}.data.staged.changes.${string}`
  | `patch_value.body${"" | `.${string}`}`
  | `${"run_batch.body.ops" | `run_txn.body.${"if" | "then" | "else"}`}.value`
  | `${"export_credentials.data" | "import_credentials.body" | "complete_restore.body"}.${string}.${string}`
  | `compat_${"lock" | "unlock"}.${"body" | "error"}.${string}`
  | `${"query_keys.body" | "run_txn.body.if"}.where.${"eq" | "ne" | "contains"}`
  | "get_effective_settings.data.settings.value"
  | `get_openapi.data.${string}`
  | `${string}.${"error" | "problem"}.allowed`;

type Empty<T extends never> = T;
export type Check = Empty<Exclude<AllUntyped, FreeForm>>;
