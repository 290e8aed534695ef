// Uses the types from `openapi-typescript api.json --output made.d.mts`: node use.mjs URL.
import createClient from "openapi-fetch";
import type { paths } from "./made.mjs";

declare const process: { argv: string[] };
const client = createClient<paths>({ baseUrl: process.argv[2] });
// Without this option, the library would encode a value as JSON.
const raw = { bodySerializer: (body?: string) => body };

function expect<T>(found: T, wanted: NoInfer<T>) {
  if (found !== wanted) throw new Error(`expected ${wanted}, found ${found}`);
}

const key = "app/a.json";
const params = { path: { key } };
for (const body of ["007", '"quoted"\r\n', "grün"]) {
  await client.PUT("/kv/{key}", { params, body, ...raw });
  expect((await client.GET("/kv/{key}", { params, parseAs: "text" })).data, body);
}

const page = await client.GET("/kv/{folder}/", { params: { path: { folder: "app" }, query: { stale: false } } });
expect(page.data?.keys[0].value, "grün");

const body = { if: [{ key, revision: page.data?.revision }], do: [{ put: key, value: "1.0" }, { get: key }] };
expect((await client.POST("/kv", { body })).data?.results[1]?.value, "1.0");
expect((await client.POST("/kv", { body })).error?.code, "changed");

const success = [{ request_put: { key: "YQ==", value: "Yg==" } }, { request_range: { key: "YQ==" } }];
const { data } = await client.POST("/v3/kv/txn", { body: { success } });
expect(data?.responses?.[1].response_range?.kvs?.[0].value, "Yg==");

const lock = { params: { path: { name: "job" } } };
expect((await client.PUT("/lock/{name}", { ...lock, body: "me", ...raw })).data?.key, "job/0");
expect((await client.PUT("/lock/{name}", { ...lock, body: "you", ...raw })).error, "me");
expect((await client.DELETE("/lock/{name}", lock)).data?.released, true);
