// Measures a client in Node.js, and prints microseconds as one line of JSON: node clients_node.mjs revgate|etcd3 URL
// After the line `watching`, another process must write CHANGES values to WATCHED_KEY. NODE_PATH leads to the package etcd3.
import { createRequire } from "node:module";
import { Client } from "../../clients/javascript/revgate.mjs";

const [KEY, WATCHED_KEY, VALUE] = ["measured/key", "watched/key", "x".repeat(100)];
const [CALLS, CONCURRENCY, CHANGES] = [5000, 50, 5000];

/**
 * @typedef {object} Subject
 * @property {() => Promise<unknown>} get Resolves with the value of KEY.
 * @property {(key: string) => Promise<unknown>} put
 * @property {(onChange: () => void) => Promise<void>} watch Resolves when no later change of WATCHED_KEY can be missed.
 */

/** @type {Record<string, (url: string) => Subject>} */
const SUBJECTS = {
  revgate(url) {
    const client = new Client(url);
    return {
      get: async () => (await client.get(KEY))?.value,
      put: (key) => client.put(key, VALUE),
      async watch(onChange) {
        const changes = client.watch([], { keys: WATCHED_KEY, since: (await client.list(WATCHED_KEY)).revision });
        const consume = async () => {
          for await (const _ of changes) onChange();
        };
        consume();
      },
    };
  },
  etcd3(url) {
    const { Etcd3 } = createRequire(import.meta.url)("etcd3");
    const client = new Etcd3({ hosts: url });
    return {
      get: () => client.get(KEY).string(),
      put: (key) => client.put(key).value(VALUE).exec(),
      async watch(onChange) {
        (await client.watch().key(WATCHED_KEY).create()).on("put", onChange);
      },
    };
  },
};

/** Returns the time for one call, from the second of two runs. @param {() => Promise<unknown>} call */
async function timeOf(call, concurrency = 1) {
  const work = async () => {
    for (let calls = 0; calls < CALLS / concurrency; calls++) await call();
  };
  const run = () => Promise.all(Array.from({ length: concurrency }, work));
  await run();
  const began = performance.now();
  await run();
  return ((performance.now() - began) * 1000) / CALLS;
}

/** Returns the CPU time of this process for one change of another process. @param {Subject} subject */
async function watchCost(subject) {
  let onChange = () => {};
  /** @type {(count: number) => Promise<NodeJS.CpuUsage>} */
  const usageOver = (count) =>
    new Promise((resolve) => {
      let [seen, first] = [0, process.cpuUsage()];
      onChange = () => {
        if (++seen === 1) first = process.cpuUsage();
        if (seen === count) resolve(process.cpuUsage(first));
      };
    });
  await subject.watch(() => onChange());
  const warmUp = usageOver(CHANGES);
  for (let changes = 0; changes < CHANGES; changes++) await subject.put(WATCHED_KEY);
  await warmUp;
  const usage = usageOver(CHANGES);
  console.log("watching");
  const { user, system } = await usage;
  return (user + system) / (CHANGES - 1);
}

const [name, url] = process.argv.slice(2);
if (!Object.hasOwn(SUBJECTS, name) || !url) throw new Error("usage: node clients_node.mjs revgate|etcd3 URL");
const subject = SUBJECTS[name](url);
await subject.put(KEY);
if ((await subject.get()) !== VALUE) throw new Error(`${name} has read another value than it has written`);
const figures = {
  get: await timeOf(subject.get),
  put: await timeOf(() => subject.put(KEY)),
  concurrent: await timeOf(subject.get, CONCURRENCY),
  watch: await watchCost(subject),
};
const rounded = JSON.stringify(figures, (_, figure) => (typeof figure === "number" ? Number(figure.toFixed(1)) : figure));
// The watch would keep the process running.
process.stdout.write(`${rounded}\n`, () => process.exit());
