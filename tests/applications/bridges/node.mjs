// Executes each line of the input in Node.js. The process ends only if the client leaves no timer or socket behind.

import { createInterface } from "node:readline";
import { execute } from "./calls.mjs";

for await (const line of createInterface({ input: process.stdin })) {
  execute(JSON.parse(line)).then((reply) => console.log(JSON.stringify(reply)));
}
