// A mirror gives the newest complete state, however slow or busy the program is.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, mirror } from "../../../clients/javascript/revgate.mjs";
import { call, faults, PATIENT, runBlocking, startMembers, startProxy, until } from "./support.mjs";

const WATCH = /watch=true/;
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

async function nextCurrent(states) {
  for (;;) {
    const { value } = await states.next();
    if (!value.stale) return value;
  }
}

test("mirrors", async (suite) => {
  const [{ url }] = await startMembers(suite);
  const direct = new Client(url, PATIENT);
  /** Resolves when a member has sent a revision to its watches. */
  const untilSent = async (revision) => {
    for await (const state of direct.mirror("a/")) if (state.revision >= revision) return;
  };
  const writeBlocking = (count, bytes) =>
    Number(runBlocking(`const client = new Client("${url}", { timeout: 60 });
      for (let n = 1; n < ${count}; n++) await client.put("a/n", "x".repeat(${bytes}));
      console.log(String(await client.put("a/n", "last")));`));
  const scenario = (name, body) =>
    suite.test(name, async (context) => {
      await direct.transaction([{ delete: "a/" }]);
      await body({ signal: context.signal, context });
    });

  await scenario("a slow program skips states, and its state stays as it is", async ({ signal }) => {
    for (const key of ["a/gone", "a/back", "a/kept"]) await direct.put(key, "old");
    const states = direct.mirror("a/", { signal });
    const { keys } = await nextCurrent(states);
    const before = new Map(keys);
    for (let count = 0; count < 200; count++) await direct.add("a/n");
    await direct.put("a/brief", "");
    await direct.transaction(["a/gone", "a/back", "a/brief"].map((key) => ({ delete: key })));
    await untilSent(await direct.put("a/back", "new"));
    assert.deepEqual(keys, before);
    const [state, { entries, revision }] = [await nextCurrent(states), await direct.list("a/")];
    const mapOf = (field) => new Map(entries.map((entry) => [entry.key, entry[field]]));
    assert.deepEqual(state, { keys: mapOf("value"), revisions: mapOf("revision"), revision, stale: null });
  });

  const stalls = { "a few changes": [3, 10, 0], "more than the buffers hold": [40, 1 << 20, 600], "a long time": [200, 10, 4500] };
  for (const [name, [count, bytes, ms]] of Object.entries(stalls)) {
    await scenario(`a program that is blocked for ${name} gets no old state as current`, async ({ signal }) => {
      const all = [direct.mirror("a/", { signal }), mirror(url, "a/", { signal, socket: true })];
      for (const states of all) await nextCurrent(states);
      await untilSent(await direct.put("a/n", "unread"));
      const revision = writeBlocking(count, bytes);
      block(ms);
      for (const state of await Promise.all(all.map(nextCurrent))) assert.deepEqual([state.revision, state.keys.get("a/n")], [revision, "last"]);
    });
  }

  await scenario("a mirror that cannot catch up after a stall is stale", async ({ signal, context }) => {
    const proxy = await startProxy(context, url);
    const states = new Client(proxy.url).mirror("a/", { signal });
    await nextCurrent(states);
    await untilSent(await direct.put("a/n", "unread"));
    proxy.inject(WATCH, faults.hang);
    block(2100);
    assert.match((await states.next()).value.stale, /catching up/);
    assert.equal((await nextCurrent(states)).keys.get("a/n"), "unread");
  });

  await scenario("changes without a bookmark make a mirror stale", async ({ signal, context }) => {
    const proxy = await startProxy(context, url);
    proxy.inject(WATCH, ({ response }) => {
      response.write('{"type":"synced","revision":1}\n{"type":"progress","revision":1}\n');
      let revision = 1;
      const timer = setInterval(() => response.write(`{"type":"put","key":"a/n","value":"","revision":${++revision}}\n`), 100);
      response.on("close", () => clearInterval(timer));
    });
    const states = new Client(proxy.url).mirror("a/", { signal });
    await nextCurrent(states);
    assert.match(await until(async () => (await states.next()).value.stale), /catching up/);
  });

  await scenario("a wait that times out loses no state, and changes none", async ({ signal }) => {
    const states = direct.mirror("a/", { signal });
    const { keys } = await nextCurrent(states);
    for (const value of ["one", "two"]) {
      const shown = keys.get("a/k");
      for (const _ of [1, 2]) assert.equal(await Promise.race([states.next(), "timeout"]), "timeout");
      await untilSent(await direct.put("a/k", value));
      assert.equal(keys.get("a/k"), shown);
      assert.equal((await nextCurrent(states)).keys.get("a/k"), value);
    }
    const kept = states.next();
    assert.equal(await Promise.race([kept, "timeout"]), "timeout");
    await direct.put("a/k", "three");
    assert.equal((await kept).value.keys.get("a/k"), "three");
  });

  await scenario("a wait that times out loses no error", async ({ context }) => {
    const proxy = await startProxy(context, url);
    proxy.inject(WATCH, faults.problem(403, "forbidden"));
    const states = new Client(proxy.url).mirror("a/");
    await Promise.race([states.next(), "timeout"]);
    await assert.rejects(states.next(), { code: "forbidden" });
  });

  await scenario("a new read of the folder replaces the unread changes", async ({ signal, context }) => {
    const proxy = await startProxy(context, url);
    await direct.put("a/shown", "");
    const states = new Client(proxy.url).mirror("a/", { signal });
    await nextCurrent(states);
    await untilSent(await direct.put("a/unread", ""));
    proxy.inject(WATCH, faults.loseRequest, Infinity);
    proxy.cut();
    await direct.transaction([{ delete: "a/" }]);
    await call(url, "kv/compaction", { revision: await direct.put("a/new", "") });
    proxy.mend();
    assert.deepEqual([...(await nextCurrent(states)).keys.keys()], ["a/new"]);
  });

  await scenario("keys that come and go take no memory", async () => {
    const output = runBlocking(
      `const client = new Client("${url}", { timeout: 60 });
      const states = client.mirror("a/");
      await states.next();
      for (let round = 0; round < 40; round++) {
        await client.transaction(Array.from({ length: 1000 }, (_, n) => ({ put: \`a/\${round}/\${n}\`.padEnd(1000), value: "" })));
        await client.transaction([{ delete: "a/" }]);
      }
      const revision = await client.put("a/last", "");
      for await (const state of client.mirror("a/")) if (state.revision >= revision) break;
      gc();
      const { heapUsed } = process.memoryUsage();
      for await (const state of states) if (state.revision >= revision) break;
      console.log(String(heapUsed));`,
      "--expose-gc",
    );
    assert.ok(Number(output) < 25 << 20, `${output} bytes in the heap`);
  });
});
