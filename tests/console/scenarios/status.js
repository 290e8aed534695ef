// The statements of the console about its connection, and about a history that it cannot show.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";
import { until } from "../member.js";
import { inspect, inspectIfLong } from "../picture.js";

/** Opens a tab that records each state of the header and each text of an empty list. Its clock stands still. */
async function openRecorded(open) {
  const tab = await open();
  await tab.page.clock.setFixedTime(Date.now());
  await tab.page.addInitScript(() => {
    window.claims = new Set();
    new MutationObserver(() => {
      claims.add(document.querySelector("header .dot")?.textContent);
      claims.add(document.querySelector(".feed:not(:has(li))")?.dataset.empty);
    }).observe(document, { subtree: true, childList: true, characterData: true, attributes: true });
  });
  return tab;
}

const claims = ({ page }) => page.evaluate(() => [...window.claims].join("\n"));
const hasState = ({ page }, text) => page.locator("header .dot", { hasText: text }).waitFor();
const hasClaimed = (tab, text) => until(async () => (await claims(tab)).includes(text));

centralScenario("a page is connecting, then live, and stale only after a failure", {}, async ({ member, open }) => {
  await member.put("key", "value");
  const tab = await openRecorded(open);
  const sockets = [];
  // The test plays the member's side of each watch.
  await tab.page.routeWebSocket(/watch/, socket => socket.onMessage(() => sockets.push(socket)));
  const confirm = socket => socket.send(JSON.stringify({ result: { header: {}, created: true } }));
  await tab.goto("keys/");
  await until(() => sockets.length === 1);
  await tab.page.locator("header .dot:not(.bad)", { hasText: "connecting" }).waitFor();
  assert.doesNotMatch(await claims(tab), /live|stale/);
  await inspectIfLong(tab, "connecting");
  confirm(sockets[0]);
  await hasState(tab, "live");
  assert.doesNotMatch(await claims(tab), /stale/);
  await sockets[0].close();
  await until(() => sockets.length === 2);
  assert.equal(await tab.page.locator("header .bad").textContent(), "stale");
  confirm(sockets[1]);
  await hasState(tab, "live");
});

scenario("a page that gets no answer becomes stale", {}, async ({ open }) => {
  const tabs = [await openRecorded(open), await openRecorded(open)];
  let waiting = 0;
  await tabs[0].page.routeWebSocket(/watch/, () => waiting++);
  await tabs[1].page.route(/\/kv\//, () => waiting++);
  for (const tab of tabs) await tab.goto("changes/");
  await until(() => waiting === 2);
  for (const tab of tabs) await hasState(tab, "connecting");
  // The tabs share one clock.
  await tabs[0].page.clock.setFixedTime(Date.now() + 60_000);
  for (const tab of tabs) {
    await hasState(tab, "stale");
    assert.doesNotMatch(await claims(tab), /live|No changes/);
  }
});

// A busy machine must not cause an election, which would fail the write of the scenario.
const cluster = { size: 3, flags: ["--election-timeout=3000"], failures: /50[34]|net::|WebSocket/ };

centralScenario("a member without a quorum is not called offline", cluster, async ({ member, peers, open }) => {
  await member.put("key", "value");
  const tab = await openRecorded(open);
  await tab.goto("keys/");
  await hasState(tab, "live");
  for (const peer of peers) await peer.kill();
  await hasState(tab, "no quorum");
  await tab.sees("This member responds, but has no quorum");
  await inspectIfLong(tab, "keys-no-quorum");
  assert.doesNotMatch(await claims(tab), /offline/);
  await tab.goto("leases");
  await hasState(tab, "no quorum");
  await tab.sees("rev ?");
  await tab.click("Keys");
  await peers[0].start();
  await hasState(tab, "live");
  await tab.row("key").waitFor();
  assert.doesNotMatch(await claims(tab), /offline/);
  await member.kill();
  await hasState(tab, "offline");
  await tab.sees("The member is unavailable");
});

scenario("a probe that hangs at the loss of the quorum does not mean offline", { failures: /503/ }, async ({ open }) => {
  const tab = await openRecorded(open);
  let probes = 0;
  await tab.page.route(/auth\/status/, route =>
    probes++ && route.fulfill({ status: 503, json: { message: "etcdserver: no leader" } }));
  await tab.goto("keys/");
  await hasState(tab, "no quorum");
  assert.doesNotMatch(await claims(tab), /offline/);
});

centralScenario("Changes counts the changes that it shows", {}, async ({ member, open }) => {
  await member.put("app/a", "");
  await member.put("other", "");
  const tab = await open("changes/app/");
  await tab.sees(/^1 change shown$/);
  await member.put("app/b", "");
  await tab.sees(/^2 changes shown$/);
  await tab.click("Pause");
  await member.fill(250, i => [`app/${i}`, ""]);
  await tab.sees(/^2 changes shown · 250 more received$/);
  await tab.click("Resume");
  await tab.sees(/^200 changes shown$/);
  assert.equal(await tab.page.locator(".feed li").count(), 200);
});

centralScenario("Changes tells compacted changes from no changes", {}, async ({ member, open }) => {
  for (const value of ["one", "two", "three"]) await member.put("app/key", value);
  const revision = await member.put("other", "");
  const tab = await openRecorded(open);
  await tab.goto("changes/quiet/");
  await hasClaimed(tab, "No changes since revision 1.");
  await member.call("kv/compaction", { revision, physical: true });
  for (const path of ["changes/?until=3", "changes/app/?since=2", "changes/app/"]) {
    await tab.goto(path);
    await hasClaimed(tab, "Changes up to revision 4 are compacted.");
    await hasState(tab, "live");
    assert.doesNotMatch(await claims(tab), /No changes|stale/, path);
  }
  await inspectIfLong(tab, "changes-compacted");
  await member.put("app/key", "four");
  await tab.sees("three → four", "Earlier changes are compacted");
});

scenario("History says what a compaction has removed", { failures: /404/ }, async ({ member, open }) => {
  for (const key of ["kept", "kept", "gone", "late", "late"]) await member.put(key, "value");
  await member.delete("gone");
  await member.call("kv/compaction", { revision: await member.put("other", ""), physical: true });
  const tab = await open("keys/kept?history");
  await tab.sees("The previous version is compacted", "The history before revision 8 is compacted");
  await inspect(tab, "history-compacted");
  await tab.goto("keys/gone?history");
  await tab.sees("a compaction has removed them");
});
