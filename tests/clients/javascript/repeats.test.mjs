// Writes with idempotency keys, and writes where the store refuses them.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "../../../clients/javascript/revgate.mjs";
import { faults, KEYED, PATIENT, PLAIN, startMembers, startProxy } from "./support.mjs";

const refused = (code) => ({ name: "Refused", code });
const UNKNOWN = { name: "OutcomeUnknown" };
const increment = (old = "0") => String(Number(old) + 1);
const failureOf = (call) => call.then(assert.fail, (error) => error);
const NO_SPACE = faults.problem(507, "no_space");

test("repeated writes", async (suite) => {
  const [{ url }] = await startMembers(suite);
  const direct = new Client(url, PATIENT);
  const versionOf = async (key) => (await direct.get(key))?.version;
  const scenario = (name, body) =>
    suite.test(name, async (context) => {
      await direct.transaction([{ delete: "a/" }]);
      const proxy = await startProxy(context, url);
      await body(new Client(proxy.url, PATIENT), proxy, context);
    });

  await scenario("a write is one request with a new key, whose record outlives the timeout", async (client, proxy) => {
    await client.put("a/k", "v");
    await client.add("a/n");
    await client.transaction([{ put: "a/k", value: "w" }]);
    await client.delete("a/k");
    assert.deepEqual([proxy.count(/./), proxy.count(/idempotency_ttl=120s$/), new Set(proxy.keys).size], [4, 4, 4]);
    await new Client(proxy.url, { timeout: 3600 }).add("a/n");
    await client.add("a/n", 1, { idempotencyKey: "own" });
    await client.transaction([{ get: "a/n" }]);
    assert.deepEqual([proxy.count(/idempotency_ttl=600s$/), proxy.count(PLAIN)], [2, 1]);
  });

  await scenario("each write takes effect once after a lost response, and returns its result", async (client, proxy) => {
    const lock = await client.lock("a/lock", { ttl: 600 });
    const revision = async () => (await direct.get("a/n")).revision;
    const writes = [
      async () => assert.equal(await client.put("a/n", "1", { ifRevision: 0, ttl: 600 }), await revision()),
      async () => assert.deepEqual(await client.update("a/n", increment, { ttl: 300 }), await direct.get("a/n")),
      async () => assert.equal(await client.add("a/n"), 3),
      async () => assert.equal((await client.transaction([{ add: "a/n", value: 1 }])).results[0].value, "4"),
      async () => assert.equal(await lock.put("a/n", "5"), await revision()),
    ];
    for (const [index, write] of writes.entries()) {
      proxy.inject(KEYED, faults.loseResponse);
      await write();
      assert.equal(await versionOf("a/n"), index + 1);
    }
    proxy.inject(KEYED, faults.loseResponse);
    assert.equal(await client.delete("a/n", { ifRevision: await revision() }), true);
    await lock.release();
  });

  await scenario("a write keeps its key through all temporary faults", async (client, proxy) => {
    const all = [faults.unavailable, faults.respond(503), faults.respond(200, "{}"), faults.problem(504, "timeout"), faults.loseRequest];
    for (const fault of all) proxy.inject(KEYED, fault);
    assert.equal(await client.add("a/n"), 1);
    assert.deepEqual(proxy.keys, Array(6).fill(proxy.keys[0]));
  });

  await scenario("an attempt that hangs leaves time for another one on the same URL", async (_, proxy) => {
    proxy.inject(KEYED, ({ forward }) => forward());
    assert.equal(await new Client(proxy.url, { timeout: 12 }).add("a/n"), 1);
  });

  await scenario("two frozen members leave time for the third", async (_, proxy) => {
    proxy.inject(/./, faults.hang, Infinity);
    assert.equal(await new Client([proxy.url, proxy.url, url], { timeout: 12 }).add("a/n"), 1);
  });

  await scenario("a recorded refusal is certain after a lost response", async (client, proxy) => {
    await direct.put("a/k", "text");
    const writes = {
      changed: () => client.put("a/k", "v", { ifRevision: 0 }),
      not_a_number: () => client.add("a/k"),
      not_found: () => client.transaction([{ put: "a/k", value: "v", lease: "7" }]),
    };
    for (const [code, write] of Object.entries(writes)) {
      proxy.inject(KEYED, faults.loseResponse);
      await assert.rejects(write, refused(code));
    }
  });

  await scenario("any other refusal is certain only if no attempt was lost, also in an earlier call", async (client, proxy) => {
    const refusals = [NO_SPACE, faults.problem(401, "unauthenticated"), faults.problem(403, "forbidden"), faults.respond(404), faults.respond(412)];
    for (const [index, fault] of refusals.entries()) {
      for (const each of [fault, faults.loseResponse, fault, fault]) proxy.inject(KEYED, each);
      await assert.rejects(client.add("a/n"), { name: "Refused" });
      const { name, idempotencyKey } = await failureOf(client.add("a/n"));
      assert.equal(name, UNKNOWN.name);
      await assert.rejects(client.add("a/n", 1, { idempotencyKey }), { ...UNKNOWN, idempotencyKey });
      assert.equal(await client.add("a/n", 1, { idempotencyKey }), index + 1);
    }
    assert.equal(proxy.count(/idempotency_ttl=120s$/), proxy.count(/./));
  });

  await scenario("after the timeout, the key of the error settles the write", async (_, proxy) => {
    const hasty = new Client(proxy.url, { timeout: 1 });
    proxy.inject(KEYED, faults.loseResponse, Infinity);
    const { name, idempotencyKey } = await failureOf(hasty.add("a/n"));
    assert.deepEqual([name, new Set(proxy.keys)], [UNKNOWN.name, new Set([idempotencyKey])]);
    assert.equal(await direct.add("a/n", 1, { idempotencyKey }), 1);
    assert.equal(await versionOf("a/n"), 1);
  });

  await scenario("calls with the key of the caller take effect once", async (client) => {
    const lock = await client.lock("a/lock", { ttl: 600 });
    const writes = [
      (options) => client.put("a/n", "1", { ...options, ifRevision: 0 }),
      (options) => client.add("a/n", 1, options),
      (options) => client.transaction([{ add: "a/n", value: 1 }], [], options),
      (options) => lock.put("a/n", "4", options),
      (options) => lock.transaction([{ add: "a/n", value: 1 }], [], options),
      (options) => client.delete("a/n", options),
    ];
    for (const [index, write] of writes.entries()) {
      const options = { idempotencyKey: ` "order\\ ${index}`.padEnd(255, "-") };
      assert.deepEqual(await write(options), await write(options));
      await assert.rejects(client.put("a/other", "", options), refused("idempotency_mismatch"));
    }
    await lock.release();
  });

  await scenario("no key is sent when its record may have ended, as after a suspension", async (client, proxy, context) => {
    context.mock.timers.enable({ apis: ["Date"], now: Date.now() });
    const sleepFor = (ms) => async (exchange) => {
      context.mock.timers.tick(ms);
      await faults.loseResponse(exchange);
    };
    proxy.inject(KEYED, sleepFor(100_000));
    assert.equal(await client.add("a/n"), 1);
    proxy.inject(KEYED, sleepFor(110_000));
    const expired = { ...UNKNOWN, code: "expired", idempotencyKey: undefined };
    await assert.rejects(client.add("a/n"), expired);
    await assert.rejects(client.add("a/n", 1, { idempotencyKey: proxy.keys.at(-1) }), expired);
    assert.equal(proxy.count(/./), 3);
  });

  await scenario("where keys are refused, a write has none, until the store accepts them", async (client, proxy) => {
    const old = ["There is no parameter 'idempotency_ttl' here.", "This request does not support the header idempotency-key."];
    for (const fault of [faults.unsupported, ...old.map((detail) => faults.problem(400, "bad_request", detail))]) {
      proxy.inject(KEYED, fault);
      await client.add("a/n");
    }
    proxy.inject(KEYED, faults.problem(400, "bad_request"));
    await assert.rejects(client.add("a/n"), refused("bad_request"));
    proxy.inject(KEYED, faults.loseResponse);
    assert.deepEqual([await client.add("a/n"), proxy.count(PLAIN)], [4, 3]);
  });

  await scenario("the refusal of a key ends a call that gave the key, or that may have written", async (client, proxy) => {
    for (const fault of [faults.unsupported, faults.loseRequest, faults.unsupported]) proxy.inject(KEYED, fault);
    await assert.rejects(client.add("a/n", 1, { idempotencyKey: "refused" }), refused("idempotency_unsupported"));
    await assert.rejects(client.add("a/n"), UNKNOWN);
    assert.equal(proxy.count(PLAIN), 0);
  });

  await scenario("without a key, a write is repeated only after revgate's 503, and a release always", async (client, proxy) => {
    const lock = await client.lock("a/lock", { ttl: 600 });
    proxy.inject(KEYED, faults.unsupported, Infinity);
    proxy.inject(PLAIN, faults.unavailable, 2);
    assert.equal(await client.add("a/n"), 1);
    for (const fault of [faults.respond(503), faults.problem(504, "timeout"), faults.loseRequest, faults.loseResponse]) {
      proxy.inject(PLAIN, fault);
      await assert.rejects(client.update("a/n", increment), { ...UNKNOWN, idempotencyKey: undefined });
    }
    assert.deepEqual([proxy.count(PLAIN), await versionOf("a/n")], [7, 2]);
    proxy.inject(PLAIN, faults.loseRequest);
    await lock.release();
    assert.equal(await direct.get(lock.key), undefined);
    assert.equal(proxy.count(/PUT \/kv|DELETE/), 0, "nginx would repeat these methods");
  });

  await scenario("where keys are refused, a frozen member does not make the outcome unknown", async (_, first, context) => {
    const second = await startProxy(context, url);
    for (const proxy of [first, second]) proxy.inject(KEYED, faults.unsupported, Infinity);
    const client = new Client([first.url, second.url], { timeout: 12 });
    await client.add("a/n");
    first.mend();
    first.inject(/./, faults.hang, Infinity);
    // The client trusts a member that has responded in the last 20 ms.
    const later = performance.now.bind(performance);
    context.mock.method(performance, "now", () => later() + 1000);
    assert.equal(await client.add("a/n"), 2);
  });
});
