// Runs node.mjs in a page in Chromium, and prints each sum: page.mjs ENDPOINTS CLIENTS OPERATIONS.
// The page has its own origin, so the endpoints get preflights. NODE_PATH must lead to playwright-core.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";

const DRIVER = "/tests/ledger/node.mjs";
const MODULES = [DRIVER, "/clients/javascript/revgate.mjs"];

const site = createServer(({ url }, response) => {
  const isModule = MODULES.includes(url);
  response.setHeader("Content-Type", isModule ? "text/javascript" : "text/html");
  response.end(isModule ? readFileSync(new URL(`../..${url}`, import.meta.url)) : "<title>ledger</title>");
});
await once(site.listen(0, "127.0.0.1").unref(), "listening");

const { chromium } = createRequire(import.meta.url)("playwright-core");
const browser = await chromium.launch({ executablePath: "/usr/bin/chromium" });
try {
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${site.address().port}/`, { timeout: 0 });
  const drive = async ([driver, parameters]) => (await import(driver)).drive(parameters);
  process.stdout.write(await page.evaluate(drive, [DRIVER, process.argv.slice(2)]));
} finally {
  await browser.close();
  site.closeAllConnections();
}
