// Members of revgate, proxies with faults, and waiting for conditions.
// With TLS_KEY, members and proxies use TLS, with the certificate in NODE_EXTRA_CA_CERTS.
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import tls from "node:tls";
import { fileURLToPath } from "node:url";

export const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
export const ALICE = { user: "alice", password: "secret" };
/** Long enough for a busy machine. Tests of the timeout itself set a short one. */
export const PATIENT = { timeout: 60 };

const { TLS_KEY, NODE_EXTRA_CA_CERTS: CERTIFICATE } = process.env;
const SCHEME = TLS_KEY ? "https" : "http";
const TLS_FLAGS = TLS_KEY ? [`--cert-file=${CERTIFICATE}`, `--key-file=${TLS_KEY}`] : [];
const IDENTITY = TLS_KEY ? { cert: readFileSync(CERTIFICATE), key: readFileSync(TLS_KEY) } : {};
const { createServer, request } = TLS_KEY ? https : http;
const { connect } = TLS_KEY ? tls : net;

export const freeUrl = (scheme = SCHEME) => `${scheme}://127.0.0.1:${Number(execFileSync(join(ROOT, "tests/free-port")))}`;

export async function until(condition) {
  for (const deadline = Date.now() + 60_000; Date.now() < deadline; await sleep(20)) {
    const result = await condition();
    if (result) return result;
  }
  throw new Error(`gave up waiting for ${condition}`);
}

export function temporaryDirectory(context) {
  const directory = mkdtempSync(join(tmpdir(), "revgate-client-"));
  context.after(() => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }));
  return directory;
}

/** Starts a cluster that ends with the test. */
export async function startMembers(context, size = 1, { scheme = SCHEME, options = TLS_FLAGS, otherUrls = [] } = {}) {
  const members = Array.from({ length: size }, (_, index) => ({ name: `m${index}`, url: freeUrl(scheme), peer: freeUrl("http") }));
  context.after(() => Promise.all(members.map((member) => member.kill())));
  const directory = temporaryDirectory(context);
  const cluster = members.map(({ name, peer }) => `${name}=${peer}`).join();
  for (const member of members) {
    const flags = [
      ...[`--name=${member.name}`, `--data-dir=${join(directory, member.name)}`, "--bcrypt-cost=4"],
      ...[`--listen-client-urls=${[member.url, ...otherUrls]}`, `--listen-peer-urls=${member.peer}`],
      ...[`--initial-advertise-peer-urls=${member.peer}`, `--initial-cluster=${cluster}`],
    ];
    member.child = spawn(process.env.REVGATE, ["serve", ...flags, ...options], { stdio: "ignore" });
    const exit = once(member.child, "exit");
    member.kill = () => {
      member.child.kill("SIGKILL");
      return exit;
    };
  }
  for (const { url } of members) await until(() => fetch(`${url}/readyz`).then(({ ok }) => ok, () => false));
  return members;
}

export async function call(url, path, body = {}, token = "") {
  const headers = token ? { Authorization: token } : {};
  const response = await fetch(`${url}/v3/${path}`, { method: "POST", body: JSON.stringify(body), headers });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

export const tokenOf = async (url, name) => (await call(url, "auth/authenticate", { name, password: "secret" })).token;

/** Creates root, and alice, who may use `app/`. */
export async function enableAuth(url) {
  for (const name of ["root", "alice"]) {
    await call(url, "auth/user/add", { name, password: "secret" });
    await call(url, "auth/role/add", { name });
    await call(url, "auth/user/grant", { user: name, role: name });
  }
  const perm = { permType: "READWRITE", key: btoa("app/"), range_end: btoa("app0") };
  await call(url, "auth/role/grant", { name: "alice", perm });
  await call(url, "auth/enable");
}

/** Ends all tokens of alice. */
export async function setPassword(url, password) {
  await call(url, "auth/user/changepw", { name: "alice", password }, await tokenOf(url, "root"));
}

export const faults = {
  /** The member gets the request, and the client gets no response. */
  loseResponse: async ({ forward, response }) => {
    await once((await forward()).resume(), "end");
    response.destroy();
  },
  loseRequest: ({ response }) => response.destroy(),
  hang: () => {},
  respond: (status, body, headers) => (exchange) => exchange.response.writeHead(status, headers).end(body),
};
faults.problem = (status, code, detail = code) => faults.respond(status, JSON.stringify({ status, code, detail }));
faults.unavailable = faults.problem(503, "unavailable", "no leader");
faults.unsupported = faults.problem(400, "idempotency_unsupported");

/** A write with an idempotency key, and a transaction without one. */
export const [KEYED, PLAIN] = [/^POST \/kv\?idempotency_ttl=/, /^POST \/kv$/];

/**
 * Starts a proxy. `inject` applies a fault to the next requests whose method and URL match a pattern. A WebSocket has
 * the method SOCKET, and can lose its request or its response, or wait for the action in `before`.
 */
export async function startProxy(context, target) {
  const [seen, rules, keys] = [[], [], []];
  const takeFault = (line) => {
    const rule = rules.find(({ pattern, times }) => times > 0 && pattern.test(line));
    if (rule) rule.times--;
    return rule?.fault;
  };
  const server = createServer(IDENTITY, async (incoming, response) => {
    const { method, url, headers } = incoming;
    seen.push(`${method} ${url}`);
    if (headers["idempotency-key"]) keys.push(JSON.parse(headers["idempotency-key"]));
    const forward = () =>
      new Promise((resolve) => {
        const outgoing = request(target + url, { method, headers, agent: false }, resolve);
        outgoing.on("error", () => response.destroy());
        response.on("close", () => outgoing.destroy());
        incoming.pipe(outgoing);
      });
    const pass = async () => {
      const answer = await forward();
      const { connection: _, ...kept } = answer.headers;
      answer.on("error", () => response.destroy()).pipe(response.writeHead(answer.statusCode, kept));
    };
    const fault = takeFault(`${method} ${url}`);
    await (fault ? fault({ forward, pass, response }) : pass());
  });
  const tunnels = new Set();
  let dropsReports = false;
  server.on("upgrade", async ({ url, headers }, client) => {
    seen.push(`SOCKET ${url}`);
    const fault = takeFault(`SOCKET ${url}`);
    if (fault === faults.loseRequest) return client.destroy();
    await fault?.before?.();
    const member = connect(new URL(target).port, "127.0.0.1");
    const close = () => [client, member].map((end) => end.destroy());
    for (const end of [client, member]) end.on("error", close).on("close", close);
    member.write(`GET ${url} HTTP/1.1\r\n${Object.entries(headers).map((pair) => `${pair.join(": ")}\r\n`).join("")}\r\n`);
    client.pipe(member);
    member.on("data", (data) => {
      if (fault === faults.loseResponse && data.includes("revision")) close();
      else if (!(dropsReports && data.includes('"held"'))) client.write(data);
    });
    tunnels.add(close);
  });
  const cut = () => {
    server.closeAllConnections();
    for (const close of tunnels) close();
  };
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => cut(server.close()));
  return {
    url: `${SCHEME}://127.0.0.1:${server.address().port}`,
    server,
    /** The idempotency key of each request that had one. */
    keys,
    cut,
    inject: (pattern, fault, times = 1) => rules.push({ pattern, fault, times }),
    dropReports: () => {
      dropsReports = true;
    },
    mend: () => rules.splice(0),
    count: (pattern) => seen.filter((line) => pattern.test(line)).length,
  };
}

/** Starts a proxy for TCP. After `forget`, its open connections pass nothing and stay open, as behind a NAT that has restarted. */
export async function startBalancer(context, target) {
  const [clients, forgotten] = [new Set(), new WeakSet()];
  let accepted = 0;
  const server = net.createServer({ noDelay: true }, (client) => {
    const member = net.connect({ port: new URL(target).port, host: "127.0.0.1", noDelay: true });
    accepted++;
    clients.add(client);
    client.on("data", (data) => forgotten.has(client) || member.write(data));
    member.on("data", (data) => forgotten.has(client) || client.write(data));
    client.on("error", () => {}).on("close", () => clients.delete(client) && member.destroy());
    member.on("error", () => {}).on("close", () => forgotten.has(client) || client.end());
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => {
    server.close();
    for (const client of clients) client.destroy();
  });
  return {
    url: `${new URL(target).protocol}//127.0.0.1:${server.address().port}`,
    accepted: () => accepted,
    /** Returns the number of forgotten connections that the client has not closed. */
    dead: () => [...clients].filter((client) => forgotten.has(client)).length,
    forget() {
      for (const client of clients) forgotten.add(client);
    },
  };
}

/** Runs a module with `Client` and `mirror` in another process, and returns its output. This process is blocked meanwhile. */
export function runBlocking(program, ...flags) {
  const module = `import { Client, mirror } from "${ROOT}/clients/javascript/revgate.mjs"; ${program}`;
  return execFileSync(process.execPath, [...flags, "--input-type=module", "-e", module], { encoding: "utf8", timeout: 120_000 });
}
