// An undo shows what it will change, and never overwrites a later change without saying so.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";

/** Uploads an object of names and values to the open folder. */
async function upload(tab, content) {
  await tab.menu("Upload…");
  const file = { name: "a.json", mimeType: "application/json", buffer: Buffer.from(JSON.stringify(content)) };
  await tab.page.setInputFiles("[type=file]", file);
  await tab.click("Preview", "Upload");
  await tab.sees(`Changed ${Object.keys(content).length} keys`);
}

centralScenario("the undo of an upload lists later changes, and can skip them", {}, async ({ member, open }) => {
  for (const key of ["changed", "deleted", "quiet"]) await member.put(key, "old");
  const tab = await open("keys/");
  await upload(tab, { changed: "mine", created: "mine", deleted: "mine", quiet: "mine" });
  for (const key of ["changed", "created"]) await member.put(key, "theirs");
  await member.delete("deleted");
  await tab.click("Undo");
  await tab.sees("Undo your changes in the store after revision 4");
  await tab.sees("also undoes later changes of 3 keys", "3 overwritten (changed since)", "theirs → old", "1 changed");
  await tab.click("Skip these keys");
  await tab.sees("Changed 1 key");
  assert.deepEqual(await member.content(), { changed: "theirs", created: "theirs", quiet: "old" });
});

scenario("the undo of a restore overwrites only the later changes that it has listed", { failures: /412/ }, async ({ member, open }) => {
  await member.put("a", "old");
  for (const key of ["a", "b"]) await member.put(key, "new");
  const tab = await open("keys/");
  await tab.menu("Restore…");
  await tab.fill("Revision", "2");
  await tab.click("Preview", "Restore");
  await tab.sees("Changed 2 keys");
  await member.put("b", "theirs");
  await tab.click("Undo");
  await tab.sees("later changes of 1 key", "theirs → new");
  await member.put("a", "after the preview");
  await tab.click("Undo your changes");
  await tab.sees("Another client has changed a since the preview");
  assert.deepEqual(await member.content(), { a: "after the preview", b: "theirs" });
  await tab.click("Cancel", "Undo");
  await tab.sees("later changes of 2 keys");
  await tab.click("Undo your changes");
  await tab.row("b").getByText("new").waitFor();
  assert.deepEqual(await member.content(), { a: "new", b: "new" });
});

scenario("the undo of a delete warns about a later delete", { failures: /404/ }, async ({ member, open }) => {
  await member.put("key", "first");
  const tab = await open("keys/key");
  await tab.click("Delete");
  await tab.sees("1 deleted");
  await tab.click("Delete");
  await tab.sees("Changed 1 key");
  await member.put("key", "second");
  await member.delete("key");
  await tab.click("Undo");
  await tab.sees(/later changes of the key,\s+up to revision 5/);
});

scenario("the delete of a prefix that finds no keys offers no undo", {}, async ({ member, open }) => {
  await member.put("app/a", "1");
  const tab = await open("keys/?prefix=app");
  await tab.menu("Delete folder…");
  await tab.sees("Delete 1 key");
  await member.delete("app/a");
  await tab.click("Delete");
  await tab.sees("Deleted 0 keys");
  assert.equal(await tab.control("Undo").count(), 0);
});
