// Times and authors of changes, and views of an earlier time.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";
import { until } from "../member.js";
import { inspect } from "../picture.js";

/** This zone has no daylight saving time, and its offset is not a whole hour. */
const zone = "Asia/Kathmandu";
const local = time => new Date(Date.parse(time) + 345 * 60_000).toJSON().slice(0, 23).replace("T", " ");
const seconds = time => local(time).slice(0, 19);

/** Returns the times of a key's versions, newest first. */
async function timesOf(member, key) {
  const response = await fetch(`${member.url}/kv/${key}?history`, { headers: member.headers });
  return (await response.json()).history.map(version => version.time);
}

/** Writes a key, and returns the time of the write once the clock has passed it. */
async function write(member, key, value) {
  await member.put(key, value);
  const [time] = await timesOf(member, key);
  assert.ok(time, "the member keeps no times");
  await until(() => Date.now() > Date.parse(time) + 1);
  return time;
}

/** Waits for `count` times in a list, and returns the text and the exact time of each row. */
async function stamps({ page }, count) {
  await until(async () => await page.locator("li time").count() === count);
  return page.locator("li .stamp").evaluateAll(all =>
    all.map(stamp => [stamp.textContent.replace(/\s+/g, " ").trim(), stamp.querySelector("time")?.title]));
}

async function travel(tab, text) {
  await tab.click(/^rev \d/);
  await tab.fill("Revision or time", text);
  await tab.click("Show");
}

const banner = (tab, text) => tab.page.locator(".banner", { hasText: text }).waitFor();

centralScenario("History and Changes show times and authors", { zone, failures: /40[14]/ }, async ({ member, open }) => {
  const markup = "<img src=x onerror=alert(1)>\u202e";
  await member.put("app/key", "anonymous");
  await member.addUser(markup, "developer", ["READWRITE", "app/"]);
  await member.enableAuthentication();
  const { token } = await member.call("auth/authenticate", { name: markup, password: "secret" });
  await fetch(`${member.url}/kv/app/key`, { method: "PUT", body: "second", headers: { Authorization: token } });
  const tab = await open();
  // The clock of the browser must not affect any time.
  await tab.page.clock.install({ time: 0 });
  await tab.goto("changes/app/");
  await tab.logIn("root");
  await stamps(tab, 2);
  await member.delete("app/key");
  const authors = [" by root", " by <img src=x onerror=alert(1)>\\xe2\\x80\\xae", ""];
  const expected = (await timesOf(member, "app/key")).map((time, i) => [seconds(time) + authors[i], time]);
  assert.deepEqual(await stamps(tab, 3), expected);
  await tab.click(/anonymous → second/, "Undo this change…");
  await tab.top.getByRole("alert").getByText(expected[0][0]).waitFor();
  await tab.goto("keys/app/key?history");
  assert.deepEqual(await stamps(tab, 3), expected);
  assert.equal(await tab.page.locator("main img").count(), 0);
  await inspect(tab, "history-authors");
});

scenario("Changes has the times around a large transaction", { zone }, async ({ member, open }) => {
  await member.fill(3000, i => [`app/${i}`, ""]);
  await member.call("kv/deleterange", { key: btoa("app/"), range_end: btoa("app0") });
  const last = await write(member, "app/last", "");
  const [deleted] = await timesOf(member, "app/0");
  const tab = await open("changes/app/");
  await tab.sees("app/last", "3,000 keys", "Earlier changes");
  const rows = await stamps(tab, await tab.page.locator("[data-row]").count());
  assert.deepEqual(rows.slice(0, 2).map(([, time]) => time), [last, deleted]);
});

scenario("a member without times shows none", { failures: /404/ }, async ({ member, open }) => {
  await member.put("key", "one");
  const tab = await open();
  // These responses are those of an older release.
  await tab.page.route(/\/revision\?/, route => route.fulfill({ status: 404, body: "Not Found" }));
  const versions = [{ key: "key", value: "one", revision: 2 }, { key: "key", value: "two", revision: 3 }];
  const body = versions.map(version => `${JSON.stringify({ type: "put", ...version })}\n`).join("");
  await tab.page.route(/\/kv\/\?watch/, route => route.fulfill({ contentType: "application/x-ndjson", body }));
  await tab.page.route(/\/kv\/key\?history/, route => route.fulfill({ json: { history: versions.toReversed() } }));
  await tab.page.route(/\/kv\/key\?meta/, route => route.fulfill({ json: { ...versions[1], version: 2 } }));
  await tab.goto("changes/");
  await tab.sees("no time for some changes");
  await member.put("key", "two");
  await tab.sees("one → two");
  assert.equal(await tab.page.locator("time").count(), 0);
  await tab.goto("keys/key?history&revision=3");
  await tab.sees("one → two");
  assert.equal(await tab.page.locator("time").count(), 0);
  await travel(tab, "-10m");
  await tab.sees("This member keeps no times");
  await tab.goto("keys/key?at=2025-12-25T09:30:00Z");
  await tab.sees("This member keeps no times");
});

scenario("a typed time leads to a view that can be shared", { zone }, async ({ member, open }) => {
  const first = await write(member, "app/key", "one");
  const at = new Date(Date.parse(first) + 1).toJSON();
  const second = await write(member, "app/key", "two");
  const tab = await open("keys/app/key");
  await tab.seesValue("two");
  await travel(tab, local(at));
  await tab.seesValue("one");
  assert.equal(tab.page.url(), `${member.url}/console/keys/app/key?at=${at}`);

  const shared = await open(`keys/app/key?at=${at}`);
  await shared.seesValue("one");
  await banner(shared, `Keys at ${seconds(at)} · revision 2, written ${seconds(first)}`);
  assert.equal(await shared.control(/Edit|New key|Delete/).count(), 0);
  await shared.click("Changes");
  assert.deepEqual(await stamps(shared, 1), [[seconds(first), first]]);
  assert.equal(new URL(shared.page.url()).search, `?at=${at}`);
  await shared.click("2");
  assert.equal(new URL(shared.page.url()).search, "?revision=2");

  await travel(tab, second);
  await tab.row("key").getByText("two").waitFor();
  await tab.page.goBack();
  await tab.row("key").getByText("one").waitFor();
  await tab.click("back to current", "Edit");
  await tab.seesValue("two");
});

scenario("a duration becomes a revision, which shows its time", { zone }, async ({ member, open }) => {
  const time = await write(member, "key", "one");
  await until(() => Date.now() > Date.parse(time) + 1100);
  const tab = await open("keys/key?at=-1s");
  await tab.seesValue("one");
  assert.equal(new URL(tab.page.url()).search, "?revision=2");
  await member.put("key", "two");
  await tab.page.reload();
  await tab.seesValue("one");
  await banner(tab, `Keys at revision 2, written ${seconds(time)}`);
});

scenario("a user with one prefix travels by time", { zone, failures: /40[13]/ }, async ({ member, open }) => {
  const time = await write(member, "app/key", "one");
  await member.put("app/key", "two");
  await member.addUser("anna", "developer", ["READ", "app/"]);
  await member.enableAuthentication();
  const tab = await open(`keys/app/key?at=${time}`);
  await tab.logIn("anna");
  await tab.seesValue("one");
  await tab.goto("keys/app/key?revision=2");
  await banner(tab, `revision 2, written ${seconds(time)}`);
});

scenario("compacted, future and malformed times are explained", { failures: /4[01]0/ }, async ({ member, open }) => {
  const time = await write(member, "key", "one");
  await write(member, "key", "two");
  await member.call("kv/compaction", { revision: await member.put("key", "three"), physical: true });
  const refusal = async at => (await (await fetch(`${member.url}/revision?at=${at}`)).json()).detail;
  const future = "2200-01-01T00:00:00Z";
  const compacted = "A compaction has removed the history at this time. The oldest revision is 4.";
  const tab = await open();
  for (const [at, message] of [[time, compacted], [future, "is in the future"], ["soon", await refusal("soon")]]) {
    await tab.goto(`keys/key?at=${at}`);
    await tab.sees(message);
    assert.equal(await tab.page.locator("[data-row], textarea").count(), 0);
  }
  await tab.click("back to current");
  await tab.seesValue("three");
  for (const [text, message] of [[time, compacted], ["soon", "neither a revision nor a time"], ["0", "first revision"]]) {
    await tab.press("t");
    await tab.fill("Revision or time", text);
    await tab.click("Show");
    await tab.sees(message);
    await tab.click("Cancel");
    await tab.page.locator("dialog").waitFor({ state: "detached" });
  }
});

scenario("a folder is restored to a time", { zone }, async ({ member, open }) => {
  const time = await write(member, "app/a", "old");
  for (const key of ["app/a", "app/b"]) await member.put(key, "new");
  const tab = await open("keys/app/");
  await tab.menu("Restore…");
  await tab.fill("Revision or time", local(time));
  await tab.click("Preview");
  await tab.sees(`Restore app/ to revision 2 (${seconds(time)})`, "1 changed", "1 deleted");
  await tab.click("Restore");
  await tab.sees("Changed 2 keys");
  assert.deepEqual(await member.content(), { "app/a": "old" });
});
