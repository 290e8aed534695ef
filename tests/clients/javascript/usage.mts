// A strict TypeScript program that uses the installed package. It is checked, not run.
import { type Change, Client, type Copied, type Entry, type Held, type Lock, mirror, OutcomeUnknown, Refused, type State } from "revgate";

const client = new Client(["http://localhost:2379"], { user: "alice", password: "secret", timeout: 5 });
const entry: Entry | undefined = await client.get("a");
const revision: number = await client.put("a", new Uint8Array(1), { ifRevision: entry?.revision ?? 0, ttl: 5 });
const existed: boolean = await client.delete("a", { ifRevision: revision });
const updated: Entry = await client.update("a", (old = "") => `${old}!`);
const token: string = await client.token();
new Client("http://localhost:2379", { token });
const entries: Entry[] = (await client.list("")).entries;
const sum: number | bigint = await client.add("n", 1);
const { results } = await client.transaction([{ get: "a" }, { add: "n", value: 1 }], [{ key: "a", exists: true }]);
await client.transaction([{ delete: "a" }], [], { idempotencyKey: "order-1" });
const held: Held = await client.hold("a", "value");
const lock: Lock = await client.lock("a", { wait: 0, signal: held.signal });
const states: AsyncIterable<State>[] = [client.mirror("a/", { signal: lock.signal }), mirror("/", "a/")];
const page = await client.list(["a/", "b/"], { match: "*", limit: 10, stale: true });
await client.list("a/", { next: page.next, revision: (await client.get("a", { revision }))?.revision });
const versions: Change[] = await client.history("a", { limit: 1 });
const copied: Copied[] = [await client.copy("a/", "b/", { replace: true, except: ["c"] }), await client.move("a", "b")];
for await (const change of client.watch("a/", { since: page.revision, prev: true })) {
  if (change.type === "put") console.log(change.value.length, change.prev?.value, change.more, versions, copied);
  // @ts-expect-error A deletion has no value.
  else console.log(change.value.length);
}
new Client("https://localhost:2379", { tls: { ca: new Uint8Array(1), cert: "", key: "" } });
console.log(existed, updated, entries, sum, results[0]?.value, results[0]?.omitted, states);

try {
  await lock.put("a", "value");
} catch (error) {
  if (error instanceof Refused || error instanceof OutcomeUnknown) console.log(error.code.length, error.status + 1);
  if (error instanceof OutcomeUnknown) await lock.put("a", "value", { idempotencyKey: error.idempotencyKey });
}

// @ts-expect-error A value is text or bytes.
await client.put("a", 1);
// @ts-expect-error The option is misspelled.
await client.put("a", "value", { ifrevision: 1 });
// @ts-expect-error A revision is no text.
(await client.put("a", "value")).length;
// @ts-expect-error A key may be missing.
(await client.get("a")).value;
// @ts-expect-error A step needs a value.
await lock.transaction([{ put: "a" }]);
