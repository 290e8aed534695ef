// Held keys and locks. The scenarios wait for TTLs, so they run concurrently, each in its own folder.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { promisify } from "node:util";
import { Client } from "../../../clients/javascript/revgate.mjs";
import { call, faults, KEYED, PATIENT, ROOT, startMembers, startProxy, until } from "./support.mjs";

const RENEWAL = /renew/;

test("held keys and locks", { concurrency: true }, async (suite) => {
  const [{ url }] = await startMembers(suite);
  const direct = new Client(url, PATIENT);
  const valueIn = async (key) => (await direct.get(key))?.value;
  const queueOf = async (name) => (await direct.list(`${name}/`)).entries;
  const scenarios = [];
  const scenario = (name, body) => {
    const key = `key-${scenarios.length}-`;
    const run = async (context) => {
      const proxy = await startProxy(context, url);
      await body({ client: new Client(proxy.url, PATIENT), proxy, key });
    };
    scenarios.push(suite.test(name, run));
  };

  scenario("a held key outlives its TTL, and ends with its release", async ({ client, proxy, key }) => {
    const held = await client.hold(key, "one", { ttl: 4 });
    const { created } = await direct.get(key);
    await held.set("two");
    await until(() => proxy.count(RENEWAL) >= 4);
    const entry = await direct.get(key);
    assert.deepEqual([entry.value, entry.created, entry.version], ["two", created, 2]);
    await held.release();
    await held.release();
    await assert.rejects(held.set("three"), { name: "Refused", code: "released" });
    assert.equal(await direct.get(key), undefined);
    assert.equal((await call(url, "lease/timetolive", { ID: entry.lease })).TTL, "-1");
  });

  scenario("a held key returns after its expiry", async ({ client, proxy, key }) => {
    const held = await client.hold(key, "one", { ttl: 2 });
    await held.set("two");
    proxy.inject(/./, faults.loseRequest, Infinity);
    await until(async () => !(await direct.get(key)));
    proxy.mend();
    assert.equal(await until(() => valueIn(key)), "two");
    await held.release();
  });

  scenario("a held key leaves the value of another client alone", async ({ client, proxy, key }) => {
    const held = await client.hold(key, "own", { ttl: 2 });
    await direct.put(key, "other");
    const renewals = proxy.count(RENEWAL);
    await until(() => proxy.count(RENEWAL) >= renewals + 2);
    assert.equal(await valueIn(key), "other");
    await direct.delete(key);
    assert.equal(await until(() => valueIn(key)), "own");
    await direct.put(key, "own");
    await held.release();
    assert.equal(await valueIn(key), "own");
  });

  scenario("a held key recovers from a write whose outcome is unknown", async ({ client, proxy, key }) => {
    const held = await client.hold(key, "one", { ttl: 2 });
    for (const fault of [faults.loseResponse, faults.problem(507, "no_space")]) proxy.inject(KEYED, fault);
    await assert.rejects(held.set("two"), { name: "OutcomeUnknown" });
    await until(async () => (await valueIn(key)) === "one");
    await held.release();
    assert.equal(await direct.get(key), undefined);
  });

  scenario("a release waits for a rewrite that is under way", async ({ client, proxy, key }) => {
    const held = await client.hold(key, "one", { ttl: 3 });
    let released;
    proxy.inject(KEYED, ({ pass }) => {
      released = held.release();
      return pass();
    });
    await direct.delete(key);
    await until(() => released?.then(() => true));
    assert.equal(await direct.get(key), undefined);
  });

  scenario("a lock excludes others, and fences its writes", async ({ client, key }) => {
    const lock = await client.lock(key, { holder: "first", ttl: 600 });
    for (const wait of [0, 0.2]) {
      await assert.rejects(direct.lock(key, { wait }), { name: "Refused", code: "locked", message: /first/ });
    }
    const revision = await lock.put(`${key}data`, "one", { ifRevision: 0 });
    await assert.rejects(lock.put(`${key}data`, "two", { ifRevision: revision + 1 }), { code: "changed" });
    assert.equal(lock.signal.aborted, false);
    await lock.release();
    assert.equal(lock.signal.reason.code, "released");
    const next = await direct.lock(key, { wait: 0, ttl: 600 });
    await assert.rejects(lock.transaction([{ delete: `${key}data` }]), { name: "Refused", code: "changed" });
    await lock.release();
    assert.deepEqual((await queueOf(key)).map((entry) => entry.revision), [next.revision]);
    await next.release();
  });

  scenario("a wait goes on if the server has ended the wait of one request", async ({ client, proxy, key }) => {
    proxy.inject(/PUT/, faults.respond(423, "anna"));
    await (await client.lock(key)).release();
    assert.equal(proxy.count(/PUT/), 2);
  });

  scenario("a waiter keeps its place, and gets a lock with a full TTL", async ({ client, proxy, key }) => {
    const first = await direct.lock(key, { ttl: 600 });
    const second = client.lock(key, { holder: "second", ttl: 4 });
    await until(async () => (await queueOf(key)).length === 2);
    const third = direct.lock(key);
    const requests = proxy.count(/PUT/);
    await until(() => proxy.count(/PUT/) > requests);
    await first.release();
    const lock = await second;
    await until(() => proxy.count(RENEWAL) >= 4 || lock.signal.aborted);
    assert.equal(lock.signal.aborted, false);
    await lock.release();
    await (await third).release();
    assert.deepEqual(await queueOf(key), []);
  });

  scenario("a lock survives the loss of its response", async ({ client, proxy, key }) => {
    proxy.inject(/PUT/, faults.loseResponse);
    const lock = await client.lock(key, { wait: 0, ttl: 600 });
    assert.deepEqual((await queueOf(key)).map((entry) => entry.key), [lock.key]);
    await lock.release();
  });

  scenario("an aborted wait leaves the queue", async ({ client, key }) => {
    const [lock, stop] = [await direct.lock(key, { ttl: 600 }), new AbortController()];
    const waiting = client.lock(key, { signal: stop.signal });
    await until(async () => (await queueOf(key)).length === 2);
    stop.abort(new Error("enough"));
    await assert.rejects(waiting, /enough/);
    await assert.rejects(client.lock(key, { signal: stop.signal }), /enough/);
    assert.deepEqual((await queueOf(key)).map((entry) => entry.key), [lock.key]);
    assert.deepEqual(getEventListeners(stop.signal, "abort"), []);
    await lock.release();
  });

  scenario("a lock may be lost before it expires, while its renewal hangs", async ({ client, proxy, key }) => {
    // The member sees the renewals, so only the client's own deadline can end the lock.
    proxy.inject(RENEWAL, ({ forward }) => forward(), Infinity);
    const lock = await client.lock(key, { ttl: 4 });
    const { signal } = lock;
    await until(() => signal.aborted);
    assert.equal(signal.reason.code, "lost");
    assert.equal((await direct.get(lock.key)).revision, lock.revision);
  });

  scenario("a renewal or a fenced write notices that the key of a lock has changed", async ({ client, key }) => {
    const first = await client.lock(key, { ttl: 600 });
    await direct.delete(first.key);
    await assert.rejects(first.put(`${key}data`, ""), { code: "changed" });
    assert.equal(first.signal.reason.code, "lost");
    const second = await client.lock(key, { ttl: 10 });
    await direct.update(second.key, () => "other");
    await until(() => second.signal.aborted);
    assert.match(second.signal.reason.message, /status 412/);
  });

  scenario("a finished program exits", async ({ key }) => {
    const program = `
      import { Client } from "${ROOT}/clients/javascript/revgate.mjs";
      const client = new Client("${url}", { timeout: 600 });
      const [held, lock] = [await client.hold("${key}", "", { ttl: 600 }), await client.lock("${key}", { ttl: 600 })];
      for await (const _ of client.mirror("${key}")) break;
      await Promise.all([held.release(), lock.release()]);
      console.log("done");`;
    const options = { timeout: 60_000 };
    const output = await promisify(execFile)(process.execPath, ["--input-type=module", "-e", program], options);
    assert.deepEqual(output, { stdout: "done\n", stderr: "" });
  });

  await Promise.all(scenarios);
});

test("a blocked event loop does not hide the deadline of a lock", async (context) => {
  const [{ url }] = await startMembers(context);
  const lock = await new Client(url, PATIENT).lock("lock", { ttl: 2 });
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1900);
  assert.equal(lock.signal.aborted, true);
});
