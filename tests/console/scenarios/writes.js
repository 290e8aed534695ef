// Writes must neither lose nor damage data.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { centralScenario, scenario } from "../harness.js";

const LEASE = "9223372036854775807";

centralScenario("two tabs edit one key and lose nothing", { failures: /412/ }, async ({ member, open }) => {
  await member.put("key", "original");
  const [first, second] = [await open("keys/key?edit"), await open("keys/key?edit")];
  await second.fill("Value", "second text");
  await first.save("first text");
  await second.sees("changed since you started");
  await second.click("Review and save", "Save");
  await second.sees("+ first text", "+ second text");
  await second.click("Keep editing");
  await second.seesValue("second text");
  await second.click("Review and save", "Save");
  await second.sees("+ first text");
  await member.put("key", "third text");
  await second.click("Overwrite with mine");
  await second.sees("+ third text");
  assert.deepEqual(await member.content(), { key: "third text" });
  await second.click("Overwrite with mine");
  await first.seesValue("second text");
});

scenario("a new key does not replace an existing one", { failures: /412/ }, async ({ member, open }) => {
  await member.put("a.json", "{}");
  const tab = await open("keys/?new");
  await tab.fill("Name", "a.json");
  await tab.fill("Value", "{");
  await tab.click("Review and save");
  await tab.sees("not valid JSON");
  await tab.click("Save", "Use current");
  await tab.click("Original");
  await tab.seesValue("{}");
});

centralScenario("a new key has a TTL, and a bad TTL loses no text", { failures: /40[01]/ }, async ({ member, open }) => {
  await member.addUser("anna", "developer", ["READWRITE", "app/"]);
  await member.enableAuthentication();
  const tab = await open("keys/app/?new");
  await tab.logIn("anna");
  await tab.fill("Name", "session");
  await tab.fill("Value", "typed");
  for (const [ttl, reason] of [["0", "the shortest"], ["-1", "expected a duration"], ["9€&lease=1", "expected a duration"]]) {
    await tab.fill("TTL", ttl);
    await tab.click("Review and save", "Save");
    await tab.sees(`The TTL is "${ttl}": ${reason}`);
    await tab.click("Cancel");
    await tab.seesValue("typed");
  }
  assert.deepEqual(await member.content(), {});
  await tab.fill("TTL", " 1h30m ");
  await tab.click("Review and save", "Save");
  await tab.sees("The key expires in 1.5 h");
  await tab.click("Edit");
  await tab.seesValue("typed");
  assert.equal(await tab.page.getByLabel("TTL").count(), 0);
  await tab.save("edited");
  await tab.seesValue("edited");
  await tab.control("Edit").waitFor();
  assert.deepEqual(await member.content(), { "app/session": "edited" });
  assert.equal(await member.grantedTtl("app/session"), "5400");
});

scenario("a new key with a TTL replaces an existing one only on request", { failures: /412/ }, async ({ member, open }) => {
  await member.call("lease/grant", { ID: LEASE, TTL: 3600 });
  await member.put("key", "theirs", LEASE);
  const tab = await open("keys/?new");
  await tab.fill("Name", "key");
  await tab.fill("TTL", "600");
  await tab.save("mine");
  await tab.sees("+ theirs", "TTL: 600");
  assert.equal(await member.leaseOf("key"), LEASE);
  await tab.click("Overwrite with mine");
  await tab.sees("Saved as revision");
  assert.equal(await member.grantedTtl("key"), "600");
});

scenario("As curl has the write of the editor", {}, async ({ member, open }) => {
  async function copyCommand() {
    await tab.click("As curl");
    const command = await tab.top.locator("pre").first().innerText();
    await tab.click("Close");
    return () => JSON.parse(execFileSync("sh", ["-c", `${command} -sS`]));
  }
  const value = "@it's $HOME\n";
  const tab = await open("keys/?new");
  await tab.fill("Name", "it's");
  await tab.fill("Value", value);
  await tab.fill("TTL", "10m");
  const create = await copyCommand();
  assert.deepEqual([create().ttl, create().status], [600, 412]);
  await member.put("binary", "\0", await member.leaseOf("it's"));
  await tab.row("binary").click();
  await tab.click("Edit");
  await tab.fill("Value in hexadecimal", "00 ff 0d");
  const change = await copyCommand();
  assert.deepEqual([change().revision, change().status], [4, 412]);
  assert.deepEqual(await member.content(), { "it's": value, binary: "\0\xff\r" });
  assert.equal(await member.grantedTtl("binary"), "600");
});

centralScenario("edits keep line endings, byte order marks, binary data and leases", {}, async ({ member, open }) => {
  await member.call("lease/grant", { ID: LEASE, TTL: 3600 });
  const cases = [
    ["windows", "\xef\xbb\xbfa\r\n", "ä\n", "\xef\xbb\xbfa\r\n\xc3\xa4\r\n"],
    ["mixed", "a\r\nb\n", "63", "a\r\nb\nc"],
    ["binary", "\0\xff", "80", "\0\xff\x80"],
  ];
  const tab = await open("");
  for (const [key, before, typed, after] of cases) {
    await member.put(key, before, LEASE);
    await tab.row(key).click();
    await tab.click("Edit");
    await tab.save(await tab.page.getByLabel("Value").inputValue() + typed);
    await tab.sees("Saved as revision");
    assert.equal((await member.content())[key], after);
  }
  await tab.click("Undo", "Undo the change");
  await tab.seesValue("00 ff\n");
  assert.equal((await member.call("lease/timetolive", { ID: LEASE, keys: true })).keys.length, cases.length);
});

scenario("a draft survives navigation", {}, async ({ member, open }) => {
  await member.put("key", "stored");
  const tab = await open("keys/key?edit");
  await tab.fill("Value", "draft");
  await tab.click("Users");
  await tab.page.goBack();
  await tab.seesValue("draft");
  await tab.click("Discard", "Edit");
  await tab.seesValue("stored");
});

scenario("the history restores a deleted key", { failures: /404/ }, async ({ member, open }) => {
  for (const value of ["one", "two"]) await member.put("key", value);
  const tab = await open("keys/key");
  await tab.click("Delete");
  await tab.sees("1 deleted");
  await tab.click("Delete", "History");
  await tab.row("2").click();
  await tab.click("Restore this version…", "Restore");
  await tab.row("5").waitFor();
  assert.deepEqual(await member.content(), { key: "one" });
});

scenario("a folder of 300 keys is deleted and restored", {}, async ({ member, open }) => {
  await member.fill(300, i => [`app/${i}\xff`, `\0${i}`]);
  // These values do not fit into one request.
  for (const i of [0, 1, 2]) await member.put(`app/${i}\xff`, "x".repeat(700_000));
  await member.put("app0", "outside");
  const content = await member.content();
  const tab = await open("keys/app/");
  await tab.menu("Delete folder…");
  await tab.fill("to confirm", "other/");
  await tab.click("Delete");
  await tab.sees("does not match");
  await tab.fill("to confirm", "app/");
  await tab.click("Delete");
  await tab.sees("No keys here");
  assert.deepEqual(await member.content(), { app0: "outside" });
  await tab.click("Undo");
  await tab.sees("300 new");
  await tab.click("Undo the changes");
  await tab.sees("Changed 300 keys");
  assert.deepEqual(await member.content(), content);
});

centralScenario("a change after the preview stops a delete and a restore", { failures: /412/ }, async ({ member, open }) => {
  await member.call("lease/grant", { ID: LEASE, TTL: 3600 });
  await member.put("app/lock", "", LEASE);
  const revision = await member.put("app/a", "1");
  await member.call("lease/revoke", { ID: LEASE });
  const tab = await open("keys/app/");
  await tab.menu("Delete folder…");
  await tab.sees("Delete 1 key");
  await member.put("app/b", "2");
  await tab.click("Delete");
  await tab.sees("Another client");
  await tab.click("Cancel");
  await tab.menu("Restore…");
  await tab.fill("Revision", String(revision));
  await tab.click("Preview");
  await tab.sees("1 deleted", "1 whose lease has ended");
  await member.put("app/b", "3");
  await tab.click("Restore");
  await tab.sees("Another client");
  assert.deepEqual(await member.content(), { "app/a": "1", "app/b": "3" });
});

scenario("a downloaded folder is uploaded to another one", {}, async ({ member, open }) => {
  const content = { "a/\xff": "\0\xfe", "a/same": "1", "a/x": "", "b/same": "1", "b/x": "old", "b/own": "2" };
  for (const pair of Object.entries(content)) await member.put(...pair);
  const tab = await open("keys/a/");
  const [download] = await Promise.all([tab.page.waitForEvent("download"), tab.menu("Download as JSON")]);
  await tab.goto("keys/b/");
  await tab.menu("Upload…");
  await tab.page.setInputFiles("[type=file]", await download.path());
  await tab.click("Preview");
  await tab.sees("1 new", "1 changed", "1 unchanged");
  await tab.click("Upload");
  await tab.sees("Changed 2 keys");
  assert.deepEqual(await member.content(), { ...content, "b/\xff": "\0\xfe", "b/x": "" });
  await member.put("b/own", "3");
  await tab.click("Undo", "Undo your changes");
  await tab.row("x").getByText("old").waitFor();
  assert.deepEqual(await member.content(), { ...content, "b/own": "3" });
});

centralScenario("the console and the command line read the files of each other", {}, async ({ member, open }) => {
  const revgate = (...words) => execFileSync(process.env.REVGATE, [...words, "--endpoint", member.url]);
  const content = { "a/": "folder", "a/\xff": "\0\xfe", "a/b/c": "\xc3\xa9\r\n", "a/held": "" };
  for (const ID of [LEASE, 2]) await member.call("lease/grant", { ID, TTL: 3600 });
  for (const pair of Object.entries(content)) await member.put(...pair);
  await member.put("a/held", "", LEASE);
  await member.put("a/ended", "", 2);
  const buffer = revgate("export", "a/");
  await member.call("lease/revoke", { ID: 2 });
  revgate("del", "-r", "a/");
  await member.put("a/b/c", "other");
  const tab = await open("keys/a/");
  await tab.menu("Upload…");
  await tab.page.setInputFiles("[type=file]", { name: "a.jsonl", mimeType: "text/plain", buffer });
  await tab.click("Preview", "Upload");
  await tab.sees("Changed 4 keys");
  assert.deepEqual(await member.content(), content);
  assert.equal(await member.leaseOf("a/held"), LEASE);

  const [download] = await Promise.all([tab.page.waitForEvent("download"), tab.menu("Download as JSON")]);
  revgate("del", "-r", "a/");
  revgate("import", "a/", await download.path(), "--yes");
  assert.deepEqual(await member.content(), content);
});

scenario("a restore uses the old lease unless it has ended", {}, async ({ member, open }) => {
  for (const ID of [1, 2, 3]) await member.call("lease/grant", { ID, TTL: 3600 });
  const leases = { permanent: 0, alive: 1, ended: 2, same: 0 };
  const keys = Object.keys(leases);
  for (const key of keys) await member.put(key, "old", leases[key]);
  for (const key of keys) await member.put(key, key === "same" ? "old" : "new", 3);
  await member.call("lease/revoke", { ID: 2 });
  const tab = await open("keys/");
  await tab.menu("Restore…");
  await tab.fill("Revision", "5");
  await tab.click("Preview");
  await tab.sees("Restore the store to revision 5", "(no lease)");
  await tab.click("Restore");
  await tab.sees("Changed 4 keys");
  assert.deepEqual(await Promise.all(keys.map(key => member.leaseOf(key))), [undefined, "1", "3", undefined]);
});

scenario("a restore deletes no key of a lock or of a running program", {}, async ({ member, open }) => {
  await member.call("lease/grant", { ID: LEASE, TTL: 3600 });
  const revision = await member.put("old", "value");
  await member.put("registered", "", LEASE);
  for (const key of ["state/0", "list/0", "list/1"]) await member.put(key, "");
  const tab = await open("keys/");
  await tab.menu("Restore…");
  await tab.fill("Revision", String(revision));
  await tab.click("Preview");
  await tab.sees("2 deleted", "2 skipped (in use)");
  await tab.click("Restore");
  await tab.sees("Changed 2 keys");
  assert.equal(await member.leaseOf("registered"), LEASE);
});

scenario("an upload keeps the current lease", {}, async ({ member, open }) => {
  await member.call("lease/grant", { ID: LEASE, TTL: 3600 });
  await member.put("key", "old", LEASE);
  const tab = await open("keys/");
  await tab.menu("Upload…");
  const file = { name: "a.json", mimeType: "application/json", buffer: Buffer.from('{"key":"new"}') };
  await tab.page.setInputFiles("[type=file]", file);
  await tab.click("Preview", "Upload");
  await tab.sees("Changed 1 key");
  assert.equal(await member.leaseOf("key"), LEASE);
});

scenario("the undo of a folder delete keeps later writes", {}, async ({ member, open }) => {
  for (const key of ["app/a", "app/b"]) await member.put(key, "old");
  const tab = await open("keys/app/");
  await tab.menu("Delete folder…");
  await tab.click("Delete");
  await tab.sees("Deleted 2 keys");
  for (const key of ["app/b", "app/c"]) await member.put(key, "new");
  await tab.click("Undo");
  await tab.sees("1 new", "1 skipped (changed since)");
  await tab.click("Undo the changes");
  await tab.sees("Changed 1 key");
  assert.deepEqual(await member.content(), { "app/a": "old", "app/b": "new", "app/c": "new" });
});

scenario("a write that fails after its dialog was closed is reported", { failures: /412/ }, async ({ member, open }) => {
  for (const value of ["one", "two"]) await member.put("key", value);
  const tab = await open("keys/key");
  let release;
  const released = new Promise(resolve => release = resolve);
  await tab.page.route(/idempotency_ttl/, async route => {
    await released;
    await route.continue();
  });
  await tab.click("History", "Undo this change…", "Undo the change");
  await tab.page.goBack();
  await tab.page.locator("dialog").waitFor({ state: "detached" });
  await member.put("key", "three");
  release();
  await tab.sees("Undo the change of key in revision 3 failed. Another client has changed key");
});

scenario("a revoke fails if a key was attached after the preview", {}, async ({ member, open }) => {
  await member.call("lease/grant", { ID: LEASE, TTL: 3600 });
  const tab = await open("leases");
  await tab.click("Revoke");
  await tab.sees("This deletes 0 keys");
  await member.put("late", "value", LEASE);
  await tab.click("Revoke");
  await tab.sees("Another client");
  assert.deepEqual(await member.content(), { late: "value" });
});

scenario("an undo warns about later changes", {}, async ({ member, open }) => {
  for (const value of ["one", "two", "three"]) await member.put("key", value);
  const tab = await open("changes/");
  await tab.click(/two → three/, "Undo this change…");
  await tab.sees("Undo the change of key in revision 4");
  assert.equal(await tab.page.getByText("later changes").count(), 0);
  await tab.click("Cancel", /one → two/, "Undo this change…");
  await tab.sees("also undoes later changes");
});

scenario("the draft of a new key stays in its folder", {}, async ({ open }) => {
  const tab = await open("keys/app/?new");
  await tab.fill("Value", "draft");
  await tab.click("store", "New key");
  await tab.seesValue("");
  await tab.page.evaluate(() => history.go(-2));
  await tab.seesValue("draft");
});
