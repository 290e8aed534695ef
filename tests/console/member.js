// A revgate process for one scenario. Keys and values are strings with one character per byte.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { PeerProxy } from "./proxy.js";

export const TIMEOUT_MS = Number(process.env.CONSOLE_TIMEOUT_MS ?? 120_000);
const FREE_PORT = fileURLToPath(new URL("../free-port", import.meta.url));
const TXN_KEYS = 128;

/** Waits until a condition holds. */
export async function until(condition) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!await condition()) {
    assert.ok(Date.now() < deadline, `timed out: ${condition}`);
    await setTimeout(20);
  }
}

const freeUrl = () => `http://127.0.0.1:${Number(execFileSync(FREE_PORT))}`;

/** Returns a single member, or with `options.size` the members of a new cluster. */
export function createMembers(options) {
  if (!options.size) return [new Member(options)];
  const urls = Array.from({ length: options.size }, freeUrl);
  const all = `--initial-cluster=${urls.map((url, i) => `revgate-${i}=${url}`)}`;
  return urls.map((url, i) => {
    const own = freeUrl();
    const identity = [`--name=revgate-${i}`, `--listen-peer-urls=${own}`, `--initial-advertise-peer-urls=${url}`, all];
    return Object.assign(new Member({ flags: [...identity, ...options.flags] }), { proxy: new PeerProxy(url, own) });
  });
}

export class Member {
  directory = mkdtempSync(`${tmpdir()}/member-`);
  url = freeUrl();
  headers = {};

  /** `wrapper` is a command that runs the member. With `release`, the member upgrades the recorded store of that commit. */
  constructor({ flags = [], wrapper = [], release }) {
    if (release) {
      const archive = fileURLToPath(new URL(`../released/releases/${release}/stopped.tar.gz`, import.meta.url));
      execFileSync("tar", ["-xzf", archive], { cwd: this.directory });
      renameSync(`${this.directory}/default`, `${this.directory}/revgate.data`);
    }
    this.command = [
      ...wrapper, resolve(process.env.REVGATE), "serve", "--data-dir=revgate.data",
      `--listen-client-urls=${this.url}`, "--bcrypt-cost=4", "--wal-segment-bytes=4194304", ...flags,
    ];
  }

  async start() {
    let log = "";
    const [program, ...args] = this.command;
    this.process = spawn(program, args, { cwd: this.directory, stdio: ["ignore", "ignore", "pipe"] });
    this.process.stderr.on("data", text => log += text);
    this.exited = once(this.process, "close");
    await until(() => {
      assert.equal(this.process.exitCode, null, log);
      return fetch(`${this.url}/readyz`).then(response => response.ok, () => false);
    });
  }

  async kill(signal = "SIGKILL") {
    this.process.kill(signal);
    await this.exited;
  }

  async remove() {
    await this.kill();
    this.proxy?.server.close();
    rmSync(this.directory, { recursive: true, maxRetries: 5 });
  }

  async call(path, body = {}) {
    const init = { method: "POST", headers: this.headers, body: JSON.stringify(body) };
    const response = await fetch(`${this.url}/v3/${path}`, init);
    const json = await response.json();
    assert.ok(response.ok, `${path}: ${json.message}`);
    return json;
  }

  /** Returns the revision of the write. */
  async put(key, value, lease) {
    return Number((await this.call("kv/put", { key: btoa(key), value: btoa(value), lease })).header.revision);
  }

  /** Writes `count` keys in transactions. `pair` returns the key and the value for an index. */
  async fill(count, pair) {
    let next = 0;
    const encode = text => Buffer.from(text, "latin1").toString("base64");
    const writer = async () => {
      while (next < count) {
        const pairs = Array.from({ length: Math.min(TXN_KEYS, count - next) }, () => pair(next++).map(encode));
        await this.call("kv/txn", { success: pairs.map(([key, value]) => ({ request_put: { key, value } })) });
      }
    };
    await Promise.all(Array.from({ length: 16 }, writer));
  }

  delete(key) {
    return this.call("kv/deleterange", { key: btoa(key) });
  }

  /** Sends a write to /kv, and returns its result. */
  async #write(method, path, body) {
    const response = await fetch(`${this.url}/kv${path}`, { method, headers: this.headers, body });
    const json = await response.json();
    assert.ok(response.ok, `${path}: ${json.detail}`);
    return json;
  }

  putWithTtl(key, value, seconds) {
    return this.#write("PUT", `/${key}?ttl=${seconds}`, value);
  }

  deleteFolder(folder) {
    return this.#write("DELETE", `/${folder}?recursive`);
  }

  transact(...steps) {
    return this.#write("POST", "", JSON.stringify({ do: steps }));
  }

  async revision() {
    return Number((await this.call("kv/range", { key: "AA==" })).header.revision);
  }

  async leaseOf(key) {
    return (await this.call("kv/range", { key: btoa(key) })).kvs[0].lease;
  }

  async grantedTtl(key) {
    return (await this.call("lease/timetolive", { ID: await this.leaseOf(key) })).grantedTTL;
  }

  /** Returns all keys and values as an object. */
  async content() {
    const { kvs = [] } = await this.call("kv/range", { key: "AA==", range_end: "AA==" });
    return Object.fromEntries(kvs.map(({ key, value = "" }) => [atob(key), atob(value)]));
  }

  /** Adds a user with the password "secret" and one role. Each permission is a type and a folder. */
  async addUser(name, role, ...permissions) {
    await this.call("auth/user/add", { name, password: "secret" });
    await this.call("auth/role/add", { name: role });
    await this.call("auth/user/grant", { user: name, role });
    for (const [permType, folder] of permissions) {
      const perm = { permType, key: btoa(folder), range_end: btoa(folder.replace(/\/$/, "0")) };
      await this.call("auth/role/grant", { name: role, perm });
    }
  }

  async enableAuthentication() {
    await this.addUser("root", "root");
    await this.call("auth/enable");
    await this.logIn();
  }

  async logIn(password = "secret") {
    this.headers = {};
    this.headers.Authorization = (await this.call("auth/authenticate", { name: "root", password })).token;
  }
}
