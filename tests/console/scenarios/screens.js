// Changes, Leases and Health, and the keyboard on all screens.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { centralScenario, scenario } from "../harness.js";
import { until } from "../member.js";
import { inspect } from "../picture.js";

scenario("Changes pauses, undoes a change, and lists earlier changes", {}, async ({ member, open }) => {
  await member.put("oldest", "");
  await member.fill(250, i => [`many/${i}`, ""]);
  for (const value of ["one", "two"]) await member.put("key", value);
  const tab = await open("changes/");
  await tab.sees("one → two");
  await tab.press("Space");
  await member.put("during", "");
  await tab.sees("1 more received");
  assert.equal(await tab.row("during").count(), 0);
  await tab.press("Space");
  await tab.row("during").waitFor();
  await tab.click(/one → two/, "Undo this change…", "Undo the change");
  await tab.sees("two → one");
  await tab.click("Earlier changes");
  await tab.row("oldest").waitFor();
});

scenario("Changes leads to the history before a jump", {}, async ({ member, open }) => {
  await member.put("before", "one");
  await member.kill();
  member.command.push("--force-new-cluster");
  await member.start();
  await member.put("after", "two");
  const tab = await open("changes/");
  await tab.row("after").waitFor();
  await tab.click("Earlier changes");
  await tab.row("before").waitFor();
});

scenario("Changes keeps the row under a click", {}, async ({ member, open }) => {
  for (const value of ["one", "two"]) await member.put("key", value);
  const tab = await open();
  await tab.page.clock.setFixedTime(Date.now());
  await tab.goto("changes/");
  await tab.control(/one → two/).hover();
  await tab.page.mouse.down();
  await member.put("other", "");
  await tab.sees("1 more received");
  await tab.page.mouse.up();
  await tab.sees("- one");
});

scenario("a change at the compaction revision is explained", { failures: /410/ }, async ({ member, open }) => {
  await member.put("key", "one");
  await member.call("kv/compaction", { revision: await member.put("key", "two") });
  const tab = await open("changes/");
  await tab.click(/two/);
  await tab.sees("+ two", "The previous version is compacted");
  assert.equal(await tab.control(/Undo/).count(), 0);
  await tab.click("key", "History", "Undo this change…");
  await tab.sees("A compaction has removed");
});

scenario("Leases reports an incomplete search for locks", {}, async ({ member, open }) => {
  await member.fill(1100, i => [`a/0${i}`, ""]);
  await (await open("leases")).sees("Some locks may be missing");
});

scenario("Health marks the database if the quota is full", { failures: /503/ }, async ({ member, open }) => {
  const { header } = await member.call("maintenance/status");
  await member.call("maintenance/alarm", { action: "ACTIVATE", alarm: "NOSPACE", memberID: header.member_id });
  await (await open("health")).sees("Database: problem");
});

scenario("Leases shows the holders of locks, and revokes a lease", {}, async ({ member, open }) => {
  for (const [ID, name] of [["9223372036854775807", "first"], ["9223372036854775806", "second"]]) {
    await member.call("lease/grant", { ID, TTL: 3600 });
    await member.put(`job/${BigInt(ID).toString(16)}`, name, ID);
  }
  await fetch(`${member.url}/lock/state`, { method: "PUT", body: "terraform" });
  await member.fill(2, i => [`list/${i}`, "item"]);
  const tab = await open("leases");
  await tab.sees("held by first", "1 waiting", "held by terraform");
  assert.equal(await tab.page.getByText("held by").count(), 2);
  await tab.control("Revoke").last().click();
  await tab.sees("This deletes 1 key", "job/7fffffffffffffff");
  await tab.click("Revoke");
  await tab.sees("held by second");
});

scenario("the ID of a lease is decimal, as in /kv", {}, async ({ member, open }) => {
  const { lease } = await (await fetch(`${member.url}/kv/key?ttl=3600`, { method: "PUT", body: "value" })).json();
  const tab = await open("keys/key");
  await tab.sees(`lease ${lease}`);
  await tab.click("Leases");
  await tab.sees(`hex ${BigInt(lease).toString(16)}`, lease);
  await tab.click("Revoke");
  await tab.sees(`Revoke lease ${lease}`);
});

scenario("Leases shows a holder that has waited for its lock", {}, async ({ member, open }) => {
  const url = `${member.url}/lock/state`;
  const { revision } = await (await fetch(url, { method: "PUT", body: "first" })).json();
  const waiting = fetch(`${url}?wait=60&ttl=600`, { method: "PUT", body: "second" });
  await fetch(`${member.url}/kv/state/?watch&wait=60&since=${revision}`);
  await fetch(url, { method: "DELETE" });
  await waiting;
  await (await open("leases")).sees("held by second");
});

/** A command that mounts a small file system on the current directory, and then runs its arguments. */
const onSmallDisk = ["unshare", "-Urm", "sh", "-c", 'mount -t tmpfs -o size=64m - . && cd "$PWD" && exec "$@"', "sh"];
const skip = spawnSync("env", [...onSmallDisk, "true"], { cwd: tmpdir() }).status !== 0 &&
  "the scenario with a full disk cannot mount a file system here";

const fullDisk = { wrapper: onSmallDisk, skip, failures: /50[37]/ };
scenario("with a full disk, Health shows the finding of doctor", fullDisk, async ({ member, open }) => {
  const filler = `/proc/${member.process.pid}/cwd/filler`;
  assert.throws(() => writeFileSync(filler, Buffer.alloc(64 << 20)), { code: "ENOSPC" });
  let finding;
  await until(async () => {
    // A large write can be refused in advance, which causes no finding.
    await fetch(`${member.url}/kv/key`, { method: "PUT", body: "x".repeat(50_000) });
    const { stdout } = spawnSync(process.env.REVGATE, ["doctor", "--json", `--endpoint=${member.url}`]);
    return finding = JSON.parse(stdout).members[0].findings.find(({ code }) => code === "disk_full");
  });
  const tab = await open("health");
  await tab.sees(finding.sentence, finding.advice, "Disk: problem");
  await inspect(tab, "health-disk-full");
});

/** Presses Tab until a control has the focus, and then Enter. */
async function activate(tab, name) {
  await until(async () => {
    await tab.press("Tab");
    return tab.control(name).evaluate(element => element === document.activeElement);
  });
  await tab.press("Enter");
}

centralScenario("each screen works with the keyboard alone", {}, async ({ member, open }) => {
  await member.call("lease/grant", { ID: 1, TTL: 3600 });
  await member.put("app/key", "old");
  const tab = await open("");
  await tab.row("app/").waitFor();
  await tab.press("ArrowDown", "ArrowRight");
  await tab.row("key").waitFor();
  await tab.press("ArrowDown");
  // The focus stays on its key when a row is inserted above it.
  await member.put("app/above", "");
  await tab.row("above").waitFor();
  await tab.press("Enter", "e");
  await tab.seesValue("old");
  await tab.press("Control+a", ..."new", "Control+Enter");
  await tab.sees("+ new");
  await tab.press("Control+Enter");
  await tab.sees("Saved as revision");
  await tab.press("h");
  await tab.sees("old → new");
  await tab.press("?");
  await tab.sees("Keyboard shortcuts");
  await tab.press("Escape");

  await activate(tab, "Changes");
  await tab.sees("old → new");
  await tab.press("ArrowDown", "Enter");
  await tab.sees("- old");
  await tab.press("Escape");

  for (const name of ["Leases", "Revoke"]) await activate(tab, name);
  await tab.sees("This deletes");
  await activate(tab, "Revoke");
  await tab.sees("Revoked the lease");

  for (const name of ["Health", "Compact…"]) await activate(tab, name);
  await tab.press("3", "Enter");
  await tab.sees("from revision 3");

  for (const name of ["Users", "Turn on…"]) await activate(tab, name);
  await tab.sees("Password of root");
});
