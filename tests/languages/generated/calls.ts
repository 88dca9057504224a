// test_generators.py appends a call of `report` for each call of operations.py.

import createClient from "openapi-fetch";
import type { components, paths } from "./dunlin.js";

declare const process: { argv: string[] };

export const api = createClient<paths>({ baseUrl: process.argv[2] });

export const laterError: Partial<components["schemas"]["Problem"]> = { code: "a_later_code", a_later_field: 1 };

export function report({ error }: { error?: Record<string, unknown> }): void {
  console.log(error?.code ?? "ok");
}
