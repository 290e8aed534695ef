// Objects of Kubernetes.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";
import { deployment, report, secret } from "../kubernetes.js";
import { inspect } from "../picture.js";

const WEB = "/registry/deployments/shop/web";

scenario("pictures and differences of a Deployment", {}, async ({ member, open }) => {
  await member.put(WEB, deployment(3, "shop:1.8", "helm"));
  await member.put(WEB, deployment(3, "shop:1.9", "helm"));
  await member.put(WEB, deployment(5, "shop:1.9", "kubectl"));
  const tab = await open(`keys/${WEB}`);
  await tab.sees("kind: Deployment", "replicas: 5", /^Deployment, \d+ B$/);
  await inspect(tab, "object");
  await tab.click("History");
  await tab.sees("replicas: 3 → 5", "via kubectl", "via helm", /^\+ +replicas: 5/);
  await inspect(tab, "object-history");
  await tab.click(/created: Deployment/, "Compare with current");
  await tab.sees(/^- .*image: shop:1.8/, /^\+ .*image: shop:1.9/);
  await tab.click("Close", "Changes");
  await tab.page.locator(`[data-row="4 ${WEB}"]`).click();
  await tab.sees(/^\+ +replicas: 5/, "via kubectl");
});

scenario("edits and restores of an object write the stored form", {}, async ({ member, open }) => {
  const [three, five, seven] = [3, 5, 7].map(replicas => deployment(replicas, "shop:1.9", "helm"));
  for (const value of [three, five]) await member.put(WEB, value);
  const tab = await open(`keys/${WEB}?history`);
  await tab.click("Undo this change…");
  await tab.sees(/^\+ +replicas: 3/);
  await tab.click("Undo the change");
  await tab.sees("Changed 1 key");
  assert.equal((await member.content())[WEB], three);
  await tab.click("Edit");
  const hex = await tab.page.getByLabel("Value in hexadecimal").inputValue();
  await tab.save(hex.replace(/08\s03/, "08 07"));
  await tab.sees("Saved as revision", "replicas: 7");
  assert.equal((await member.content())[WEB], seven);
});

centralScenario("the data of a Secret is hidden until it is asked for", { failures: /404/ }, async ({ member, open }) => {
  const folder = "/registry/secrets/shop/";
  await member.put(`${folder}db`, secret("first"));
  await member.put(`${folder}db`, secret("second"));
  await member.put(`${folder}json`, JSON.stringify({ apiVersion: "v1", data: { a: btoa("second") }, kind: "Secret" }));
  const tab = await open(`keys/${folder}db`);
  async function assertHidden(...texts) {
    await tab.sees(...texts);
    assert.doesNotMatch(await tab.page.innerText("body"), new RegExp(`second|${btoa("second")}`));
  }
  await assertHidden("password: (hidden, 6 bytes)");
  await tab.click("Show data");
  await tab.sees(`password: ${btoa("second")}`);
  await tab.row("json").click();
  await assertHidden("a: (hidden");
  await tab.row("db").click();
  await tab.click("History");
  await assertHidden("(hidden, 5 bytes)");
  await tab.click("Show data");
  await tab.sees(btoa("second"));
  await tab.click("Changes");
  await assertHidden(`${folder}json`);
  await tab.row(`${folder}json`).click();
  await assertHidden("a: (hidden");
});

scenario("encrypted, damaged and hostile objects are explained", { failures: /422/ }, async ({ member, open }) => {
  const markup = "<img src=x onerror=alert(1)>";
  await member.put("encrypted", "k8s:enc:aescbc:v1:key1:\0\xff");
  await member.put("damaged", deployment(3, "shop:1.9", "helm").slice(0, -5));
  await member.put("custom", report("one", markup).replace(/}$/, ',"id":9223372036854775807}'));
  const tab = await open("keys/encrypted");
  await tab.sees("encrypted this value with aescbc", "encrypted (aescbc), 25 B");
  await tab.row("damaged").click();
  await tab.sees("Cannot decode this object", "Binary value");
  await tab.row("custom").click();
  await tab.sees(`text: "${markup}"`, "id: 9223372036854775807");
  assert.equal(await tab.page.locator("main img").count(), 0);
  await tab.click("Stored value");
  await tab.seesValue((await member.content()).custom);
});
