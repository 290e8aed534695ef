// Uses the console and an EventSource in Chromium: page.cjs URL TOKEN EXAMPLE.
const { chromium } = require("playwright-core");

async function main([url, token, example]) {
  const browser = await chromium.launch({ executablePath: "/usr/bin/chromium" });
  const page = await browser.newPage();
  page.setDefaultTimeout(120_000);
  const sees = (text) => page.getByText(text, { exact: true }).first().waitFor();

  await page.goto(`${url}/livez`);
  const current = page.waitForEvent("console", (message) => message.text().includes("progress"));
  await page.evaluate(`const token = sessionStorage.token = "${token}"; sessionStorage.user = "root"; ${example}; 0`);
  await current;

  await page.goto(`${url}/`);
  await sees("live");
  await page.goto(`${url}/console/keys/?prefix=/app/`);
  await page.locator("[data-row]", { hasText: "key" }).click();
  await page.reload();
  await sees("blue");
  await fetch(`${url}/kv?key=/app/key`, { method: "PUT", body: "red", headers: { Authorization: token } });
  await sees("red");
  await page.goto(`${url}/console/usage/a/`);
  await page.getByText("Quota").first().waitFor();

  // A proxy that passes no WebSocket leaves the page without changes.
  await page.routeWebSocket(/watch/, (socket) => socket.close());
  await page.goto(`${url}/console/keys/`);
  await page.locator("[data-row]").first().waitFor();
  await sees("stale");
  await browser.close();
}

main(process.argv.slice(2));
