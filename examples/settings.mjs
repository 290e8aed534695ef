// Settings that reload themselves: follows all keys that begin with "settings/", and prints them when they have changed.
//
//     node settings.mjs
import { Client } from "../clients/javascript/revgate.mjs"; // After `npm install`: from "revgate".

const client = new Client(process.env.REVGATE_ENDPOINT ?? "http://localhost:2379");
const prefix = "settings/";

process.once("SIGINT", () => process.exit());

for await (const { keys, stale } of client.mirror(prefix)) {
  const settings = Object.fromEntries([...keys].map(([key, value]) => [key.slice(prefix.length), value]));
  if (stale) console.error(`the settings may be out of date: ${stale}`);
  else console.log(JSON.stringify(settings));
}
