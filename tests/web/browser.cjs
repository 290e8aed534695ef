// Controls one page of Chromium. Each line of the input is a JSON array of a method of the page and its argument.
const { createInterface } = require("node:readline");
const { chromium } = require("playwright-core");

async function main() {
  const browser = await chromium.launch({ executablePath: "/usr/bin/chromium" });
  const page = await browser.newPage();
  page.setDefaultTimeout(120_000);
  page.on("pageerror", console.error);
  for await (const line of createInterface({ input: process.stdin })) {
    const [method, argument] = JSON.parse(line);
    const result = await page[method](argument);
    console.log(JSON.stringify(method === "goto" ? null : (result ?? null)));
  }
  await browser.close();
}

main();
