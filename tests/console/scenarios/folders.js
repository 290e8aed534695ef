// A folder changes in one revision, on the condition that it is as the preview showed it.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";
import { inspectIfLong } from "../picture.js";

const file = content => ({ name: "a.json", mimeType: "application/json", buffer: Buffer.from(JSON.stringify(content)) });
const pairs = (count, pair) => Object.fromEntries(Array.from({ length: count }, (_, i) => pair(i)));

async function previewUpload(tab, content) {
  await tab.menu("Upload…");
  await tab.page.setInputFiles("[type=file]", file(content));
  await tab.click("Preview");
}

async function previewRestore(tab, revision) {
  await tab.menu("Restore…");
  await tab.fill("Revision", String(revision));
  await tab.click("Preview");
}

async function previewCopy(tab, item, name) {
  await tab.menu(item);
  await tab.fill(/name/i, name);
  await tab.click("Preview");
}

/** Clicks a button, waits for the notice, and checks the number of new revisions. */
async function confirm(tab, member, name, notice, revisions = 1) {
  const before = await member.revision();
  await tab.click(name);
  await tab.page.locator("dialog").waitFor({ state: "detached" });
  await tab.sees(notice);
  assert.equal(await member.revision() - before, revisions);
}

centralScenario("an upload, its undo and a restore each take one revision", {}, async ({ member, open }) => {
  await member.fill(300, i => [`app/${i}`, "old"]);
  const old = await member.content();
  const tab = await open("keys/app/");
  await previewUpload(tab, pairs(400, i => [i, "new"]));
  await confirm(tab, member, "Upload", "Changed 400 keys");
  const [uploaded, revision] = [await member.content(), await member.revision()];
  await tab.click("Undo");
  await confirm(tab, member, "Undo your changes", "Changed 400 keys");
  assert.deepEqual(await member.content(), old);
  await previewRestore(tab, revision);
  await confirm(tab, member, "Restore", "Changed 400 keys");
  assert.deepEqual(await member.content(), uploaded);
});

scenario("any change in the folder after the preview stops a write", { failures: /412/ }, async ({ member, open }) => {
  await member.put("app/a", "old");
  await member.put("app/a", "new");
  const tab = await open("keys/app/");
  for (const [start, verb] of [
    [() => previewRestore(tab, 2), "Restore"],
    [() => previewUpload(tab, { a: "uploaded" }), "Upload"],
    [() => previewCopy(tab, "Copy to…", "copy"), "Copy"],
    [() => previewCopy(tab, "Rename…", "renamed"), "Rename"],
    [() => tab.menu("Delete folder…"), "Delete"],
  ]) {
    await start();
    await tab.control(verb).waitFor();
    await member.put("app/passing", "");
    await member.delete("app/passing");
    await tab.click(verb);
    await tab.sees("Another client has changed app/passing since the preview");
    assert.deepEqual(await member.content(), { "app/a": "new" });
    assert.ok(await tab.control(verb).isDisabled(), verb);
    await tab.click("Cancel");
  }
  await previewRestore(tab, 2);
  await tab.sees("1 changed");
  await member.put("other/a", "");
  await confirm(tab, member, "Restore", "Changed 1 key");
});

scenario("a restore of the store takes one revision, and spares live keys", {}, async ({ member, open }) => {
  await member.fill(12_000, i => [`app/${i}`, "old"]);
  for (const key of ["top", "app/", "app/\xff"]) await member.put(key, "old");
  const [old, revision] = [await member.content(), await member.revision()];
  await member.fill(12_000, i => [`app/${i}`, "new"]);
  for (const key of ["top", "app/", "app/\xff", "created/a"]) await member.put(key, "new");
  await member.call("lease/grant", { ID: 1, TTL: 3600 });
  await member.put("app/live", "", 1);
  const tab = await open("keys/");
  await previewRestore(tab, revision);
  await tab.sees("12,003 changed", "1 deleted", "1 skipped (in use)");
  await confirm(tab, member, "Restore", "Changed 12,004 keys");
  assert.deepEqual(await member.content(), { ...old, "app/live": "" });
});

const tooLarge = { failures: /413|507/ };

scenario("an upload above the limit is refused with its size, or runs in steps", tooLarge, async ({ member, open }) => {
  const tab = await open("keys/app/");
  await previewUpload(tab, pairs(40, i => [i, "x".repeat(2 ** 19)]));
  await tab.click("Upload");
  await tab.sees("40 keys with 20 MiB do not fit into one revision");
  await inspectIfLong(tab, "too-large");
  await tab.click("Cancel");
  await previewUpload(tab, pairs(10_001, i => [i, "x"]));
  await tab.click("Upload");
  await tab.sees(/10,001 keys with .* do not fit into one revision/);
  assert.deepEqual(await member.content(), {});

  let writes = 0;
  const full = { status: 507, json: { code: "no_space", detail: "The disk is full." } };
  await tab.page.route(/idempotency_ttl/, route => ++writes === 2 ? route.fulfill(full) : route.fallback());
  await tab.click("Write in steps");
  await tab.sees(/Stopped after 5,\d+ of 10,001 keys: The disk is full/);
  await confirm(tab, member, "Write in steps", "Changed 10,001 keys");
  await tab.click("Undo");
  await confirm(tab, member, "Undo your changes", "Changed 10,001 keys");
  assert.deepEqual(await member.content(), {});
});

scenario("an upload above the limit is refused after a lost response too", { failures: /413|ERR_FAILED/ }, async ({ member, open }) => {
  const tab = await open("keys/app/");
  await previewUpload(tab, pairs(4, i => [i, "x".repeat(2 ** 19)]));
  await tab.page.route(/idempotency_ttl/, route => route.abort(), { times: 1 });
  await tab.click("Upload");
  await tab.sees("4 keys with 2 MiB do not fit into one revision");
  assert.deepEqual(await member.content(), {});
});

const held = { failures: /400/, release: "8086ecc" };

scenario("during the hold of an upgrade, one revision has up to 128 keys", held, async ({ member, open }) => {
  await member.logIn("password of root");
  await member.call("auth/disable");
  member.headers = {};
  for (const alarm of (await member.call("maintenance/alarm")).alarms ?? []) {
    await member.call("maintenance/alarm", { ...alarm, action: "DEACTIVATE" });
  }
  const held = async () => Object.keys(await member.content()).filter(key => key.startsWith("held/")).length;
  const tab = await open("keys/held/");
  await previewUpload(tab, pairs(128, i => [i, "first"]));
  await confirm(tab, member, "Upload", "Changed 128 keys");
  await previewUpload(tab, pairs(129, i => [i, "second"]));
  await tab.click("Upload");
  await tab.sees("129 keys with", "The limit for this change is 128 keys");
  assert.equal(await held(), 128);
  await confirm(tab, member, "Write in steps", "Changed 129 keys", 2);
  await tab.menu("Delete folder…");
  await tab.fill("to confirm", "held/");
  await confirm(tab, member, "Delete", "Deleted 129 keys");
  await tab.click("Undo", "Undo the changes");
  await confirm(tab, member, "Write in steps", "Changed 129 keys", 2);
  assert.equal((await member.content())["held/128"], "second");
});

centralScenario("a folder is copied and renamed, and both are undone", {}, async ({ member, open }) => {
  await member.fill(200, i => [`staging/${i}`, "new"]);
  for (const [key, value] of [["0", "new"], ["1", "old"], ["surplus", "old"]]) await member.put(`prod/${key}`, value);
  const content = await member.content();
  const staging = pairs(200, i => [`staging/${i}`, "new"]);
  const tab = await open("keys/staging/");
  await previewCopy(tab, "Copy to…", "prod");
  await tab.sees("Copy staging/ to prod/", "prod/ exists", "198 new", "1 changed", "1 deleted", "1 unchanged");
  await inspectIfLong(tab, "copy");
  await confirm(tab, member, "Copy", "Changed 200 keys");
  assert.deepEqual(await member.content(), { ...staging, ...pairs(200, i => [`prod/${i}`, "new"]) });
  await tab.click("Undo");
  await confirm(tab, member, "Undo your changes", "Changed 200 keys");
  assert.deepEqual(await member.content(), content);

  await previewCopy(tab, "Rename…", "next/");
  await tab.sees("200 new", "200 deleted");
  await confirm(tab, member, "Rename", "Renamed staging/ to next/ (200 keys)");
  assert.equal(new URL(tab.page.url()).pathname, "/console/keys/next/");
  assert.deepEqual(Object.keys(await member.content()).filter(key => !key.startsWith("prod/")),
    Object.keys(staging).sort().map(key => key.replace("staging", "next")));
  await tab.click("Undo");
  await confirm(tab, member, "Undo your changes", "Changed 400 keys");
  assert.deepEqual(await member.content(), content);
});

scenario("a copy keeps or drops leases, and a rename keeps them", { failures: /404/ }, async ({ member, open }) => {
  const { lease } = await member.putWithTtl("a/key", "\0binary", 3600);
  const tab = await open("keys/a/");
  await previewCopy(tab, "Copy to…", "kept");
  await tab.sees(`(lease ${lease})`);
  await confirm(tab, member, "Copy", "Changed 1 key");
  await tab.menu("Copy to…");
  await tab.fill("Name", "dropped");
  await tab.top.getByLabel("Drop leases").check();
  await tab.click("Preview");
  await confirm(tab, member, "Copy", "Changed 1 key");
  for (const [item, verb, name, notice, shown] of [
    ["Copy to…", "Copy", "a/copy", "Changed 1 key", "a/key"],
    ["Rename…", "Rename", "a/renamed", "Renamed a/key to a/renamed.", "a/renamed"],
  ]) {
    await tab.goto("keys/a/key");
    await tab.page.locator(".detail").getByText(item).click();
    await tab.fill(/name/i, name);
    await tab.click("Preview");
    await confirm(tab, member, verb, notice);
    assert.equal(new URL(tab.page.url()).pathname, `/console/keys/${shown}`);
  }
  const keys = ["a/copy", "a/renamed", "dropped/key", "kept/key"];
  assert.deepEqual(await member.content(), Object.fromEntries(keys.map(key => [key, "\0binary"])));
  assert.deepEqual(await Promise.all(keys.map(key => member.leaseOf(key))), [lease, lease, undefined, lease]);
  await tab.click("Undo");
  await confirm(tab, member, "Undo your changes", "Changed 2 keys");
  assert.deepEqual([await member.leaseOf("a/key"), (await member.content())["a/renamed"]], [lease, undefined]);
});

scenario("a copy and a rename warn of the keys that are in use", {}, async ({ member, open }) => {
  for (const key of ["a/list/0", "a/list/1", "a/session"]) await member.put(key, "value");
  const tab = await open("keys/a/");
  await previewCopy(tab, "Copy to…", "b");
  await tab.sees("3 new");
  assert.equal(await tab.top.getByRole("alert").count(), 0);
  await tab.click("Cancel");
  for (const key of ["a/lock", "b/own"]) await fetch(`${member.url}/lock/${key}`, { method: "PUT", body: "anna" });
  for (const key of ["b/session", "b/surplus"]) await member.putWithTtl(key, "live", 3600);
  for (const item of ["Copy to…", "Rename…"]) {
    await previewCopy(tab, item, "b");
    await tab.sees("b/ exists", /4 keys with a lease or of a lock.*: a\/lock\/0, b\/own\/0, b\/session, b\/surplus\./);
    await inspectIfLong(tab, "copy-in-use");
    await tab.click("Cancel");
  }
});

scenario("a copy to a wrong name is refused before its preview", { failures: /40[13]/ }, async ({ member, open }) => {
  await member.put("app/a/key", "value");
  await member.addUser("anna", "developer", ["READ", "app/"], ["READWRITE", "own/"]);
  await member.enableAuthentication();
  const tab = await open("keys/app/a/");
  await tab.logIn("anna");
  await tab.menu("Copy to…");
  for (const [name, reason] of [
    ["app/a", "Enter another name"], ["app/a/b", "lies inside"], ["app", "lies inside"],
    ["app/b", "do not allow you to read and write app/b/"], ["other", "do not allow you to read and write other/"],
  ]) {
    await tab.fill("Name", name);
    await tab.click("Preview");
    await tab.sees(reason);
  }
  await tab.fill("Name", "own/a");
  await tab.click("Preview");
  await confirm(tab, member, "Copy", "Changed 1 key");
  await tab.goto("keys/app/a/key");
  await tab.page.locator(".detail").getByText("Copy to…").click();
  await tab.fill("Name", "own/");
  await tab.click("Preview");
  await tab.sees("Enter the name of a key");
});

scenario("a folder without keys is an error", {}, async ({ member, open }) => {
  await member.put("prod/key", "value");
  const tab = await open("keys/prdo/");
  await previewRestore(tab, 2);
  await tab.sees("There are no keys in prdo/, neither now nor in revision 2");
  await tab.click("Cancel");
  await previewCopy(tab, "Copy to…", "prod");
  await tab.sees("There are no keys in prdo/");
  await tab.click("Cancel");
  for (const item of ["Delete folder…", "Download as JSON"]) {
    await tab.menu(item);
    await tab.sees("There are no keys in prdo/");
    await tab.click("Close");
  }
  await tab.goto("keys/prod/");
  await previewRestore(tab, 1);
  await tab.sees("1 deleted");
  await confirm(tab, member, "Restore", "Changed 1 key");
});

centralScenario("Changes undoes the deletion of a small and of a large folder", { failures: /404/ }, async ({ member, open }) => {
  await member.fill(3, i => [`app/few/${i}`, `${i}`]);
  await member.fill(500, i => [`app/many/${i}`, `${i}`]);
  const content = await member.content();
  const tab = await open(`changes/?since=${await member.revision()}`);
  for (const folder of ["app/few/", "app/many/"]) await member.deleteFolder(folder);
  await tab.click(/^delete app\/few\/1/);
  await tab.control("Undo for this key…").waitFor();
  await inspectIfLong(tab, "undo-revision");
  await tab.click("Undo the whole revision…");
  await confirm(tab, member, "Undo the changes", "Changed 3 keys");
  await tab.click("delete app/many/ 500 keys", "Undo the whole revision…");
  await confirm(tab, member, "Undo the changes", "Changed 500 keys");
  assert.deepEqual(await member.content(), content);
});

scenario("Changes undoes a rename, and a transaction across the store", { failures: /404/ }, async ({ member, open }) => {
  await member.fill(300, i => [`a/${i}`, `${i}`]);
  await member.put("top", "old");
  const content = await member.content();
  const tab = await open(`changes/?since=${await member.revision()}`);
  await member.transact({ put: "top", value: "new" }, { put: "other/key", value: "new" });
  await tab.click(/old → new/, "Undo the whole revision…");
  await confirm(tab, member, "Undo the changes", "Changed 2 keys");
  const { revision } = await member.transact({ move: "a/", to: "b/" });
  await tab.page.locator(`[data-row^="${revision} "]`).first().click();
  await tab.click("Undo the whole revision…");
  await tab.sees("in a/ and b/");
  await confirm(tab, member, "Undo the changes", "Changed 600 keys");
  assert.deepEqual(await member.content(), content);
});

centralScenario("the undo of a whole revision covers keys outside the shown folder", { failures: /404/ }, async ({ member, open }) => {
  const tab = await open();
  for (const [count, shown] of [[1, "live"], [3, "live"], [1500, "prod"]]) {
    await member.fill(count, i => [`web/prod/${i}`, `${i}`]);
    const content = await member.content();
    const { revision } = await member.transact({ move: "web/prod/", to: "web/live/" });
    await tab.goto(`changes/web/${shown}/?since=${revision - 1}`);
    await tab.page.locator(`[data-row^="${revision} "]`).first().click();
    await tab.click("Undo the whole revision…");
    await confirm(tab, member, "Undo the changes", `Changed ${(2 * count).toLocaleString("en")} keys`);
    assert.deepEqual(await member.content(), content);
  }
});

scenario("the undo of a revision says so if the user reads only a part", { failures: /40[134]/ }, async ({ member, open }) => {
  await member.fill(3, i => [`web/prod/${i}`, `${i}`]);
  const content = await member.content();
  const { revision } = await member.transact({ move: "web/prod/", to: "web/live/" });
  await member.addUser("anna", "live", ["READWRITE", "web/live/"]);
  await member.addUser("ben", "web", ["READWRITE", "web/"]);
  await member.enableAuthentication();
  let tab;
  for (const [user, folder] of [["anna", "web/live/"], ["ben", "web/"]]) {
    await tab?.page.close();
    tab = await open(`changes/web/live/?since=${revision - 1}`);
    await tab.logIn(user);
    await tab.click(/^put web\/live\/1/);
    await tab.control("Undo for this key…").waitFor();
    assert.equal(await tab.control(/whole/).count(), 0);
    await tab.click("Undo a part of the revision…");
    await tab.sees(`This covers only ${folder}, because`, "3 deleted");
  }
  await confirm(tab, member, "Undo the changes", "Changed 6 keys");
  assert.deepEqual(await member.content(), content);
});

scenario("a deleted folder above the limit of a copy comes back in steps", tooLarge, async ({ member, open }) => {
  const value = i => String(i).padEnd(2 ** 13, "x");
  await member.fill(9000, i => [`big/${i}`, value(i)]);
  const { revision } = await member.deleteFolder("big/");
  const tab = await open(`changes/?since=${revision - 1}`);
  await tab.click(/^delete .* 9,000 keys$/, "Undo the whole revision…", "Undo the changes");
  await tab.sees("9,000 keys with more than 64");
  await tab.click("Write in steps");
  await tab.page.getByText("Changed 9,000 keys").waitFor();
  for (const i of [0, 999, 8999]) assert.equal(await (await fetch(`${member.url}/kv/big/${i}`)).text(), value(i));
});
