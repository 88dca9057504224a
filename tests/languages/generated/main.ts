import createClient from "openapi-fetch";
import type { paths } from "./dunlin.js";

declare const process: { argv: string[] };

function check(holds: boolean | undefined, step: string): void {
  if (!holds) throw new Error(`${step} has failed`);
}

const api = createClient<paths>({ baseUrl: process.argv[2] });
const binary = new Uint8Array([0, 255, 254, 34]);
const path = { key: "a/b c" };
const create = () =>
  api.PUT("/kv/{key}", {
    params: { path, header: { "If-None-Match": "*" } },
    headers: { "Content-Type": "application/octet-stream" },
    // The generator gives a binary body the type `string`.
    body: "",
    bodySerializer: () => binary,
  });
check((await create()).response.status === 201, "the put");
const { data } = await api.GET("/kv/{key}", { params: { path }, parseAs: "arrayBuffer" });
check(data && new Uint8Array(data).join() === binary.join(), "the get");
check((await create()).error?.code === "precondition_failed", "the condition");
check((await api.DELETE("/kv/{key}", { params: { path } })).response.ok, "the delete");

const put = { op: "put", key: "strong/a", value: { n: 1 } } as const;
const txn = await api.POST("/txn", { body: { if: [{ key: put.key, exists: false }], then: [put] } });
check(txn.data?.succeeded, "the transaction");
const patched = await api.PATCH("/kv/{key}", {
  params: { path: { key: put.key } },
  headers: { "Content-Type": "application/json-patch+json" },
  body: [{ op: "add", path: "/n", value: 2 }],
});
check(patched.response.ok, "the patch");
const batch = await api.POST("/batch", { body: { ops: [{ op: "get", key: put.key }] } });
check(batch.data?.results[0].value === '{"n":2}', "the batch");
const lock = { key: "strong/lock", holder: "a" };
check((await api.POST("/locks/acquire", { body: { ...lock, ttl: "1m" } })).data?.ttl_ms === 60_000, "the lock");
check((await api.POST("/locks/release", { body: lock })).data?.released, "the release");
