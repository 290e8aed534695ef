// The Cluster screen, and Health in a cluster.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { centralScenario, scenario } from "../harness.js";
import { until } from "../member.js";
import { inspect } from "../picture.js";

const card = (tab, name) => tab.page.getByRole("listitem", { name, exact: true });

/** Stops a member, and changes the value "balance=1000" in its data file. */
async function changeBalance(member) {
  await until(async () => Object.values(await member.content()).includes("balance=1000"));
  await member.kill("SIGTERM");
  const path = `${member.directory}/revgate.data/member/snap/db`;
  writeFileSync(path, readFileSync(path, "latin1").replaceAll("balance=1000", "balance=9000"), "latin1");
}

// A busy machine must not cause an election, which would fail the writes of a scenario.
const flags = ["--console-title=production", "--scrub-interval=5s", "--election-timeout=5000"];
const options = { size: 3, flags, failures: /50[34]/ };

scenario("pictures of Cluster with a dead member and without a quorum", options, async ({ member, peers, open }) => {
  await member.fill(2000, i => [`app/${i}`, "x".repeat(1000)]);
  const tab = await open("cluster");
  await tab.sees("The cluster survives 1 more failure", "3 of 3 voters healthy");
  await until(async () => await tab.page.getByText("healthy", { exact: true }).count() === 3);
  await until(async () => await tab.page.getByText("not yet", { exact: true }).count() === 0);
  await until(async () => await tab.page.getByText("leader", { exact: true }).count() === 1);
  await inspect(tab, "cluster");

  await peers[1].kill();
  await card(tab, "revgate-2").getByText("unreachable").waitFor();
  await tab.sees("survives no further failure", "Member revgate-2 does not respond.", /leader revgate-[01]/);
  await inspect(tab, "cluster-member-dead");
  await tab.click("Health");
  await tab.sees("Path of a write", "Member revgate-2 does not respond.");

  await peers[0].kill();
  await tab.sees("There is no quorum without revgate-1 and revgate-2", "The member is not ready");
  await tab.click("Cluster");
  await tab.sees("The cluster has no quorum", "knows no leader");
  await tab.page.locator("header").getByText("no quorum").waitFor();
  await inspect(tab, "cluster-no-quorum");
});

scenario("pictures of Cluster during a repair", options, async ({ member, peers, open }) => {
  const damaged = peers[1];
  // Random values keep the compressed snapshot larger than what the proxy passes.
  await member.fill(8000, i => [`app/${i}`, randomBytes(1000).toString("latin1")]);
  await member.put("balance", "balance=1000");
  await changeBalance(damaged);
  damaged.proxy.holdAfter(5 << 20);
  const tab = await open("cluster");
  const showsProgress = async () => {
    await card(tab, "revgate-2").getByText(/receiving a snapshot, .* MiB of/).waitFor();
    await tab.sees("Member revgate-2 was damaged, and is repairing itself", "2 of 2 voters healthy");
    await inspect(tab, "cluster-repair");
    damaged.proxy.release();
  };
  await Promise.all([damaged.start(), showsProgress()]);
  await tab.sees("3 of 3 voters healthy", "Last repair");
});

centralScenario("Cluster, Health and doctor name the damaged keys of a single member", {}, async ({ member, open }) => {
  await member.put("<img src=x>\n", "balance=1000");
  await changeBalance(member);
  await member.start();
  const [sentence, key] = ["Member default is damaged: it refuses 1 key.", 'key "<img src=x>\\n"'];
  const tab = await open("cluster");
  await tab.sees("0 of 1 voter healthy", sentence, key);
  await tab.click("Health");
  await tab.sees("Path of a write", sentence, key, "restore a backup");
  const { status, stdout } = spawnSync(process.env.REVGATE, ["doctor", `--endpoint=${member.url}`]);
  assert.ok(status === 1 && stdout.includes(key), String(stdout));
});
