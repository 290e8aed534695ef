// Runs the examples of a README against a new member, in a directory that has the package: node readme.mjs DIRECTORY <README.md
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { Client } from "../../../clients/javascript/revgate.mjs";
import { ALICE, enableAuth, PATIENT, startMembers, until } from "./support.mjs";

const [directory, readme] = [process.argv[2], await text(process.stdin)];
const [first, ...others] = [...readme.matchAll(/^```js\n(.*?)^```$/gms)].map(([, example]) => example);

test("the examples run", async (context) => {
  const [{ url }] = await startMembers(context);
  await enableAuth(url);
  const client = new Client(url, { ...ALICE, ...PATIENT });
  // Later examples use the client of the first one. Only the port changes, because 2379 may be taken.
  const preamble = first.match(/^.*?new Client.*?\n/s)[0];
  for (const [index, example] of [first, ...others.map((other) => preamble + other)].entries()) {
    const file = join(directory, `example-${index}.mjs`);
    writeFileSync(file, example.replaceAll("http://localhost:2379", url));
    const child = spawn(process.execPath, [file], { stdio: ["ignore", "pipe", "inherit"] });
    context.after(() => child.kill());
    let output = "";
    child.stdout.on("data", (data) => (output += data));
    // An example with a loop never ends, and prints each change.
    const follows = example.includes("for await");
    await until(async () => child.exitCode !== null || (output.includes("app/probe") && follows) || !(await client.add("app/probe")));
    assert.equal(child.exitCode, follows ? null : 0, example);
    child.kill();
  }
  assert.deepEqual([(await client.get("app/list")).value, (await client.get("app/total")).value], ["milk\n", "1"]);
});
