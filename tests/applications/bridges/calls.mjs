// Executes the requests of ../runtimes.py with the JavaScript client, in Node.js or in a page.

import { Client, OutcomeUnknown, Refused } from "revgate";

/** The clients, mirrors, held keys and locks, by the names that the requests have given them. */
const objects = new Map();

class Missing extends Error {}

/** The calls that need code beside the client. All others go to the method of the same name. */
const CALLS = {
  connect: (_, endpoints, options) => new Client(endpoints, options),
  increase: (client, key, amount) => client.update(key, (old) => String(Number(old ?? 0) + amount)),
  replace: (client, key, value) =>
    client.update(key, (old) => {
      if (old === undefined) throw new Missing();
      return value;
    }),
  async follow(mirror, revision) {
    for (;;) {
      const { value: state } = await mirror.next();
      if (state.stale || state.revision < revision) continue;
      return { ...state, keys: Object.fromEntries(state.keys), revisions: Object.fromEntries(state.revisions) };
    }
  },
  close: (mirror) => mirror.return().then(() => null),
  fence: ({ key, revision }) => ({ key, revision }),
  // On a busy machine, timers that are due may not have run yet.
  isLost: (lock) => new Promise((resolve) => setTimeout(() => resolve(lock.signal.aborted), 1)),
};

export async function execute({ id, target, call, args, options, keep, forget }) {
  const object = objects.get(target);
  const all = Object.keys(options).length ? [...args, options] : args;
  try {
    const result = await (CALLS[call] ? CALLS[call](object, ...all) : object[call](...all));
    if (keep) objects.set(keep, result);
    return { id, outcome: "done", result: keep ? keep : result };
  } catch (error) {
    if (error instanceof Missing) return { id, outcome: "refused", code: "missing" };
    const outcome = error instanceof OutcomeUnknown ? "unknown" : error instanceof Refused ? "refused" : "crashed";
    return { id, outcome, code: error.code, message: outcome === "crashed" ? error.stack : error.message };
  } finally {
    if (forget) objects.delete(target);
  }
}
