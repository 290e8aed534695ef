// The short calls: results, names, and what is repeated after a fault.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, mirror, OutcomeUnknown, Refused, RevgateError } from "../../../clients/javascript/revgate.mjs";
import { call, faults, freeUrl, KEYED, PATIENT, startMembers, startProxy, until } from "./support.mjs";

const refused = (code) => ({ name: "Refused", code });
const UNKNOWN = { name: "OutcomeUnknown" };
const increment = (old = "0") => String(Number(old) + 1);

test("one member", async (suite) => {
  const [{ url }] = await startMembers(suite);
  const direct = new Client(url, PATIENT);
  const scenario = (name, body) =>
    suite.test(name, async (context) => {
      await direct.transaction([{ delete: "a/" }]);
      const proxy = await startProxy(context, url);
      await body(new Client(proxy.url, PATIENT), proxy, context);
    });

  await scenario("queues concurrent calls, and lets renewals pass", async (client, proxy) => {
    const [lock, held] = [await client.lock("a/lock", { ttl: 3 }), []];
    proxy.inject(KEYED, ({ pass }) => held.push(pass), 16);
    const sums = Promise.all(Array.from({ length: 500 }, () => client.add("a/n")));
    await until(() => held.length === 16);
    const renewals = proxy.count(/renew/);
    await until(() => proxy.count(/renew/) > renewals);
    assert.equal(proxy.count(KEYED), 16);
    for (const pass of held) pass();
    assert.equal(Math.max(...(await sums)), 500);
    await lock.release();
  });

  await scenario("does not use fetch, which a framework may answer from its cache", async (client, _, context) => {
    const { mock } = context.mock.method(globalThis, "fetch");
    await client.add("a/n");
    for await (const _state of client.mirror("a/")) break;
    assert.equal(mock.callCount(), 0);
  });

  await scenario("puts, gets and deletes with conditions", async (client) => {
    assert.equal(await client.get("a/k"), undefined);
    const revision = await client.put("a/k", "one", { ifRevision: 0 });
    assert.deepEqual(await client.get("a/k"), { key: "a/k", value: "one", revision, created: revision, version: 1 });
    const conflict = { ...refused("changed"), status: 412, failed: [await client.get("a/k")] };
    await assert.rejects(client.put("a/k", "two", { ifRevision: 0 }), conflict);
    await assert.rejects(client.delete("a/k", { ifRevision: revision + 1 }), refused("changed"));
    assert.equal(await client.delete("a/k", { ifRevision: revision }), true);
    assert.equal(await client.delete("a/k"), false);
    assert.ok(Refused.prototype instanceof RevgateError && OutcomeUnknown.prototype instanceof RevgateError);
  });

  await scenario("keeps unusual names and values", async (client) => {
    const names = ["a/../b", "a//b", "a/%2F", "a/?x&y=1", "a/#", "a/+ b", "a/ü€😀", "a/\0"];
    for (const name of names) await client.put(name, name);
    for (const name of names) assert.equal((await client.get(name)).value, name);
    assert.deepEqual((await client.list("a/")).entries.map(({ key }) => key).sort(), names.sort());
    for (const value of ["", "\uFEFF{}", '"value64":"AA=="', new Uint8Array([0, 255])]) {
      await client.put("a/k", value);
      assert.deepEqual((await client.get("a/k")).value, value);
      await client.transaction([{ put: "a/t", value }], [{ key: "a/k", value }]);
      assert.deepEqual((await client.transaction([{ get: "a/t" }])).results[0].value, value);
    }
  });

  await scenario("refuses mistakes before it sends anything", async (client, proxy) => {
    const mistakes = [
      () => client.put(undefined, "v"),
      () => client.put("a/\uD800", "v"),
      () => client.put("a/k", { json: true }),
      () => client.put("a/k", "v", { ifrevision: 3 }),
      () => client.put("a/k", "v", { ifRevision: Number.NaN }),
      () => client.put("a/k", undefined),
      () => client.put("a/k", "v", 0),
      () => client.delete("a/k", 1),
      ...["", " ", "k".repeat(256), "a\nb", "ü", 7, null].map((idempotencyKey) => () => client.add("a/k", 1, { idempotencyKey })),
      () => client.transaction([{ delete: "a/k" }], [], { idempotencykey: "k" }),
      () => client.update("a/k", increment, { idempotencyKey: "k" }),
      () => client.delete("a/"),
      () => client.delete(""),
      () => client.transaction([{ add: "a/k", value: 2 ** 60 }]),
      () => client.add("a/k", 0.5),
      () => client.add("a/k", 2 ** 53),
      ...[0, -1, 1.5, "1", Number.NaN].flatMap((number) => [
        () => client.get("a/k", { revision: number }),
        () => client.list("a/", { revision: number }),
        () => client.list("a/", { limit: number }),
        () => client.history("a/k", { limit: number }),
        () => client.copy("a/k", "a/l", { revision: number }),
      ]),
      () => client.get("a/k", { stale: "false" }),
      () => client.list("a/", { next: 1 }),
      () => client.list("a/", { keys: [1] }),
      () => client.copy("a/k"),
      () => client.copy(undefined, "a/k"),
      () => client.move("a/k", "a/l", { revision: 1 }),
      async () => client.watch("a/", { since: -1 }),
      async () => client.watch("a/", { prev: 1 }),
      async () => client.watch(undefined),
      () => client.hold("a/k", "v", { ttl: 0 }),
      () => client.lock("a/k", { wait: -1 }),
      async () => new Client([]),
      async () => new Client(url, { timeout: 0 }),
      async () => new Client(url, { user: "alice" }),
      async () => new Client(url, { username: "alice" }),
      async () => new Client(url, { token: "a", tokenFile: "b" }),
    ];
    for (const mistake of mistakes) await assert.rejects(mistake, TypeError, String(mistake));
    assert.equal(proxy.count(/./), 0);
  });

  await scenario("updates without losing a concurrent change, and keeps the lease", async (client) => {
    await client.put("a/n", "0", { ttl: 600 });
    const { lease } = await client.get("a/n");
    await Promise.all(Array.from({ length: 10 }, () => client.update("a/n", increment)));
    const entry = await client.update("a/n", async (old) => increment(old));
    assert.deepEqual([entry.value, entry.lease], ["11", lease]);
    assert.deepEqual(await client.get("a/n"), entry);
    const renewed = await client.update("a/n", increment, { ttl: 300.5 });
    assert.notEqual(renewed.lease, lease);
    assert.deepEqual(await client.get("a/n"), renewed);
    await assert.rejects(client.update("a/n", () => undefined), TypeError);
    assert.deepEqual(await client.update("a/new", increment), await client.get("a/new"));
  });

  await scenario("ends an update that conflicts until the timeout", async () => {
    const conflict = async () => String(await direct.put("a/n", "other"));
    await assert.rejects(new Client(url, { timeout: 1 }).update("a/n", conflict), Refused);
    assert.equal((await direct.get("a/n")).value, "other");
  });

  await scenario("concurrent updates of one key take turns, so none conflicts", async (client, proxy) => {
    await Promise.all(Array.from({ length: 100 }, () => client.update("a/n", increment)));
    assert.deepEqual([(await direct.get("a/n")).value, proxy.count(/^GET/), proxy.count(KEYED)], ["100", 100, 100]);
  });

  await scenario("1,000 updates of two clients all succeed", async () => {
    const clients = [direct, new Client(url, PATIENT)];
    await Promise.all(clients.flatMap((client) => Array.from({ length: 500 }, () => client.update("a/n", increment))));
    assert.equal((await direct.get("a/n")).value, "1000");
  });

  await scenario("the wait of an update does not count while others succeed", async (client, _, context) => {
    let skippedMs = 0;
    const real = performance.now.bind(performance);
    context.mock.method(performance, "now", () => real() + skippedMs);
    const slowly = (old) => {
      skippedMs += 20_000;
      return increment(old);
    };
    const conflictOnce = async (old) => {
      if (old === "10") await direct.add("a/n");
      return increment(old);
    };
    await Promise.all([...Array(10).fill(slowly), conflictOnce].map((change) => client.update("a/n", change)));
    assert.equal((await direct.get("a/n")).value, "12");
  });

  await scenario("an update that throws, hangs or conflicts does not stop the others", async () => {
    const client = new Client(url, { timeout: 3 });
    const thrown = assert.rejects(client.update("a/n", () => assert.fail("own error")), /own error/);
    client.update("a/n", () => new Promise(() => {}));
    assert.equal((await client.update("a/n", increment)).value, "1");
    await thrown;
    const order = [];
    const conflictOnce = async (old) => {
      if (order.push("first") === 1) await direct.put("a/n", "5");
      return increment(old);
    };
    await Promise.all([client.update("a/n", conflictOnce), client.update("a/n", (old) => order.push("second") && increment(old))]);
    assert.deepEqual([order, (await direct.get("a/n")).value], [["first", "second", "first"], "7"]);
  });

  await scenario("a waiting update starts from the entry of a conflict, and a repeated one reads again", async (client, proxy) => {
    const seen = [];
    const change = async (old) => {
      if (seen.push(old) === 1) await direct.put("a/n", "5");
      return increment(old);
    };
    await Promise.all([client.update("a/n", change), client.update("a/n", change)]);
    assert.deepEqual([seen, proxy.count(/^GET/)], [[undefined, "5", "6"], 2]);
  });

  await scenario("waiting updates fail together in an outage", async (_, proxy) => {
    proxy.inject(/./, faults.hang, Infinity);
    const client = new Client(proxy.url, { timeout: 0.5 });
    const updates = Array.from({ length: 100 }, () => client.update("a/n", increment));
    await Promise.all(updates.map((update) => assert.rejects(update, refused("unreachable"))));
    assert.ok(proxy.count(/./) < 10, `${proxy.count(/./)} requests`);
  });

  await scenario("adds without rounding", async (client) => {
    assert.equal(await client.add("a/n", -2, { ttl: 600 }), -2);
    assert.ok((await client.get("a/n")).lease);
    assert.equal(await client.add("a/n", 2n ** 53n + 3n), 2n ** 53n + 1n);
    await client.put("a/n", "text");
    await assert.rejects(client.add("a/n", 1), refused("not_a_number"));
  });

  await scenario("lists all pages at one revision, and begins again after a compaction", async (client, proxy) => {
    for (const name of ["a/1", "a/2", "a/3"]) await direct.put(name, "x".repeat(1 << 20));
    const summary = ({ entries, revision }) => [entries.map(({ key }) => key), revision];
    let revision;
    proxy.inject(/continue/, async ({ pass }) => {
      revision = await direct.put("a/4", "");
      await pass();
    });
    assert.deepEqual(summary(await client.list("a/")), [["a/1", "a/2", "a/3"], revision - 1]);
    proxy.inject(/continue/, async ({ pass }) => {
      ({ revision } = await direct.transaction([{ delete: "a/1" }]));
      await call(url, "kv/compaction", { revision });
      await pass();
    });
    assert.deepEqual(summary(await client.list("a/")), [["a/2", "a/3", "a/4"], revision]);
  });

  await scenario("names the failed conditions of a transaction", async (client) => {
    const failing = client.transaction([{ put: "a/k", value: "v" }], [{ key: "a/other", exists: true }]);
    await assert.rejects(failing, { ...refused("changed"), failed: [{ key: "a/other", revision: 0 }] });
    assert.equal(await client.get("a/k"), undefined);
  });

  await scenario("mirrors with revisions until its signal aborts", async (client) => {
    const stop = new AbortController();
    const first = await direct.put("a/k", "one");
    const states = client.mirror("a/", { signal: stop.signal });
    assert.deepEqual((await states.next()).value.revisions, new Map([["a/k", first]]));
    const { revision } = await direct.transaction([{ delete: "a/k" }, { put: "a/b", value: new Uint8Array([255]) }]);
    const [keys, revisions] = [new Map([["a/b", new Uint8Array([255])]]), new Map([["a/b", revision]])];
    assert.deepEqual((await states.next()).value, { keys, revisions, revision, stale: null });
    const pending = states.next();
    stop.abort();
    assert.equal((await pending).done, true);
  });

  await scenario("mirrors several folders and patterns", async (client) => {
    for (const key of ["m/x/up", "m/x/port", "m&/y/up", "motd"]) await direct.put(key, "1");
    const states = client.mirror(["m/", "m&/"], { keys: ["motd"], match: "*/up" });
    const names = async () => [...(await states.next()).value.keys.keys()].sort();
    assert.deepEqual(await names(), ["m&/y/up", "m/x/up", "motd"]);
    await direct.transaction([{ delete: "m/x/up" }, { put: "m&/z/up", value: "2" }, { put: "m/z", value: "2" }]);
    assert.deepEqual(await names(), ["m&/y/up", "m&/z/up", "motd"]);
    await states.return();
    await assert.rejects(client.mirror([]).next(), Refused);
  });

  await scenario("repeats a read after any fault", async (client, proxy) => {
    await direct.put("a/k", "v");
    const all = [faults.loseResponse, faults.respond(502), faults.respond(200, "<html>"), faults.unavailable];
    for (const fault of all) proxy.inject(/a%2Fk/, fault);
    assert.equal((await client.get("a/k")).value, "v");
    proxy.inject(/POST/, faults.loseResponse);
    assert.equal((await client.transaction([{ get: "a/k" }])).results[0].value, "v");
  });

  await scenario("does not take the 404 of a proxy for a missing key", async (client, proxy) => {
    proxy.inject(/GET/, faults.respond(404, "no such route"));
    await assert.rejects(client.get("a/k"), { ...refused("unexpected"), status: 404 });
  });

  await scenario("writes after a kept-alive connection was closed", async (client, proxy) => {
    for (let sum = 1; sum <= 10; sum++) {
      assert.equal(await client.add("a/n", 1), sum);
      proxy.cut();
    }
  });

  await scenario("leaves a dead and a frozen member", async (_, proxy) => {
    proxy.inject(/./, faults.hang, Infinity);
    const client = new Client(`${freeUrl()}, ${proxy.url}/,${url}`, { timeout: 6 });
    assert.equal(await client.add("a/n", 1), 1);
    assert.equal(proxy.count(/./), 1);
  });

  await scenario("tells an unreachable store from a write that hangs", async (_, proxy) => {
    const dead = new Client(freeUrl(), { timeout: 0.2 });
    for (const method of ["get", "delete", "list", "add", "lock"]) {
      await assert.rejects(dead[method]("k"), { ...refused("unreachable"), status: 0 });
    }
    assert.match((await dead.mirror("a/").next()).value.stale, /ECONNREFUSED/);
    proxy.inject(/POST/, faults.hang, Infinity);
    await assert.rejects(new Client(proxy.url, { timeout: 2 }).put("a/k", "v"), UNKNOWN);
  });

  await scenario("the function mirror reports a refusal, and continues", async (_, proxy) => {
    proxy.inject(/watch/, faults.respond(403, "no"));
    const states = mirror(proxy.url, "a/");
    assert.match((await states.next()).value.stale, /status 403/);
    assert.equal((await states.next()).value.stale, null);
    await states.return();
  });
});

test("calls, a held key and a lock survive the kill of the member in use", async (context) => {
  const members = await startMembers(context, 3);
  const client = new Client(members.map(({ url }) => url), PATIENT);
  const [held, lock] = [await client.hold("held", "v", { ttl: 30 }), await client.lock("lock", { ttl: 30 })];
  const waiting = client.lock("lock");
  const states = client.mirror("n");
  await states.next();
  assert.equal(await client.add("n", 1), 1);
  await members[0].kill();
  assert.equal(await client.add("n", 1), 2);
  await lock.put("fenced", "v");
  await held.set("w");
  for await (const { keys } of states) if (keys.get("n") === "2") break;
  await Promise.all([held.release(), lock.release()]);
  await (await waiting).release();
  assert.deepEqual((await client.list("")).entries.map(({ key }) => key), ["fenced", "n"]);
});
