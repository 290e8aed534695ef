// The client in Chromium, or in the Firefox that FIREFOX names, where it uses other transports than in Node.js.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { test } from "node:test";
import { Client } from "../../../clients/javascript/revgate.mjs";
import * as support from "./support.mjs";

const { ALICE, faults, KEYED, PATIENT, PLAIN, startMembers, startProxy, until } = support;
const require = createRequire(import.meta.url);
const SOURCE = readFileSync(`${support.ROOT}/clients/javascript/revgate.mjs`, "utf8");

/** Runs in the page. `outcome` turns an error into its name and its code. */
async function setUp([source, endpoints, options]) {
  const { Client } = await import(URL.createObjectURL(new Blob([source], { type: "text/javascript" })));
  const outcome = (call) => call.catch((error) => `${error.name} ${error.code}`);
  const increment = (old = "0") => String(Number(old) + 1);
  Object.assign(globalThis, { Client, client: new Client(endpoints, options), outcome, increment });
}

// Playwright 1.65 and later send a command that Firefox 157 does not know, so Firefox gets an older version.
function launch() {
  if (!process.env.FIREFOX) return require("playwright-core").chromium.launch({ executablePath: "/usr/bin/chromium" });
  return require("playwright-for-firefox").firefox.launch({ channel: "moz-firefox", executablePath: process.env.FIREFOX });
}

test("in a browser", async (suite) => {
  const browser = await launch();
  suite.after(() => browser.close());
  /** Opens a page, and returns a function that evaluates an expression there. */
  async function open(context, origin, endpoints, options) {
    const page = await browser.newPage();
    context.after(() => page.close());
    await page.goto(`${origin}/livez`, { timeout: 0 });
    await page.evaluate(setUp, [SOURCE, endpoints, { ...PATIENT, ...options }]);
    return Object.assign((expression) => page.evaluate(`(async () => (${expression}))()`), { page });
  }

  const [{ url }] = await startMembers(suite);
  await support.enableAuth(url);
  const direct = new Client(url, { user: "root", password: "secret", ...PATIENT });
  const valueIn = async (key) => (await direct.get(key))?.value;
  const scenario = (name, body) =>
    suite.test(name, async (context) => {
      await direct.transaction([{ delete: "app/" }]);
      const proxy = await startProxy(context, url);
      await body(await open(context, proxy.url, "/", ALICE), proxy);
    });

  await scenario("writes with conditions, TTLs and counters", async (run) => {
    const revision = await run(`client.put("app/ü", new Uint8Array([255]), { ifRevision: 0, ttl: 600 })`);
    const { lease, value } = await direct.get("app/ü");
    assert.deepEqual([Boolean(lease), value], [true, new Uint8Array([255])]);
    assert.equal(await run(`client.put("app/ü", "", { ifRevision: 0 }).catch((error) => error.failed[0].revision)`), revision);
    assert.equal(await run(`outcome(client.add("app/ü", 1))`), "Refused not_a_number");
    const entry = await run(`client.update("app/ü", () => "")`);
    assert.deepEqual([entry, entry.lease], [await direct.get("app/ü"), lease]);
    assert.equal(await run(`outcome(client.delete("app/ü", { ifRevision: ${revision} }))`), "Refused changed");
    assert.equal(await run(`client.delete("app/ü", { ifRevision: ${entry.revision} })`), true);
    await run(`Promise.all([..."abcde"].flatMap(() => [client.add("app/n", 1), client.update("app/n", increment)]))`);
    assert.equal(await run(`client.add("app/n", 2n ** 53n + 1n)`), 2n ** 53n + 11n);
    assert.equal(await run(`outcome(client.add("app/n", 2n ** 63n - 1n))`), "Refused not_a_number");
  });

  await scenario("reports refusals, and logs in again", async (run) => {
    assert.equal(await run(`outcome(client.put("other", "", { ifRevision: 0 }))`), "Refused forbidden");
    assert.equal(await run(`outcome(client.hold("other", ""))`), "Refused forbidden");
    assert.equal(await run(`outcome(client.mirror("other").next())`), "Refused forbidden");
    assert.equal(await run(`outcome(new Client("/").get("app/k"))`), "Refused unauthenticated");
    await assert.rejects(run(`new Client("/", { tokenFile: "token" })`), /tokenFile needs Node.js/);
    await support.setPassword(url, "secret");
    assert.equal(await run(`client.add("app/n", 1)`), 1);
  });

  const writes = [
    `client.put("app/n", "1", { ifRevision: 0 })`,
    `client.put("app/n", "2")`,
    `client.update("app/n", increment)`,
    `client.add("app/n", 1)`,
    `client.transaction([{ add: "app/n", value: 1 }])`,
    `lock.transaction([{ add: "app/n", value: 1 }])`,
  ];

  await scenario("applies each write once after lost responses, and opens no socket", async (run, proxy) => {
    await run(`void (crypto.randomUUID = undefined, lock = await client.lock("app/lock", { ttl: 600 }))`);
    for (const [index, write] of writes.entries()) {
      proxy.inject(KEYED, faults.loseResponse, 3);
      await run(write);
      assert.equal((await direct.get("app/n")).version, index + 1);
    }
    assert.deepEqual([proxy.count(/SOCKET/), proxy.count(KEYED), new Set(proxy.keys).size], [0, 24, 6]);
  });

  await scenario("takes no 503 as proof, because the browser may have repeated the request", async (run, proxy) => {
    await run(`void (hasty = new Client("/", { token: await client.token(), timeout: 3 }))`);
    proxy.inject(KEYED, faults.loseResponse);
    proxy.inject(KEYED, faults.unavailable, Infinity);
    const idempotencyKey = await run(`hasty.add("app/n").catch((error) => error.idempotencyKey)`);
    assert.equal(idempotencyKey, proxy.keys[0]);
    proxy.mend();
    assert.equal(await run(`client.add("app/n", 1, { idempotencyKey: "${idempotencyKey}" })`), 1);
  });

  await suite.test("a page of another origin writes with one request, and once after a lost response", async (context) => {
    const proxy = await startProxy(context, url);
    const run = await open(context, url, proxy.url, { token: await direct.token() });
    await run(`(async () => { for (let n = 0; n < 20; n++) await client.add("cross/n"); })()`);
    assert.deepEqual([proxy.count(KEYED), proxy.count(/^(GET|SOCKET)/)], [20, 0]);
    assert.ok(proxy.count(/OPTIONS/) < 10, "the browser caches the preflight");
    proxy.inject(KEYED, faults.loseResponse, 2);
    assert.equal(await run(`client.add("cross/n")`), 21);
    proxy.inject(KEYED, ({ response }) => response.writeHead(502).end());
    assert.equal(await run(`client.add("cross/n")`), 22);
    assert.equal(proxy.count(/SOCKET/), 0);
  });

  await suite.test("a page of another origin writes to a member whose preflight refuses the header", async (context) => {
    const proxy = await startProxy(context, url);
    const headers = { "Access-Control-Allow-Origin": url, "Access-Control-Allow-Headers": "authorization" };
    const detail = "There is no parameter 'idempotency_ttl' here: this request has no parameters.";
    proxy.inject(/OPTIONS/, faults.respond(204, "", headers), Infinity);
    proxy.inject(KEYED, faults.respond(400, JSON.stringify({ status: 400, code: "bad_request", detail }), headers), Infinity);
    const run = await open(context, url, proxy.url, { token: await direct.token() });
    assert.equal(await run(`client.add("old/n")`), 1);
    assert.deepEqual([proxy.keys, proxy.count(/SOCKET/)], [[], 1]);
  });

  await scenario("where keys are refused, applies no write twice, and repeats one that was not sent", async (run, proxy) => {
    await run(`void (lock = await client.lock("app/lock", { ttl: 600 }))`);
    proxy.inject(KEYED, faults.unavailable);
    proxy.inject(KEYED, faults.unsupported, Infinity);
    for (const [index, write] of writes.entries()) {
      proxy.inject(/transaction/, faults.loseResponse);
      assert.match(await run(`outcome(${write})`), /^OutcomeUnknown/);
      assert.equal((await direct.get("app/n")).version, index + 1);
    }
    proxy.inject(/transaction/, faults.loseRequest);
    assert.equal(await run(`client.add("app/n", 1)`), 7);
    assert.equal(proxy.count(PLAIN), 0);
  });

  await scenario("follows and holds more keys than a host has connections", async (run) => {
    await run(`Promise.all([..."01234567"].flatMap((n) => [client.mirror(\`app/\${n}\`).next(), client.hold(\`app/\${n}\`, n)]))`);
    assert.equal(await run(`(await client.list("app/")).entries.length`), 8);
  });

  await scenario("watches across a cut, and reads what has happened", async (run, proxy) => {
    await run(`void (changes = client.watch("app/", { since: await client.put("app/a", "0") }), states = client.mirror("app/"))`);
    for (const value of ["1", "2", "3"]) {
      await direct.put("app/a", value);
      assert.equal(await run("(await changes.next()).value.value"), value);
      proxy.cut();
    }
    assert.equal(proxy.count(/^GET .*watch/), 0);
    assert.deepEqual(await run(`(await client.history("app/a", { limit: 2 })).map(({ value }) => value)`), ["3", "2"]);
    assert.equal(await run(`(await client.move("app/a", "app/b")).created`), 1);
    await assert.rejects(run(`new Client("/", { tls: {} })`), /tls needs Node.js/);
  });

  await scenario("a mirror gives the newest state after the page was blocked, and after a timeout", async (run) => {
    await run(`void (states = client.mirror("app/"), await states.next())`);
    assert.equal(await run(`Promise.race([states.next(), new Promise((resolve) => setTimeout(resolve, 10, "late"))])`), "late");
    // Synchronous requests block the page while it writes.
    const state = await run(`(async (token) => {
      for (let n = 1; n <= 50; n++) {
        const request = new XMLHttpRequest();
        request.open("PUT", "/kv/app/n", false);
        request.setRequestHeader("Authorization", token);
        request.send(String(n));
      }
      for (const end = Date.now() + 2100; Date.now() < end; );
      for await (const { keys, stale } of states) if (!stale) return keys.get("app/n");
    })(await client.token())`);
    assert.equal(state, "50");
  });

  await scenario("waits for a lock in order, without using up the connections", async (run, proxy) => {
    const queue = async () => (await direct.list("app/lock/")).entries;
    const lock = await direct.lock("app/lock", { ttl: 600 });
    await run(`void (order = [], quit = new AbortController(), waiters = [])`);
    const wait = (number) => `client.lock("app/lock", { ttl: 600 }).then((own) => (order.push(${number}), own.release()))`;
    for (const number of [0, 1, 2, 3, 4, 5, 6]) {
      await run(`void waiters.push(${wait(number)})`);
      await until(async () => (await queue()).length === number + 2);
    }
    assert.equal(proxy.count(/SOCKET \/lock/), 7);
    assert.equal(await run(`outcome(client.lock("app/lock", { wait: 0.5 }))`), "Refused locked");
    await run(`void (aborted = client.lock("app/lock", { signal: quit.signal }).catch((error) => error.name))`);
    await until(async () => (await queue()).length === 9);
    assert.equal(await run("quit.abort(), aborted"), "AbortError");
    proxy.cut();
    await lock.release();
    assert.deepEqual(await run("await Promise.all(waiters), order"), [0, 1, 2, 3, 4, 5, 6]);
    assert.deepEqual(await queue(), []);
  });

  await scenario("holds a key across a cut, a deletion and a new token, until its release", async (run, proxy) => {
    await run(`void (held = await client.hold("app/k", "one", { ttl: 4 }))`);
    await run(`Promise.all([held.set("two"), held.set("three")])`);
    assert.equal(await valueIn("app/k"), "three");
    for (const fault of [proxy.cut, () => direct.delete("app/k"), () => support.setPassword(url, "secret")]) {
      await fault();
      // Without renewals, the held key would expire before this one.
      await direct.put("app/clock", "", { ttl: 5 });
      await until(async () => !(await direct.get("app/clock")));
      assert.equal(await until(() => valueIn("app/k")), "three");
    }
    await run("held.release()");
    assert.equal(await valueIn("app/k"), undefined);
  });

  await scenario("holds a key with a short TTL while the browser delays handshakes", async (run) => {
    await run(`void (held = await client.hold("app/k", "one", { ttl: 2 }))`);
    // After these failures, Chromium delays each handshake of the page by 1 to 5 s, for minutes.
    const fail = `new Promise((resolve) => (new WebSocket("ws://" + location.host + "/none").onclose = resolve))`;
    // Firefox opens one socket at a time, and waits longer after each failure. 150 failures would take two hours.
    const failures = process.env.FIREFOX ? 4 : 150;
    await run(`void (await Promise.all(Array.from({ length: ${failures} }, () => ${fail})))`);
    await direct.delete("app/k");
    await until(async () => (await valueIn("app/k")) === "one");
    await run(`held.set("two")`);
    assert.equal(await valueIn("app/k"), "two");
  });

  await scenario("leaves the value of another client alone", async (run, proxy) => {
    await run(`void (held = await client.hold("app/k", "own", { ttl: 6 }))`);
    await direct.put("app/k", "other");
    await until(() => proxy.count(/meta/) >= 2);
    await run("held.release()");
    assert.equal(await valueIn("app/k"), "other");
  });

  await scenario("a held key leaves the value that another client wrote during a cut", async (run, proxy) => {
    await run(`void (held = await client.hold("app/k", "own", { ttl: 30 }))`);
    proxy.inject(/./, support.faults.loseRequest, Infinity);
    proxy.cut();
    await direct.put("app/k", "other");
    proxy.mend();
    const reads = proxy.count(/^GET .*meta/);
    await until(async () => proxy.count(/^GET .*meta/) > reads || (await valueIn("app/k")) !== "other");
    await run("held.release()");
    assert.equal(await valueIn("app/k"), "other");
  });

  await scenario("a held key is restored only while it is missing", async (run, proxy) => {
    await run(`void (held = await client.hold("app/k", "own", { ttl: 6 }))`);
    proxy.inject(/SOCKET/, { before: () => direct.put("app/k", "other", { ifRevision: 0 }) });
    await direct.delete("app/k");
    await until(async () => (await valueIn("app/k")) === "other");
    const reads = proxy.count(/^GET .*app%2Fk.*meta/);
    await until(async () => proxy.count(/^GET .*app%2Fk.*meta/) > reads || (await valueIn("app/k")) !== "other");
    assert.equal(await valueIn("app/k"), "other");
  });

  await scenario("a held key outlasts a stall of the network", async (run, proxy) => {
    await run(`void (held = await client.hold("app/k", "own", { ttl: 12 }))`);
    const before = await direct.get("app/k");
    proxy.inject(/renew/, faults.hang);
    proxy.dropReports();
    // The page gives up on the socket before it renews the key by request.
    await until(() => proxy.count(/renew/) >= 2);
    assert.deepEqual(await direct.get("app/k"), before);
  });

  await scenario("opens no further socket while a proxy has no member", async (run, proxy) => {
    proxy.inject(KEYED, faults.unsupported, Infinity);
    await run(`client.put("app/k", "1")`);
    proxy.inject(/SOCKET/, faults.loseRequest, Infinity);
    proxy.inject(/GET .*meta/, faults.respond(502, ""), Infinity);
    await run(`void (written = client.put("app/k", "2"))`);
    await until(() => proxy.count(/^GET .*meta/) >= 5);
    const sockets = proxy.count(/SOCKET/);
    await until(() => proxy.count(/^GET .*meta/) >= 10);
    assert.equal(proxy.count(/SOCKET/), sockets);
    proxy.mend();
    assert.equal(await run("written"), (await direct.get("app/k")).revision);
  });

  await scenario("returns a token for the next load of the page", async (run) => {
    await run(`client.put("app/k", "1")`);
    await support.setPassword(url, "secret");
    assert.equal(await run(`new Client("/", { token: await client.token() }).add("app/k")`), 2);
  });

  await scenario("a held key needs no timer, and ends with its tab", async (run) => {
    await run(`void (setTimeout = () => 0)`);
    await run(`void (await client.hold("app/short", "", { ttl: 4 }), await client.hold("app/long", "", { ttl: 600 }))`);
    const before = await direct.get("app/short");
    await direct.put("app/clock", "", { ttl: 5 });
    await until(async () => !(await direct.get("app/clock")));
    assert.deepEqual(await direct.get("app/short"), before);
    await run.page.close();
    await until(async () => (await direct.list("app/")).entries.length === 0);
  });

  await suite.test("a page of a development server reads, writes and watches without a setting", async (context) => {
    const [member] = await startMembers(context);
    const run = await open(context, url.replace("127.0.0.1", "localhost"), member.url);
    assert.equal(await run(`typeof (await import("${member.url}/revgate.mjs")).Client`), "function");
    await run(`Promise.all([client.put("put", "1"), client.add("sum", 2)])`);
    assert.equal(await run(`(await client.get("put")).value`), "1");
    assert.equal(await run(`(await client.mirror("").next()).done`), false);
    assert.equal(await run(`client.delete("put")`), true);
  });

  await suite.test("a foreign page gets only the module", async (context) => {
    // Only 127.0.0.1 is an allowed origin, although this address is on loopback too.
    const site = createServer((_, response) => response.end("<title>site</title>")).listen(0, "127.0.0.2");
    context.after(() => site.close().closeAllConnections());
    await once(site, "listening");
    const [member] = await startMembers(context);
    const own = new Client(member.url, PATIENT);
    const revision = await own.put("key", "secret");
    const run = await open(context, `http://127.0.0.2:${site.address().port}`, member.url);
    assert.equal(await run(`typeof (await import("${member.url}/revgate.mjs")).Client`), "function");
    const post = (mode) => `{ method: "POST", mode: "${mode}", body: '{"key":"a2V5"}' }`;
    for (const [path, options] of [["kv/key", "{}"], ["v3/kv/range", post("cors")], ["v3/maintenance/snapshot", post("cors")]]) {
      assert.equal(await run(`fetch("${member.url}/${path}", ${options}).then(() => "read", () => "refused")`), "refused");
    }
    await run(`void (await fetch("${member.url}/v3/kv/put", ${post("no-cors")}))`);
    for (const path of ["kv/?watch&initial", "v3/kv/put"]) {
      const socket = `new WebSocket("${member.url.replace("http", "ws")}/${path}")`;
      const first = `new Promise((end) => Object.assign(${socket}, { onopen: () => end("open"), onerror: () => end("refused") }))`;
      assert.equal(await run(first), "refused");
    }
    assert.equal((await own.get("key")).revision, revision);
  });

  await suite.test("a page of another origin writes right after the kill of its member", async (context) => {
    const members = await startMembers(context, 3);
    const run = await open(context, url, members.map((member) => member.url));
    await run(`void (held = await client.hold("held", "one"), lock = await client.lock("lock", { ttl: 30 }))`);
    await members[0].kill();
    await run(`Promise.all([client.put("put", ""), client.add("sum", 1), lock.put("fenced", ""), held.set("two")])`);
    await run("Promise.all([held.release(), lock.release()])");
    assert.deepEqual(await run(`(await client.list("")).entries.map(({ key }) => key)`), ["fenced", "put", "sum"]);
  });
});
