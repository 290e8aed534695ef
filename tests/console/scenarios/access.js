// Logins, permissions, and the modes without writes.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";
import { inspectIfLong } from "../picture.js";

const WRITES = /^(New key|Create|Edit|Review|Delete|Rename|Upload|Restore|Undo|Revoke|Compact|Turn on|Set a quota)/;

/** Writes two versions of a key with a lease, in revisions 2 and 3. */
async function prepare(member) {
  await member.call("lease/grant", { ID: 1, TTL: 3600 });
  for (const value of ["old", "new"]) await member.put("app/key", value, 1);
}

async function assertNoWrites(tab, query = "") {
  const views = {
    "keys/app/key?edit": "Copy",
    "keys/app/key?history&version=2": "Compare with current",
    "keys/none/?new": "No keys here",
    "leases?": "app/key",
    "usage/?": "Quotas",
    "health?": "Database",
    "users?": "Roles",
    "changes/?until=3": "app/key",
  };
  for (const [path, text] of Object.entries(views)) {
    await tab.goto(path + query);
    await tab.sees(text);
    assert.deepEqual(await tab.page.locator("a, button").getByText(WRITES).allTextContents(), [], path);
    assert.equal(await tab.page.getByText("Copy to…").count(), 0, path);
  }
  await tab.click(/old → new/);
  await tab.sees("+ new");
  assert.equal(await tab.control(WRITES).count(), 0);
}

scenario("nothing can be written at an earlier revision", {}, async ({ member, open }) => {
  await prepare(member);
  const tab = await open("keys/app/key");
  await tab.click("rev 3");
  await tab.fill("Revision", "2");
  await tab.click("Show");
  await tab.seesValue("old");
  await tab.sees("1 change since");
  await tab.click("back to current", "Edit");
  await tab.seesValue("new");
  await assertNoWrites(tab, "&revision=2");
});

const readOnly = { flags: ["--console=readonly", '--console-title=<"production">'] };
scenario("a read-only console has its title and no write functions", readOnly, async ({ member, open }) => {
  await prepare(member);
  const tab = await open("");
  await tab.sees("read-only", '<"production">');
  assert.match(await tab.page.title(), /^<"production">/);
  await assertNoWrites(tab);
});

scenario("a console that is off is not served", { flags: ["--console=off"] }, async ({ member }) => {
  for (const path of ["", "assets/main.js"]) assert.equal((await fetch(`${member.url}/console/${path}`)).status, 404);
});

// A request that overlaps with a change of the users can also fail with status 400 or 503.
const refusals = { failures: /40[013]|503/ };

centralScenario("a user with one prefix continues after the token ends", refusals, async ({ member, open }) => {
  await member.put("app/key", "old");
  await member.addUser("anna", "developer", ["READWRITE", "app/"]);
  await member.enableAuthentication();
  const tab = await open("");
  await tab.logIn("anna", "wrong");
  await tab.sees("authentication failed");
  await tab.logIn("anna");
  await tab.click("app/", /^key/, "Edit");
  await tab.fill("Value", "typed before");
  // A new password ends the token with the same error as its TTL, but at a known time.
  await member.call("auth/user/changepw", { name: "anna", password: "other" });
  await member.logIn();
  await member.put("app/other", "");
  await tab.sees("Your login has expired");
  await tab.logIn("anna", "other");
  await tab.click("Review and save", "Save");
  await tab.sees("Saved as revision");
  assert.equal((await member.content())["app/key"], "typed before");
  await member.put("app/live", "");
  await tab.row("live").waitFor();
  for (const [screen, text] of [["Changes", "app/live"], ["Leases", "Locks"], ["Users", "developer"]]) {
    await tab.click(screen);
    await tab.sees(text);
  }
  assert.deepEqual(await tab.page.context().storageState(), { cookies: [], origins: [] });
  await tab.click("anna", "Log out");
  await tab.sees("Password");
});

scenario("a user is offered only the writes that the roles allow", refusals, async ({ member, open }) => {
  await prepare(member);
  await member.put("app/flags/a", "on");
  await member.addUser("anna", "developer", ["READ", "app/"], ["WRITE", "app/flags/"]);
  await member.enableAuthentication();
  const tab = await open("keys/app/");
  await tab.logIn("anna");
  await tab.row("key").waitFor();
  const offers = () => tab.page.locator("a, button").getByText(WRITES).allTextContents();
  const views = {
    "keys/app/key?edit": "Copy",
    "keys/app/key?history&version=2": "Compare with current",
    "keys/app/none/?new": "No keys here",
    "usage/app/": "Growth and writers need the role root",
    "usage/": "anna cannot list this folder",
    "changes/app/": "old → new",
  };
  for (const [path, text] of Object.entries(views)) {
    await tab.goto(path);
    await tab.sees(text);
    assert.deepEqual(await offers(), [], path);
  }
  await tab.click(/old → new/);
  await tab.sees("+ new");
  assert.deepEqual(await offers(), []);
  await tab.goto("keys/app/flags/a");
  await tab.row("a").waitFor();
  assert.deepEqual(await offers(), ["Rename…", "Upload…", "Restore…", "Delete folder…", "New key", "Edit", "Rename…", "Delete"]);
});

centralScenario("Cluster and Health name the role that they need", refusals, async ({ member, open }) => {
  await member.addUser("anna", "developer", ["READ", "app/"]);
  await member.enableAuthentication();
  const tab = await open("cluster");
  await tab.logIn("anna");
  for (const screen of ["Cluster", "Health"]) {
    await tab.click(screen);
    await tab.sees(`${screen} needs the role root`, "anna does not have this role.", /^live$/);
    assert.equal(await tab.page.locator(".problem, .bad").count(), 0);
  }
  await inspectIfLong(tab, "health-needs-root");
  await member.call("auth/user/grant", { user: "anna", role: "root" });
  await tab.sees("Path of a write");
});

const fullHeader = { ...refusals, flags: ["--console=readonly", "--console-title=production"] };
scenario("the header has one row in a window of 1,024 px or more", fullHeader, async ({ member, open }) => {
  await member.enableAuthentication();
  const tab = await open("keys/");
  await tab.logIn("root");
  await tab.sees(/^live$/);
  const height = async () => (await tab.page.locator("header").boundingBox()).height;
  const oneRow = await height();
  for (const width of [1024, 1100, 1200, 1280]) {
    await tab.page.setViewportSize({ width, height: 800 });
    assert.equal(await height(), oneRow, `${width} px`);
  }
});

scenario("a tenant sees its own leases and locks beside those of others", refusals, async ({ member, open }) => {
  for (const name of ["app/job?ttl=600", "app/forever", "bank/job?ttl=600"]) {
    assert.equal((await fetch(`${member.url}/lock/${name}`, { method: "PUT", body: "worker" })).status, 200);
  }
  await member.addUser("anna", "developer", ["READWRITE", "app/"]);
  await member.enableAuthentication();
  const tab = await open("leases");
  await tab.logIn("anna");
  await tab.sees("app/forever");
  const text = await tab.page.locator(".page").innerText();
  assert.match(text, /app\/job[^]*Leases[^]*app\/job/);
  assert.doesNotMatch(text, /bank|may be missing/);
});

scenario("Users explains permissions and turns authentication on", refusals, async ({ member, open }) => {
  await member.addUser("anna", "developer", ["READ", "app/"], ["WRITE", "app/flags/"]);
  const tab = await open("users");
  await tab.sees("reads app/", "writes app/flags/");
  for (const [key, answer] of [["app/a", /^read$/], ["app/flags/a", "read and write"], ["app0", "no access"]]) {
    await tab.fill("What can", key);
    await tab.sees(answer);
  }
  await tab.click("Turn on…");
  await tab.fill("Password of root", "secret");
  await tab.fill("Repeat", "mistake");
  await tab.click("Turn on");
  await tab.sees("differ");
  await tab.fill("Repeat", "secret");
  await tab.click("Turn on");
  await tab.sees("Authentication is on");
  await member.logIn();
  await member.call("auth/disable");
  await tab.sees("Authentication is off");
  await tab.click("Keys");
  await tab.sees("No keys here");
});
