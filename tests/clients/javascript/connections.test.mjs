// The connections of Node.js: their reuse, their silent loss, and TLS.
import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { Client, mirror } from "../../../clients/javascript/revgate.mjs";
import * as support from "./support.mjs";

const { freeUrl, PATIENT, ROOT, startMembers, until } = support;

async function untilShown(states, key, value) {
  for (;;) {
    const { keys, stale } = (await states.next()).value;
    if (!stale && keys.get(key) === value) return;
  }
}

test("connections", { concurrency: true }, async (suite) => {
  const [{ url }] = await startMembers(suite);
  const direct = new Client(url, PATIENT);
  const scenarios = [];
  /** The client has 16 connections, and its default timeout allows for two silent ones at most. */
  const scenario = (name, body) => {
    const key = `key-${scenarios.length}-`;
    const run = async (context) => {
      const balancer = await support.startBalancer(context, url);
      const client = new Client(balancer.url);
      const fillPool = () => Promise.all(Array.from({ length: 100 }, () => client.get(key)));
      await body({ client, balancer, key, fillPool, signal: context.signal, context });
    };
    scenarios.push(suite.test(name, run));
  };

  scenario("calls share their connections", async ({ balancer, fillPool }) => {
    await fillPool();
    await fillPool();
    assert.ok(balancer.accepted() < 40, `${balancer.accepted()} connections for 200 calls`);
  });

  const calls = { read: (client, key) => client.get(key), write: (client, key) => client.add(key), lock: (client, key) => client.lock(key).then((lock) => lock.release()) };
  for (const [name, call] of Object.entries(calls)) {
    scenario(`a ${name} succeeds although all idle connections are dead`, async ({ client, balancer, key, fillPool }) => {
      await fillPool();
      balancer.forget();
      await call(client, key);
      await until(() => balancer.dead() === 0);
    });
  }

  scenario("a lock and a held key outlast dead connections", async ({ client, balancer, key, fillPool }) => {
    await fillPool();
    const [lock, held] = [await client.lock(`${key}lock`), await client.hold(key, "v")];
    const before = await direct.get(key);
    balancer.forget();
    // Without renewals, both would expire before this key.
    await direct.put(`${key}clock`, "", { ttl: 11 });
    await until(async () => !(await direct.get(`${key}clock`)));
    const after = [lock.signal.aborted, await direct.get(key)];
    await Promise.all([lock.release(), held.release()]);
    assert.deepEqual(after, [false, before]);
  });

  scenario("a waiter gets its lock although its connection has died", async ({ client, balancer, key }) => {
    const first = await direct.lock(key, { ttl: 600 });
    const waiting = client.lock(key, { ttl: 30 });
    await until(async () => (await direct.list(`${key}/`)).entries.length === 2);
    balancer.forget();
    await first.release();
    await (await waiting).release();
  });

  scenario("mirrors and watches close their dead connections, and go on", async ({ client, balancer, key, fillPool, signal }) => {
    const changes = client.watch(key, { since: await direct.put("start", ""), signal });
    const all = [client.mirror(key, { signal }), mirror(balancer.url, key, { signal, socket: true })];
    for (const value of ["before", "after"]) {
      await direct.put(key, value);
      assert.equal((await changes.next()).value.value, value);
      for (const states of all) await untilShown(states, key, value);
      await until(() => balancer.dead() === 0);
      await fillPool();
      balancer.forget();
    }
  });

  scenario("a response that keeps arriving may take longer than a silent one", async ({ key, context }) => {
    const proxy = await support.startProxy(context, url);
    proxy.inject(/./, async ({ response }) => {
      for (const character of '{"revision":7}') response.write(character) && (await sleep(400));
      response.end();
    });
    assert.deepEqual([await new Client(proxy.url, { timeout: 14 }).get(key), proxy.count(/./)], [{ revision: 7 }, 1]);
  });

  scenario("a response that never ends fails at the timeout", async ({ key, context }) => {
    const proxy = await support.startProxy(context, url);
    const trickle = async ({ response }) => {
      for (; !response.destroyed; await sleep(50)) response.write(" ");
    };
    proxy.inject(/./, trickle, Infinity);
    await assert.rejects(new Client(proxy.url, { timeout: 2 }).get(key), { name: "Refused", code: "unreachable" });
  });

  await Promise.all(scenarios);
});

test("the proxy of the environment is used only with --use-env-proxy", async (context) => {
  const [{ url }] = await startMembers(context, 1, { scheme: "http", options: [] });
  const proxy = createServer((_, response) => response.end('{"value":"from the proxy","revision":1}')).listen(0, "127.0.0.1");
  context.after(() => proxy.close());
  await once(proxy, "listening");
  const program = `import { Client } from "${ROOT}/clients/javascript/revgate.mjs"; console.log((await new Client("${url}").get("k"))?.value)`;
  const env = { HTTP_PROXY: `http://127.0.0.1:${proxy.address().port}` };
  const run = async (...flags) => (await promisify(execFile)(process.execPath, [...flags, "--input-type=module", "-e", program], { env })).stdout;
  assert.deepEqual([await run(), await run("--use-env-proxy")], ["undefined\n", "from the proxy\n"]);
});

test("the option tls", async (suite) => {
  const directory = support.temporaryDirectory(suite);
  const issue = (name, extra = "") => {
    const command = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=${name} -keyout ${name}.key -out ${name}.crt ${extra}`;
    execFileSync("openssl", command.trim().split(" "), { cwd: directory, stdio: "ignore" });
    return { cert: readFileSync(join(directory, `${name}.crt`)), key: readFileSync(join(directory, `${name}.key`), "utf8") };
  };
  const signed = "-CA ca.crt -CAkey ca.key -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=IP:127.0.0.1";
  const [{ cert: ca }, server, alice] = [issue("ca"), issue("server", signed), issue("alice", signed)];
  const files = { "cert-file": "server.crt", "key-file": "server.key", "trusted-ca-file": "ca.crt" };
  const [url, options] = [freeUrl("https"), Object.entries(files).map(([flag, name]) => `--${flag}=${join(directory, name)}`)];
  const [plain] = await startMembers(suite, 1, { scheme: "http", options, otherUrls: [url] });
  await support.enableAuth(plain.url);
  const tls = { ca, ...alice };

  await suite.test("a certificate logs in, for calls, watches and WebSockets", async ({ signal }) => {
    const client = new Client(url, { tls, ...PATIENT });
    const revision = await client.put("app/k", "v");
    assert.equal((await client.watch("app/", { since: revision - 1, signal }).next()).value.user, "alice");
    for (const endpoint of [url, url.replace("https", "wss")]) await untilShown(mirror(endpoint, "app/", { tls, signal }), "app/k", "v");
  });

  await suite.test("a server that is not trusted gets no write", async () => {
    for (const [endpoint, untrusted] of [[url, alice], [url, { ...alice, ca: issue("other").cert }], [plain.url.replace("http", "https"), tls]]) {
      const write = new Client(endpoint, { tls: untrusted, timeout: 2 }).put("app/untrusted", "");
      await assert.rejects(write, { code: "unreachable", message: /certificate|SSL|TLS/ });
    }
    assert.equal(await new Client(url, { tls, ...PATIENT }).get("app/untrusted"), undefined);
  });

  await suite.test("a client without a certificate is refused", async () => {
    await assert.rejects(new Client(url, { tls: { ca }, timeout: 2 }).get("app/k"), { name: "Refused", code: "unreachable" });
  });

  await suite.test("mistakes fail at once", () => {
    const mistakes = [{ ca: join(directory, "ca.crt") }, { cert: alice.cert }, { ...alice, key: server.key }, { ca: 1 }, { CA: ca }, true, null];
    for (const mistake of mistakes) assert.throws(() => new Client(url, { tls: mistake }), TypeError);
    assert.throws(() => new Client([url, plain.url], { tls }), /https/);
  });
});
