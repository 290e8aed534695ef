// Passwords, tokens and token files.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { Client } from "../../../clients/javascript/revgate.mjs";
import * as support from "./support.mjs";

const { ALICE, faults, PATIENT, setPassword, startProxy, tokenOf, until } = support;
const UNAUTHENTICATED = { name: "Refused", code: "unauthenticated" };
const LOGIN = /authenticate/;

test("with authentication", async (suite) => {
  const [{ url }] = await support.startMembers(suite);
  const early = new Client(url, { ...ALICE, ...PATIENT });
  await early.put("app/early", "without authentication");
  await support.enableAuth(url);
  const scenario = (name, body) => suite.test(name, async (context) => body(await startProxy(context, url), context));

  await scenario("logs in once authentication is enabled", async () => {
    assert.equal(await early.delete("app/early"), true);
    await assert.rejects(early.get("other"), { name: "Refused", code: "forbidden", status: 403 });
    await assert.rejects(early.mirror("other/").next(), { code: "forbidden" });
    await assert.rejects(new Client(url).get("app/k"), UNAUTHENTICATED);
  });

  await scenario("sends a wrong password once in each call", async (proxy) => {
    const client = new Client([proxy.url, proxy.url], { ...ALICE, password: "wrong", ...PATIENT });
    const calls = [
      () => client.get("app/k"),
      () => client.update("app/k", () => ""),
      () => client.mirror("app/").next(),
      () => client.hold("app/k", ""),
      () => client.lock("app/lock"),
    ];
    for (const attempt of calls) await assert.rejects(attempt, { ...UNAUTHENTICATED, status: 401 });
    assert.equal(proxy.count(/./), calls.length);
  });

  await scenario("replaces an expired token by one login", async (proxy) => {
    const client = new Client(proxy.url, { ...ALICE, ...PATIENT });
    for (const round of [1, 2]) {
      await Promise.all(Array.from({ length: 30 }, () => client.add("app/n", 1)));
      assert.equal(proxy.count(LOGIN), round);
      await setPassword(url, "secret");
    }
    assert.equal((await client.get("app/n")).value, "60");
  });

  await scenario("repeats a login that was interrupted", async (proxy) => {
    for (const fault of [faults.loseResponse, faults.respond(503), faults.respond(429)]) proxy.inject(LOGIN, fault);
    await new Client(proxy.url, { ...ALICE, ...PATIENT }).put("app/k", "v");
    assert.equal(proxy.count(LOGIN), 4);
  });

  await scenario("a login may take more than the share of one attempt", async (proxy) => {
    proxy.inject(LOGIN, ({ pass }) => sleep(5000).then(pass), Infinity);
    const client = new Client([proxy.url, proxy.url, proxy.url], { ...ALICE, timeout: 14.5 });
    assert.equal(await client.get("app/missing"), undefined);
  });

  await scenario("a mirror logs in again, and a new password ends it and a held key", async (proxy) => {
    const client = new Client(proxy.url, { ...ALICE, ...PATIENT });
    const [states, held] = [client.mirror("app/"), await client.hold("app/held", "v", { ttl: 2 })];
    await states.next();
    await setPassword(url, "secret");
    const written = await client.put("app/k", "later");
    while ((await states.next()).value.revision < written);
    await setPassword(url, "other");
    await assert.rejects(async () => {
      for await (const _ of states);
    }, UNAUTHENTICATED);
    await until(() => held.signal.aborted);
    assert.equal(held.signal.reason.code, "unauthenticated");
    await assert.rejects(held.set("w"), UNAUTHENTICATED);
    await setPassword(url, "secret");
  });

  await scenario("a watch logs in again without a gap, and a new password ends it", async (proxy) => {
    const client = new Client(proxy.url, { ...ALICE, ...PATIENT });
    await assert.rejects(client.watch("other/").next(), { code: "forbidden" });
    const changes = client.watch("app/w", { since: await client.put("app/w", "start") });
    for (const value of ["one", "two", "three"]) {
      await early.put("app/w", value);
      assert.equal((await changes.next()).value.value, value);
      await setPassword(url, "secret");
      proxy.cut();
    }
    await setPassword(url, "other");
    proxy.cut();
    await assert.rejects(changes.next(), UNAUTHENTICATED);
    assert.equal((await changes.next()).done, true);
    await setPassword(url, "secret");
  });

  await scenario("uses a token, and reads a token file again", async (proxy, context) => {
    const [token, tokenFile] = [await tokenOf(url, "alice"), join(support.temporaryDirectory(context), "token")];
    const [fixed, rotating] = [new Client(proxy.url, { token }), new Client(proxy.url, { tokenFile })];
    await assert.rejects(rotating.get("app/k"), { ...UNAUTHENTICATED, message: /ENOENT/ });
    writeFileSync(tokenFile, `${token}\n`);
    for (const client of [fixed, rotating]) await client.put("app/k", "v");
    await setPassword(url, "secret");
    for (const client of [fixed, rotating]) await assert.rejects(client.put("app/k", "v"), UNAUTHENTICATED);
    writeFileSync(tokenFile, await tokenOf(url, "alice"));
    await rotating.put("app/k", "v");
    assert.equal(proxy.count(LOGIN), 0);
  });

  await scenario("long calls outlast a token file that is replaced late", async (proxy, context) => {
    const tokenFile = join(support.temporaryDirectory(context), "token");
    writeFileSync(tokenFile, await tokenOf(url, "alice"));
    const client = new Client(proxy.url, { tokenFile, ...PATIENT });
    const states = client.mirror("app/");
    await states.next();
    const [held, lock] = [await client.hold("app/late", "", { ttl: 2 }), await client.lock("app/lock", { ttl: 10 })];
    await setPassword(url, "secret");
    await until(async () => (await states.next()).value.stale);
    assert.match((await states.next()).value.stale, /status 401/);
    const renewals = () => proxy.count(/lock.*renew/);
    const before = renewals();
    await until(() => renewals() > before + 3);
    writeFileSync(tokenFile, await tokenOf(url, "alice"));
    await until(async () => !(await states.next()).value.stale);
    assert.deepEqual([held.signal.aborted, lock.signal.aborted], [false, false]);
    await Promise.all([states.return(), held.release(), lock.release()]);
  });

  await scenario("shows no password or token", async (proxy) => {
    proxy.inject(/./, faults.respond(404, "<p>Your request had the secret hidden</p>"), Infinity);
    const attempts = [
      () => new Client(url, { user: "alice", password: "hidden" }),
      () => new Client(url, { token: "hidden" }),
      () => new Client(url, { token: "hidden\nline" }),
      () => new Client(proxy.url, { token: "hidden" }),
      () => new Client(url.replace("//", "//alice:hidden@")),
    ];
    const isDiscreet = (object) => !inspect(object, { depth: null, showHidden: true }).includes("hidden");
    for (const create of attempts) await assert.rejects(async () => create().get("app/k"), isDiscreet);
    for (const create of attempts.slice(0, 2)) assert.ok(isDiscreet(create()));
  });

  await scenario("takes no credentials along a redirect", async (proxy, context) => {
    const other = await startProxy(context, url);
    const headers = [];
    other.server.on("request", (request) => headers.push(request.headers.authorization));
    proxy.inject(/./, faults.respond(307, "", { Location: `${other.url}/kv?prefix=app/` }), Infinity);
    const token = await tokenOf(url, "alice");
    for (const options of [ALICE, { token }]) {
      await assert.rejects(new Client(proxy.url, options).put("app/k", "v"), { name: "Refused", code: "redirect" });
    }
    for await (const { stale } of new Client(proxy.url, { token }).mirror("app/")) {
      assert.match(stale, /redirect/);
      break;
    }
    assert.deepEqual(headers, []);
  });
});
