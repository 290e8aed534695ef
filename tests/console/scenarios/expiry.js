// A key whose lease has ended comes back with a new TTL, and never becomes permanent.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";
import { until } from "../member.js";
import { inspectIfLong } from "../picture.js";

const options = { failures: /40[04]|412/ };

centralScenario("a deleted key with a TTL comes back with a new one", options, async ({ member, open }) => {
  await member.putWithTtl("session", "value", 3600);
  const tab = await open("keys/session");
  await tab.click("Delete");
  await tab.sees("1 deleted");
  await tab.click("Delete", "Undo");
  await tab.sees("1 whose lease has ended");
  await inspectIfLong(tab, "new-ttl");
  for (const [ttl, reason] of [[" ", "Enter a TTL"], ["soon", 'ttl "soon" is invalid']]) {
    await tab.fill("New TTL", ttl);
    await tab.click("Undo the change");
    await tab.sees(reason);
  }
  await tab.fill("New TTL", "10m");
  await tab.click("Undo the change");
  await tab.seesValue("value");
  assert.equal(await member.grantedTtl("session"), "600");
});

scenario("the undo of a deleted folder gives keys a new TTL, or leaves them out", options, async ({ member, open }) => {
  await member.put("app/plain", "1");
  await member.putWithTtl("app/session", "2", 3600);
  await member.deleteFolder("app/");
  const tab = await open("changes/");
  await tab.click(/^delete app\/plain/, "Undo the whole revision…", "Undo the changes");
  await tab.sees("Changed 1 key");
  assert.deepEqual(await member.content(), { "app/plain": "1" });
  await member.delete("app/plain");
  await tab.click(/^delete app\/session/, "Undo the whole revision…");
  await tab.fill("New TTL", "soon");
  await tab.click("Undo the changes");
  await tab.sees('ttl "soon" is invalid');
  // The refusal must not weaken the condition of the next attempt.
  await member.put("app/late", "");
  await tab.fill("New TTL", "1h");
  await tab.click("Undo the changes");
  await tab.sees("Another client has changed app/late");
  await tab.click("Cancel", /^delete app\/session/, "Undo the whole revision…");
  await tab.fill("New TTL", "1h");
  await tab.click("Undo the changes");
  await tab.sees("Changed 2 keys");
  assert.deepEqual([await member.grantedTtl("app/session"), await member.leaseOf("app/plain")], ["3600", undefined]);
});

scenario("a key that expires during an edit is saved with a TTL", options, async ({ member, open }) => {
  const { lease } = await member.putWithTtl("session", "old", 10);
  const tab = await open("keys/session?edit");
  await until(async () => {
    await member.call("lease/keepalive", { ID: lease });
    return tab.control("Review and save").isVisible();
  });
  await tab.fill("Value", "typed");
  await tab.sees("This key no longer exists");
  await tab.click("Review and save", "Save");
  await tab.sees("session has expired");
  assert.doesNotMatch(await tab.top.innerText(), /another client/);
  assert.equal(await tab.top.getByLabel("New TTL").inputValue(), "10s");
  await inspectIfLong(tab, "expired");
  await tab.fill("New TTL", "5m");
  await tab.click("Save with this TTL");
  await tab.sees("The key expires in 5 min");
  assert.deepEqual([await member.content(), await member.grantedTtl("session")], [{ session: "typed" }, "300"]);
});

scenario("a key that is deleted during an edit keeps its live lease", options, async ({ member, open }) => {
  await member.call("lease/grant", { ID: 7, TTL: 3600 });
  await member.put("key", "old", 7);
  const tab = await open("keys/key?edit");
  await tab.fill("Value", "typed");
  await member.delete("key");
  await tab.click("Review and save", "Save");
  await tab.sees("deleted by another client");
  await tab.click("Overwrite with mine");
  await tab.sees("Saved as revision");
  assert.equal(await member.leaseOf("key"), "7");
});
