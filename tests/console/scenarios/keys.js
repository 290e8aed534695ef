// Browsing and live updates.
import assert from "node:assert/strict";
import { execSync, spawn } from "node:child_process";
import { centralScenario, scenario } from "../harness.js";
import { until } from "../member.js";

centralScenario("a new user creates the first key", {}, async ({ member, open }) => {
  const tab = await open();
  const response = await tab.page.goto(member.url);
  assert.match(response.headers()["content-security-policy"], /default-src 'none'.*trusted-types lit-html/);
  await tab.click("Create the first key");
  await tab.fill("Name", "app/name");
  await tab.save("shop");
  await tab.row("app/").waitFor();
  assert.deepEqual(await member.content(), { "app/name": "shop" });
});

centralScenario("a key of another client appears and disappears", {}, async ({ member, open, figure }) => {
  const tab = await open("keys/app/");
  await tab.sees("No keys here");
  const start = Date.now();
  execSync(`curl -fsS -X PUT -d shop ${member.url}/kv/app/name`);
  await tab.page.waitForFunction(() => document.querySelector("[data-row]"));
  figure(`a key written with curl appears after ${Date.now() - start} ms`);
  await tab.click("As curl");
  assert.match(execSync(`${await tab.top.locator("pre").first().innerText()} -fsS`).toString(), /app\/name/);
  await tab.click("Close");
  await member.delete("app/name");
  await tab.sees("No keys here");
});

centralScenario("As curl reads the keys and changes of a view from /kv", {}, async ({ member, open }) => {
  for (const value of ["off", "on"]) await member.put("flags/a", value);
  const tab = await open();
  for (const [view, text, expected] of [
    ["keys/flags/", "1 key", { "flags/": /"value":"on"/ }],
    ["keys/flags/?search=a", "1 found", { "flags/?contains=a": /"value":"on"/ }],
    ["keys/flags/a?revision=2", "1 key", { "flags/a?revision=2": /^off$/, "flags/?revision=2": /"value":"off"/ }],
    ["keys/flags/a?history", "off → on", { "flags/a?history": /"on".*"off"/, "flags/": /"value":"on"/ }],
    ["changes/flags/?since=2", "off → on", { "flags/?watch&since=2": /"value":"on"/ }],
  ]) {
    await tab.goto(view);
    await tab.sees(text);
    await tab.click("As curl");
    const commands = await tab.page.locator("dialog pre").allTextContents();
    const options = view.startsWith("changes") ? "-N " : "";
    assert.deepEqual(commands, Object.keys(expected).map(path => `curl ${options}'${member.url}/kv/${path}'`));
    for (const [i, pattern] of Object.values(expected).entries()) {
      const curl = spawn("sh", ["-c", `exec ${commands[i]} -fsS`]);
      let output = "";
      curl.stdout.on("data", data => output += data);
      await until(() => pattern.test(output)).finally(() => curl.kill());
    }
  }
});

centralScenario("a write between the list and the watch appears", {}, async ({ member, open }) => {
  const tab = await open();
  let write;
  await tab.page.route(/delimiter/, async route => {
    if (write) return route.continue();
    const response = await route.fetch();
    await (write = member.put("late", "1"));
    await route.fulfill({ response });
  });
  await tab.goto("");
  await tab.row("late").waitFor();
});

scenario("hostile names and values work", {}, async ({ member, open }) => {
  const markup = "<img src=x onerror=alert(1)>";
  const paths = {
    "/a/": ["/", "a/", "/a/"],
    "../..": ["../", ".."],
    "100% a+b?#": ["100% a+b?#"],
    "\xff\0/\xfe": ["\\xff\\x00/", "\\xfe"],
    [markup]: [markup],
  };
  const tab = await open("");
  for (const [key, names] of Object.entries(paths)) {
    await member.put(key, markup);
    await tab.click("store");
    for (const name of names) await tab.row(name).click();
    await tab.page.reload();
    await tab.seesValue(markup);
    await tab.click("Edit");
    await tab.save(`${markup}!`);
    await tab.sees("Saved as revision");
    assert.equal(await tab.page.locator("main img").count(), 0);
  }
  assert.deepEqual(await member.content(), Object.fromEntries(Object.keys(paths).map(key => [key, `${markup}!`])));
});

scenario("a search lists matches in the folder first", {}, async ({ member, open }) => {
  for (const key of ["app/db/host", "app/host", "app/port", "host"]) await member.put(key, "");
  const tab = await open("keys/app/");
  await tab.press("/", ..."host");
  await tab.page.reload();
  await tab.sees("2 found in 3 names");
  assert.deepEqual(await tab.page.locator(".list b").allInnerTexts(), ["app/host", "app/db/host"]);
});

centralScenario("the page recovers after a restart", { failures: /net::|503|WebSocket/ }, async ({ member, open }) => {
  await member.put("before", "1");
  const tabs = [await open(""), await open("changes/")];
  for (const tab of tabs) await tab.row("before").waitFor();
  await member.kill();
  for (const tab of tabs) await tab.sees("Reconnecting");
  await member.start();
  await member.put("after", "2");
  for (const tab of tabs) {
    await tab.row("after").waitFor();
    await tab.sees("live");
    assert.equal(await tab.page.locator("[data-row]").count(), 2);
  }
});

// The time of the first change may be requested only after the compaction.
const compacted = { failures: /410/ };
scenario("a hidden tab closes its watch, and recovers after a compaction", compacted, async ({ member, open }) => {
  const streams = async () => (await (await fetch(`${member.url}/debug/pipeline`)).json()).watches?.streams_total;
  await member.put("key", "first");
  const tab = await open("changes/");
  await tab.sees("first");
  await tab.setHidden(true);
  await until(async () => await streams() === 0);
  await member.put("key", "second");
  await member.call("kv/compaction", { revision: await member.put("key", "third") });
  await tab.setHidden(false);
  await tab.sees("third", "up to revision 3 were compacted, so some may be missing");
});

// Compares tokens instead of times: the search is quadratic only if an unterminated string fails to match.
scenario("Format reads an unterminated string as one token", {}, async ({ member, open }) => {
  const string = `"${'\\"'.repeat(49_000)}`;
  await member.put("key", `{${string}`);
  const tab = await open("keys/key");
  await tab.click("Format");
  assert.ok(await tab.page.locator("pre i").textContent() === string);
});
