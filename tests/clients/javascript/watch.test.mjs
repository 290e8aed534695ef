// Watches: each change once and in order, or an error.
import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { Client } from "../../../clients/javascript/revgate.mjs";
import { call, faults, freeUrl, PATIENT, startMembers, startProxy, until } from "./support.mjs";

const WATCH = /watch=true/;
const COMPACTED = { name: "Refused", code: "compacted" };

async function take(changes, count) {
  const taken = [];
  while (taken.length < count) taken.push((await changes.next()).value);
  return taken;
}

/** A fault that passes the lines of a watch until `isLast` accepts one, and then ends the response. */
const endAfter = (isLast) =>
  async function pass({ forward, response }) {
    for await (const line of createInterface({ input: (await forward()).on("error", () => {}) }).on("error", () => {})) {
      response.write(`${line}\n`);
      if (await isLast(JSON.parse(line))) break;
    }
    response.end();
  };

test("watches", async (suite) => {
  const [{ url }] = await startMembers(suite);
  const direct = new Client(url, PATIENT);
  const compact = async () => {
    await direct.put("other", "");
    await call(url, "kv/compaction", { revision: await direct.put("other", "") });
  };
  const scenario = (name, body) =>
    suite.test(name, async (context) => {
      await direct.transaction([{ delete: "a/" }]);
      const [since, proxy] = [await direct.put("other", ""), await startProxy(context, url)];
      const client = new Client(proxy.url, PATIENT);
      const watch = (options) => client.watch("a/", { since, signal: context.signal, ...options });
      await body({ watch, since, proxy, context });
    });

  await scenario("yields each change with its fields", async ({ watch, since }) => {
    const [first, second] = [since + 1, since + 2];
    await direct.put("a/k", "ü".repeat(100_000), { ttl: 600 });
    const entry = await direct.get("a/k");
    await direct.transaction([{ delete: "a/k" }, { put: "a/skipped", value: "" }, { put: "a/l", value: new Uint8Array([255]) }]);
    const changes = await take(watch({ prev: true, match: ["k", "l"] }), 3);
    assert.deepEqual(changes.map(({ time, ...change }) => Date.parse(time) && change), [
      { type: "put", ...entry, revision: first, more: false },
      { type: "delete", key: "a/k", revision: second, prev: entry, more: true },
      { type: "put", key: "a/l", value: new Uint8Array([255]), revision: second, created: second, version: 1, more: false },
    ]);
    assert.equal((await take(watch(), 2))[1].prev, undefined);
  });

  await scenario("without `since`, keeps its start although its first connection breaks", async ({ watch, proxy }) => {
    await direct.put("a/k", "before");
    proxy.inject(WATCH, ({ response }) => direct.put("a/k", "after").then(() => response.destroy()));
    assert.equal((await watch({ since: undefined }).next()).value.value, "after");
  });

  await scenario("resumes within a revision, and after any temporary fault", async ({ watch, proxy }) => {
    await direct.put("a/0", "");
    await direct.transaction([..."123"].map((digit) => ({ put: `a/${digit}`, value: "" })));
    await direct.put("a/4", "");
    for (const key of ["a/2", "a/3"]) proxy.inject(WATCH, endAfter((line) => line.key === key));
    for (const fault of [faults.unavailable, faults.respond(200, "{}\n"), faults.respond(410, "a proxy")]) proxy.inject(WATCH, fault);
    assert.deepEqual((await take(watch(), 5)).map(({ key }) => key), ["a/0", "a/1", "a/2", "a/3", "a/4"]);
  });

  await scenario("resumes at its bookmark after a compaction", async ({ watch, since, proxy }) => {
    const isAfterCompaction = async ({ revision }) => {
      if (revision === since) await compact();
      return revision === since + 2;
    };
    proxy.inject(WATCH, endAfter(isAfterCompaction));
    proxy.inject(WATCH, ({ pass }) => direct.put("a/k", "v").then(pass));
    assert.equal((await watch().next()).value.revision, since + 3);
  });

  await scenario("yields what it has, and then reports compacted changes", async ({ watch, proxy }) => {
    await direct.put("a/k", "kept");
    proxy.inject(WATCH, endAfter(() => true));
    proxy.inject(WATCH, ({ pass }) => direct.put("a/k", "lost").then(compact).then(pass));
    const changes = watch();
    assert.equal((await changes.next()).value.value, "kept");
    await assert.rejects(changes.next(), COMPACTED);
    await assert.rejects(watch().next(), COMPACTED);
  });

  await scenario("reports a reset in an open stream", async ({ watch, proxy }) => {
    proxy.inject(WATCH, faults.respond(200, '{"type":"reset","revision":1000000}\n'));
    await assert.rejects(watch().next(), COMPACTED);
  });

  await scenario("reports another store, whether it is behind or ahead", async ({ since, context }) => {
    const [other] = await startMembers(context);
    const otherClient = new Client(other.url, PATIENT);
    await direct.put("a/k", "v");
    for (const [stale, revision] of [[false, 0], [true, 0], [false, since + 5]]) {
      while ((await otherClient.put("a/k", "foreign")) < revision);
      const proxy = await startProxy(context, url);
      proxy.inject(WATCH, endAfter(() => true));
      const changes = new Client([proxy.url, other.url], PATIENT).watch("a/", { since, stale });
      assert.equal((await changes.next()).value.value, "v");
      await assert.rejects(changes.next(), COMPACTED);
    }
  });

  await scenario("a stale watch does not take a member that is behind for another store", async ({ watch, proxy }) => {
    await direct.put("a/k", "v");
    proxy.inject(/watch=true.*stale/, faults.problem(410, "other_history"), Infinity);
    assert.equal((await watch({ stale: true }).next()).value.value, "v");
  });

  await scenario("stops reading for a slow program, and goes on without a gap", async ({ watch, proxy }) => {
    let isClosed = false;
    proxy.inject(WATCH, ({ pass, response }) => response.on("close", () => (isClosed = true)) && pass());
    await direct.put("a/k", "");
    const changes = watch();
    await changes.next();
    for (let count = 0; count < 12; count++) await direct.put("a/k", "x".repeat(1 << 20));
    await until(() => isClosed);
    assert.equal(proxy.count(WATCH), 1);
    assert.deepEqual((await take(changes, 12)).map(({ version }) => version), [2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13]);
  });

  await scenario("loses no change to a race, and gives none twice", async ({ watch }) => {
    const [changes, witness] = [watch(), watch()];
    for (const _ of [1, 2]) assert.equal(await Promise.race([changes.next(), "timeout"]), "timeout");
    for (const value of "1234") await direct.put("a/k", value);
    await take(witness, 4);
    await Promise.race([changes.next(), new Promise(() => {})]);
    const [second, third] = [changes.next(), changes.next()];
    assert.deepEqual([(await second).value.value, (await third).value.value], ["2", "3"]);
    assert.equal(await changes.next().then(({ value }) => value.value), "4");
    const together = Promise.all([changes.next(), changes.next()]);
    for (const value of "56") await direct.put("a/k", value);
    assert.deepEqual((await together).map(({ value }) => value.value), ["5", "6"]);
  });

  await scenario("ends at once with its signal or with `return`", async ({ watch, proxy }) => {
    const stop = new AbortController();
    const [aborted, returned] = [watch({ signal: stop.signal }), watch({ signal: stop.signal })];
    const pending = [aborted.next(), returned.next()];
    await until(() => proxy.count(WATCH) === 2);
    await returned.return();
    assert.equal((await pending[1]).done, true);
    stop.abort();
    assert.equal((await pending[0]).done, true);
    assert.equal((await watch({ signal: stop.signal }).next()).done, true);
    assert.deepEqual(getEventListeners(stop.signal, "abort"), []);
  });

  await scenario("fails like a read if it cannot begin", async () => {
    await assert.rejects(new Client(freeUrl(), { timeout: 0.2 }).watch("a/").next(), { name: "Refused", code: "unreachable" });
  });
});

test("a watch survives the kill of its member", async (context) => {
  const members = await startMembers(context, 3);
  const client = new Client(members.map(({ url }) => url), PATIENT);
  const changes = client.watch("n", { since: await client.put("n", "0"), signal: context.signal });
  const taken = take(changes, 40);
  for (let sum = 1; sum <= 40; sum++) {
    await client.add("n");
    if (sum === 20) await members[0].kill();
  }
  assert.deepEqual((await taken).map(({ value }) => Number(value)), Array.from({ length: 40 }, (_, index) => index + 1));
});
