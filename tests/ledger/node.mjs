// Adds to the ledger with the JavaScript client, and prints each sum: node.mjs ENDPOINTS CLIENTS OPERATIONS.
// page.mjs runs the same function in a page.
import { Client, OutcomeUnknown } from "../../clients/javascript/revgate.mjs";

const TOTAL = "ledger/total";

/**
 * Runs one operation to its result. After an unknown outcome, it goes on with the key of the error.
 * @template T @param {(options: {idempotencyKey?: string}) => Promise<T>} write
 */
async function settle(write) {
  for (let idempotencyKey; ; ) {
    try {
      return await write({ idempotencyKey });
    } catch (error) {
      if (error instanceof OutcomeUnknown && error.idempotencyKey) idempotencyKey = error.idempotencyKey;
      else if (error instanceof OutcomeUnknown || !["unreachable", "unavailable"].includes(error.code)) throw error;
      await new Promise((resolve) => setTimeout(resolve, 100));
    }
  }
}

/**
 * Returns the sums of all operations.
 * @param {string[]} parameters The endpoints, the number of clients, and the number of operations.
 */
export async function drive([endpoints, clients, operations]) {
  const [urls, count, sums] = [endpoints.split(","), Number(clients), []];
  async function work(_, number) {
    const first = number % urls.length;
    const client = new Client([...urls.slice(first), ...urls.slice(0, first)], { timeout: 30 });
    for (let n = 0; n * count + number < Number(operations); n++) {
      const steps = [{ add: TOTAL, value: 1 }, { put: `ledger/last/${number}`, value: String(n) }];
      const add = (options) => client.add(TOTAL, 1, options);
      const transact = async (options) => (await client.transaction(steps, [], options)).results[0].value;
      sums.push(await settle(n % 2 ? transact : add));
    }
  }
  await Promise.all(Array.from({ length: count }, work));
  return sums.map((sum) => `${sum}\n`).join("");
}

if (import.meta.main) process.stdout.write(await drive(process.argv.slice(2)));
