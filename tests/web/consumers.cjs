// Runs examples/mirror.mjs in Chromium and in Node.js for each URL, with lines and with a WebSocket, and prints the states:
// consumers.cjs MODULE URL...
const { chromium } = require("playwright-core");

async function consume([module, url, name, socket]) {
  const { mirror } = await import(module);
  const login = () => ({ name: "alice", password: "secret" });
  // Together, the prefixes and the key are the whole folder.
  const prefixes = name.includes("WebSocket") ? [..."0123456789"].map((digit) => `/app/${digit}`) : "/app/";
  for await (const { keys, revision, stale } of mirror(url, prefixes, { keys: "/app/large", login, socket })) {
    globalThis.report(JSON.stringify([`${name} ${url}`, Object.fromEntries(keys), revision, stale]));
  }
}

async function main([path, ...urls]) {
  globalThis.report = console.log;
  const browser = await chromium.launch({ executablePath: "/usr/bin/chromium" });
  process.stdin.on("end", () => process.exit()).resume();
  for (const url of urls) {
    const page = await browser.newPage();
    await page.exposeFunction("report", console.log);
    await page.route("**/mirror.mjs", (route) => route.fulfill({ path }));
    await page.goto(`${url}/livez`);
    page.evaluate(consume, ["/mirror.mjs", url, "Chromium"]);
    consume([path, url, "Node.js"]);
    page.evaluate(consume, ["/mirror.mjs", url, "Chromium, WebSocket", true]);
    consume([path, url.replace("http", "ws"), "Node.js, WebSocket"]);
  }
}

main(process.argv.slice(2));
