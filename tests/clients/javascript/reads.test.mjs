// Pages, old versions, reads without a quorum, and copies.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "../../../clients/javascript/revgate.mjs";
import { call, faults, KEYED, PATIENT, startMembers, startProxy } from "./support.mjs";

const refused = (code) => ({ name: "Refused", code });
const namesOf = ({ entries }) => entries.map(({ key }) => key);

test("reads and copies", async (suite) => {
  const [{ url }] = await startMembers(suite);
  const client = new Client(url, PATIENT);
  const fill = (keys, value = "v") => client.transaction(keys.map((put) => ({ put, value })));
  const valuesIn = async (prefix) => Object.fromEntries((await client.list(prefix)).entries.map(({ key, value }) => [key, value]));

  await suite.test("reads at a revision, until it is compacted", async () => {
    const revision = await client.put("old/k", "one");
    const later = (await client.transaction([{ delete: "old/k" }, { put: "old/l", value: "two" }])).revision;
    const entry = { key: "old/k", value: "one", revision, created: revision, version: 1 };
    assert.deepEqual(await client.get("old/k", { revision }), entry);
    assert.equal(await client.get("old/l", { revision }), undefined);
    assert.deepEqual(await client.list("old/", { revision }), { entries: [entry], revision });
    await call(url, "kv/compaction", { revision: later });
    await assert.rejects(client.get("old/k", { revision }), refused("compacted"));
    await assert.rejects(client.list("old/", { revision }), refused("compacted"));
  });

  await suite.test("lists several folders, patterns and single keys", async () => {
    await fill(["s/x/up", "s/x/port", "s&/y/up", "motd", "motd2"]);
    assert.deepEqual(namesOf(await client.list(["s/", "s&/"], { keys: "motd", match: "*/up" })), ["motd", "s&/y/up", "s/x/up"]);
    assert.deepEqual(namesOf(await client.list([], { keys: "motd" })), ["motd"]);
    assert.deepEqual(namesOf(await client.list([], { keys: "missing" })), []);
  });

  await suite.test("a limit holds across the server's pages, and `next` stays at the revision", async () => {
    const keys = Array.from({ length: 12_000 }, (_, number) => `many/${String(number).padStart(5, "0")}`);
    for (const start of [0, 6000]) await fill(keys.slice(start, start + 6000));
    const first = await client.list("many/", { limit: 10_001 });
    const { revision } = await client.transaction([{ delete: keys.at(-1) }]);
    const rest = await client.list("many/", { limit: 10_001, next: first.next });
    assert.deepEqual([namesOf(first), namesOf(rest)], [keys.slice(0, 10_001), keys.slice(10_001)]);
    assert.deepEqual([rest.revision, rest.next], [first.revision, undefined]);
    // The server ends a page after it has examined 10,000 keys, even without a match.
    assert.deepEqual(namesOf(await client.list("many/", { match: "1199*", limit: 2 })), ["many/11990", "many/11991"]);
    await assert.rejects(client.list("other/", { next: first.next }), refused("bad_request"));
    await call(url, "kv/compaction", { revision });
    await assert.rejects(client.list("many/", { next: first.next }), refused("compacted"));
  });

  await suite.test("the history has versions and deletions, newest first, across pages", async () => {
    const created = await client.put("h", new Uint8Array([255]));
    await client.delete("h");
    const versions = (await client.history("h")).map(({ time, ...version }) => Date.parse(time) && version);
    assert.deepEqual(versions, [
      { type: "delete", key: "h", revision: created + 1, more: false },
      { type: "put", key: "h", value: new Uint8Array([255]), revision: created, created, version: 1, more: false },
    ]);
    for (const digit of "12345") await client.put("h", digit.repeat(600_000));
    const digitsOf = (history) => history.map(({ value }) => value?.[0]);
    assert.deepEqual(digitsOf(await client.history("h")), ["5", "4", "3", "2", "1", undefined, 255]);
    assert.deepEqual(digitsOf(await client.history("h", { limit: 3 })), ["5", "4", "3"]);
    assert.deepEqual(await client.history("never"), []);
  });

  await suite.test("copies with each option", async () => {
    const { revision } = await fill(["c/a", "c/b"]);
    assert.deepEqual(await client.copy("c/", "d/"), { revision: revision + 1, created: 2, updated: 0, deleted: 0 });
    await assert.rejects(client.copy("c/", "d/"), refused("exists"));
    await assert.rejects(client.copy("none/", "e/"), refused("not_found"));
    await fill(["d/a", "d/b", "d/extra"], "other");
    const conditions = [{ key: "d/", unchanged_since: revision + 1 }];
    await assert.rejects(client.copy("c/", "d/", { replace: true, conditions }), refused("changed"));
    const counts = await client.copy("c/", "d/", { replace: true, except: ["b"] });
    assert.deepEqual(counts, { revision: revision + 3, created: 0, updated: 1, deleted: 1 });
    assert.deepEqual(await valuesIn("d/"), { "d/a": "v", "d/b": "other" });
    await client.put("c/a", "leased", { ttl: 600 });
    await assert.rejects(client.copy("c/a", "leased"), refused("has_lease"));
    await client.copy("c/a", "leased", { leases: "keep" });
    assert.equal((await client.get("leased")).lease, (await client.get("c/a")).lease);
    await client.copy("c/", "c/", { replace: true, revision });
    assert.deepEqual(await valuesIn("c/"), { "c/a": "v", "c/b": "v" });
  });

  await suite.test("moves once, also after a lost response", async (context) => {
    const proxy = await startProxy(context, url);
    const { revision } = await fill(["m/a", "m/b", "n/c"]);
    await assert.rejects(client.move("m/", "n/"), refused("exists"));
    await assert.rejects(client.move("m/", "o/", { conditions: [{ key: "m/a", exists: false }] }), refused("changed"));
    proxy.inject(KEYED, faults.loseResponse);
    for (const mover of [new Client(proxy.url, PATIENT), client]) {
      const counts = await mover.move("m/", "n/", { replace: true, idempotencyKey: "move" });
      assert.deepEqual(counts, { revision: revision + 1, created: 2, updated: 0, deleted: 1 });
    }
    assert.deepEqual(await valuesIn(["m/", "n/"]), { "n/a": "v", "n/b": "v" });
  });
});

test("only stale reads and watches work without a quorum", async (context) => {
  const members = await startMembers(context, 2);
  const client = new Client(members[0].url, PATIENT);
  const revision = await client.put("k", "v");
  await client.get("k");
  await members[1].kill();
  assert.equal((await client.get("k", { stale: true })).value, "v");
  assert.deepEqual(namesOf(await client.list("", { stale: true })), ["k"]);
  const changes = client.watch("k", { since: revision - 1, stale: true });
  assert.equal((await changes.next()).value.value, "v");
  await changes.return();
  const hasty = new Client(members[0].url, { timeout: 1 });
  const reads = [hasty.get("k"), hasty.list("", { stale: false }), hasty.history("k"), hasty.watch("k").next()];
  await Promise.all(reads.map((read) => assert.rejects(read, { name: "Refused" })));
});
