// Visits all screens with example data, for axe-core and for the pictures in the documentation.
import { scenario } from "../harness.js";
import { until } from "../member.js";
import { inspect } from "../picture.js";

const yaml = (image, replicas = 3) => `replicas: ${replicas}
image: shop:${image}
ports:
  - name: http
    port: 8080
resources:
  cpu: "500m"
  memory: "256Mi"
autoscale: true`;

async function addExamples(member) {
  await member.fill(87, i => [`app/flags/feature-${i}`, "off"]);
  await member.fill(24, i => [`app/tenants/${i + 1}`, "active"]);
  const pairs = [
    ["app/web.yaml", yaml("1.7", 2)],
    ["app/db/host", "db-1.internal"],
    ["app/db/port", "5432"],
    ["app/db/pool-size", "20"],
    ["app/web.yaml", yaml("1.7")],
    ["app/limits.json", '{"requests_per_second":500,"burst":50}'],
    ["app/log-level", "info"],
    ["app/name", "store"],
    ["app/web.yaml", yaml("1.8")],
    ["app/region", "eu-central"],
    ["app/signing.key", "\0\xff".repeat(16)],
    ["app/web.yaml", yaml("1.9")],
  ];
  for (const pair of pairs) await member.put(...pair);
  for (const i of [1, 2, 3]) {
    const id = 0x694d8f3a1c20e400n + BigInt(i * 37);
    await member.call("lease/grant", { ID: String(id), TTL: 600 * i });
    await member.put(`election/scheduler/${id.toString(16)}`, `node-${i}`, String(id));
    await member.put(`services/web-${i}`, `10.0.0.${i}:80`, String(id));
  }
  await fetch(`${member.url}/lock/locks/terraform`, { method: "PUT", body: "anna@laptop" });
  await member.addUser("anna", "developer", ["READ", "app/"], ["WRITE", "app/flags/"]);
  await member.addUser("prometheus", "discovery", ["READ", "services/"]);
}

const options = { flags: ["--console-title=production"], failures: /401|412/ };

scenario("pictures and accessibility of Keys", options, async ({ member, open }) => {
  const tab = await open("");
  await tab.sees("No keys here");
  await inspect(tab, "empty");
  await addExamples(member);
  await tab.click(/^app\//, "Expand db/");
  await tab.sees("db-1.internal");
  await tab.click(/^web.yaml/, "Format");
  await inspect(tab, "keys", ["-dark", "-phone"]);
  await tab.click("History", /shop:1.7 → /);
  await inspect(tab, "history");
  await tab.click("Edit");
  await tab.fill("Value", yaml("1.9.1"));
  await inspect(tab, "edit");
  await member.put("app/web.yaml", yaml("2.0"));
  await tab.click("Review and save", "Save");
  await tab.sees("Your version");
  await inspect(tab, "conflict");
  await tab.click("Use current", "Close key");
  await tab.menu("Restore…");
  await tab.fill("Revision", "11");
  await tab.click("Preview");
  await tab.sees("1 changed");
  await inspect(tab, "restore");
  await tab.goto("keys/app/?revision=11");
  await tab.sees("87 keys");
  await inspect(tab, "earlier");
});

scenario("pictures and accessibility of the other screens", options, async ({ member, open }) => {
  await addExamples(member);
  await member.enableAuthentication();
  const tab = await open("changes/app/?since=7");
  await tab.sees("Password");
  await inspect(tab, "login");
  await tab.logIn("root");
  await tab.sees("eu-central");
  await member.fill(2, i => [`app/flags/feature-${i}`, "on"]);
  await member.delete("app/log-level");
  await member.put("app/web.yaml", yaml("2.0"));
  await tab.sees("shop:2.0");
  await inspect(tab, "changes", ["-phone-dark"]);
  await tab.click("Leases");
  await tab.sees("held by node-1");
  await inspect(tab, "leases");
  await tab.click("Users");
  await tab.fill("What can", "app/flags/checkout");
  await inspect(tab, "users");
  await tab.click("Health");
  // The graphs need some writes and several reports.
  await until(async () => {
    await member.put("counter", "1");
    return (await tab.page.locator("polyline").first().getAttribute("points")).split(" ").length > 3;
  });
  await inspect(tab, "health", ["-phone"]);
});
