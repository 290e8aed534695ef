// The console says what is true, in its own words, and its commands run as shown.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { resolve } from "node:path";
import { scenario } from "../harness.js";
import { TIMEOUT_MS, until } from "../member.js";
import { inspectIfLong } from "../picture.js";

const shell = (script, input) => String(execFileSync("sh", ["-ec", script], { input, timeout: TIMEOUT_MS }));
const refusals = { failures: /40[0134]|503/ };

scenario("Usage names a prefix that has grown and stopped", {}, async ({ member, open }) => {
  await member.put("app/first", "");
  const tab = await open("usage/");
  await tab.sees("measured no lasting growth");
  let count = 0;
  await until(async () => {
    await member.put(`app/${count++}`, "x".repeat(100));
    return tab.page.getByText("grows fastest").isVisible();
  });
  await tab.sees("app/ has grown in the last minute, but the store is not growing now");
  await inspectIfLong(tab, "usage-stopped");
});

scenario("Edit and Revoke appear only where the role allows them", refusals, async ({ member, open }) => {
  for (const key of ["app/theirs", "app/own/key"]) await member.putWithTtl(key, "value", 3600);
  await member.addUser("anna", "developer", ["READ", "app/"], ["WRITE", "app/own/"]);
  await member.enableAuthentication();
  const tab = await open("leases");
  await tab.logIn("anna");
  await tab.sees("app/theirs");
  const revocable = await tab.page.locator("li", { has: tab.page.getByText("Revoke") }).allInnerTexts();
  assert.deepEqual(revocable.map(text => text.match(/app\/\S+/)[0]), ["app/own/key"]);
  for (const [path, text, count] of [
    ["app/missing", "does not exist", 0], ["secret", "Cannot load", 0], ["app/theirs", "Download", 0],
    ["app/own/missing", "does not exist", 1], ["?prefix=app/&key=app/own/missing", "does not exist", 1],
  ]) {
    await tab.goto(`keys/${path}`);
    await tab.sees(text, /^(live|stale)$/);
    assert.equal(await tab.control("Edit").count(), count, path);
    await tab.press("e");
    assert.equal(tab.page.url().includes("edit"), count > 0, path);
  }
});

scenario("As curl explains its token, and ends where an earlier page of Changes ends", refusals, async ({ member, open }) => {
  for (const value of ["one", "two", "three"]) await member.put("key", value);
  await member.enableAuthentication();
  const tab = await open("changes/");
  await tab.logIn("root");
  await tab.sees("two → three");
  for (const [until, expected] of [[3, ["one", "two"]], [4, ["one", "two", "three"]]]) {
    await tab.goto(`changes/?until=${until}`);
    await tab.sees("one → two");
    await tab.click("As curl");
    await tab.sees("$TOKEN is the token of a login");
    const [watch, login] = await tab.top.locator("pre").allTextContents();
    const lines = shell(`${login.replace("PASSWORD", "secret")}\n${watch}`).trim().split("\n");
    assert.deepEqual(lines.flatMap(line => JSON.parse(line).value ?? []), expected);
  }
  await inspectIfLong(tab, "curl");
});

scenario("Users shows commands that add a user", {}, async ({ member, open }) => {
  const tab = await open("users");
  await tab.sees("Add a user");
  const commands = await tab.page.locator("pre").innerText();
  shell(commands.replace(/^revgate/gm, resolve(process.env.REVGATE)), "secret\n");
  await tab.sees("roles: app", "reads and writes app/");
  await inspectIfLong(tab, "add-user");
  assert.deepEqual((await member.call("auth/user/list")).users, ["alice"]);
});

const cluster = { size: 3, flags: ["--election-timeout=2000"], failures: /401|50[34]/ };

scenario("a login without a quorum says why it fails", cluster, async ({ member, peers, open }) => {
  await member.enableAuthentication();
  const tab = await open("keys/");
  await tab.sees("Password");
  for (const peer of peers) await peer.kill();
  await tab.page.locator("header").getByText("no quorum").waitFor();
  await tab.logIn("root");
  await tab.sees("This member has no quorum, so it accepts no logins");
  await inspectIfLong(tab, "login-no-quorum");
});

scenario("errors lack the prefixes of etcd", { failures: /400|413/ }, async ({ member, open }) => {
  await member.put("key", "value");
  const tab = await open("keys/?revision=99");
  await tab.sees("Cannot load this view: The store has not reached this revision yet.");
  await tab.goto("keys/key?edit");
  await tab.save("x".repeat(2_200_000));
  await tab.sees(/^Request is too large/);
});

scenario("the open key shows the time and the author of its value", refusals, async ({ member, open }) => {
  await member.enableAuthentication();
  await member.put("key", "value");
  await member.call("kv/compaction", { revision: await member.put("other", "") });
  const tab = await open("keys/key");
  await tab.logIn("root");
  await tab.sees(/version 1 .* \d{4}-\d\d-\d\d \d\d:\d\d:\d\d\s+by root/s);
  await inspectIfLong(tab, "author");
});
