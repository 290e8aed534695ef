// Sizes, growth, writers, quotas and mass deletes.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";
import { deployment, report, secret } from "../kubernetes.js";
import { until } from "../member.js";
import { inspect } from "../picture.js";

const REPORTS = "/registry/example.com/reports/";
const quotas = async member => (await (await fetch(`${member.url}/quota`)).json()).quotas;

centralScenario("sizes appear beside folders, and Usage descends into them", {}, async ({ member, open }) => {
  const markup = "<img src=x onerror=alert(1)>/";
  await member.put("app/big/a", "x".repeat(2048 - 9));
  await member.put("app/small", "x".repeat(1024 - 9));
  await member.put(`${markup}\xff/a`, "");
  const tab = await open("");
  await tab.sees("2 keys · 3 KiB");
  await tab.click("Usage");
  await tab.page.locator(".treemap").getByText("app/").click();
  await tab.sees("66.7 %");
  await tab.press("ArrowDown", "Enter");
  await tab.sees("1 key · 2 KiB live");
  await tab.press("Escape");
  await tab.row("small").click();
  await tab.seesValue("x".repeat(1024 - 9));
  await tab.goto("usage/");
  await tab.row(markup).click();
  await tab.row("\\xff/").click();
  await tab.row("a").waitFor();
  assert.equal(await tab.page.locator("main img").count(), 0);
});

scenario("a quota is set, changed and removed", {}, async ({ member, open }) => {
  await member.fill(2, i => [`app/a/${i}`, ""]);
  const tab = await open("usage/app/");
  await tab.click("Set a quota…");
  await inspect(tab, "quota");
  await tab.click("Set");
  await tab.sees("Enter at least one limit");
  await tab.fill("Size", "much");
  await tab.click("Set");
  await tab.sees('"much" is not a size');
  await tab.fill("Size", "1.5 MiB");
  await tab.fill("Keys", "2");
  await tab.top.getByLabel("each child").check();
  await tab.click("Set");
  await tab.sees("2 keys of 2 keys: full", "fullest: app/a/");
  assert.equal((await fetch(`${member.url}/kv/app/a/2`, { method: "PUT", body: "" })).status, 507);
  await tab.sees("1 write refused");
  await tab.click("Change…");
  await tab.fill("Keys", "");
  await tab.fill("Writes per second", "100");
  await tab.fill("Bytes per second", "500 MB");
  await tab.click("Set");
  await tab.sees("up to 100 writes/s");
  const [{ prefix, keys, bytes, bytes_per_second, each_child }] = await quotas(member);
  assert.deepEqual([prefix, keys, bytes, bytes_per_second, each_child], ["app/", undefined, 1.5 * 2 ** 20, 5e8, true]);
  await tab.click("Remove…", "Remove");
  await tab.sees("Removed the quota");
  assert.deepEqual(await quotas(member), []);
});

const filling = { flags: ["--console-title=production", "--quota-backend-bytes=268435456"] };
scenario("pictures of a store that a controller fills", filling, async ({ member, open }) => {
  for (const [resource, count] of Object.entries({ pods: 300, events: 160, configmaps: 90, minions: 40 })) {
    await member.fill(count, i => [`/registry/${resource}/shop/${i}`, "x".repeat(4000)]);
  }
  await member.fill(80, i => [`/registry/pods/shop/${i}`, "y".repeat(4000)]);
  await member.put("/registry/deployments/shop/web", deployment(3, "shop:1.9", "helm"));
  await member.put("/registry/secrets/shop/db", secret("secret"));
  const body = JSON.stringify({ bytes: 200 * 2 ** 20, each_child: true });
  assert.ok((await fetch(`${member.url}/quota//registry/`, { method: "PUT", body })).ok);
  const tab = await open("usage/");
  let count = 0;
  await until(async () => {
    // The pause of `until` limits the rate, so the quota is not reached before the timeout.
    await member.put(`${REPORTS}shop/${++count}`, report(`report-${count}`, "x".repeat(8000)));
    const text = await tab.page.innerText("body");
    return [/Full in/, /reports\/ grows fastest/, /report-operator/].every(pattern => pattern.test(text));
  });
  await tab.row(REPORTS).waitFor();
  await inspect(tab, "usage", [], 1250);
});

scenario("a mass delete is one row with its total", {}, async ({ member, open }) => {
  await member.fill(500, i => [`app/many/${i}`, ""]);
  await member.fill(3, i => [`app/few/${i}`, ""]);
  await member.put("app/last", "before the deletes");
  const tab = await open("changes/");
  await tab.sees("before the deletes");
  for (const folder of ["app/many/", "app/few/"]) await member.deleteFolder(folder);
  await tab.page.locator("[data-row]", { hasText: /delete\s+app\/few\/2/ }).waitFor();
  assert.equal(await tab.page.locator(".tag.delete").count(), 4);
  await tab.click("delete app/many/ 500 keys", "Show the folder before");
  await tab.sees("Keys at revision", "500 keys");
});

scenario("a mass delete of large values has its exact total", {}, async ({ member, open }) => {
  await member.fill(4000, i => [`big/${i}`, "x".repeat(8000)]);
  const { revision } = await member.deleteFolder("big/");
  const tab = await open(`changes/?since=${revision - 1}`);
  await tab.sees(/^4,000 keys$/);
  assert.equal(await tab.page.locator("[data-row]").count(), 1);
});

scenario("a screen whose script is lost says so", { failures: /net::/ }, async ({ open }) => {
  const tab = await open("");
  await tab.page.route(/usage\.js/, route => route.abort());
  await tab.click("Usage");
  await tab.sees("Reload the page");
  await tab.click("Keys");
  await tab.sees("No keys here");
});
