// Large stores and heavy load. Limits apply to memory and to the amount of work. Times are only printed.
import assert from "node:assert/strict";
import { scenario } from "../harness.js";
import { until } from "../member.js";

const MEGABYTES_MAX = 60;
// The length of a task follows from the data that it parses and the elements that it renders.
const RESPONSE_BYTES_MAX = 100_000;
const ELEMENTS_MAX = 1000;
const name = i => String(i).padStart(6, "0");

/** Returns the size of the live JavaScript objects, DOM nodes and buffers of a page. */
async function megabytes({ page }) {
  const session = await page.context().newCDPSession(page);
  await session.send("HeapProfiler.collectGarbage");
  const { usedSize, embedderHeapUsedSize = 0, backingStorageSize = 0 } = await session.send("Runtime.getHeapUsage");
  return Math.round((usedSize + embedderHeapUsedSize + backingStorageSize) / 1e5) / 10;
}

/** Runs `action`, and returns the CPU time of the longest task on the main thread in milliseconds. */
async function longestTask(browser, { page }, action) {
  await browser.startTracing(page, { categories: ["toplevel"] });
  await action();
  const events = JSON.parse(await browser.stopTracing()).traceEvents;
  const threads = new Set(events.filter(event => event.args?.name === "CrRendererMain").map(event => event.tid));
  return events.reduce((max, { tid, tdur = 0 }) => threads.has(tid) ? Math.max(max, tdur) : max, 0) / 1000;
}

/** Runs in the page. Records the largest response and the largest number of elements in `window.peaks`. */
function recordPeaks() {
  const peaks = window.peaks = { bytes: 0, elements: 0 };
  new PerformanceObserver(list => {
    peaks.bytes = Math.max(peaks.bytes, ...list.getEntries().map(entry => entry.decodedBodySize));
  }).observe({ type: "resource" });
  new MutationObserver(() => {
    peaks.elements = Math.max(peaks.elements, document.querySelectorAll("*").length);
  }).observe(document, { childList: true, subtree: true });
}

/** Returns the times from the start of a navigation to the frame with the first row, for five page loads. */
async function timesToList(tab, path) {
  await tab.page.addInitScript(() => {
    const check = () => document.querySelector("[data-row]")
      ? window.listedAt = performance.now()
      : requestAnimationFrame(check);
    check();
  });
  const times = [];
  while (times.length < 5) {
    await tab.goto(path);
    times.push(Math.round(await (await tab.page.waitForFunction(() => window.listedAt)).jsonValue()));
  }
  return `${times[0]} ms in a new tab with an empty cache, then ${times.slice(1).join(", ")} ms`;
}

/** Scrolls by `pixels` at a time until a row is rendered. Returns the names of all rows that were rendered. */
async function scrollUntil({ page }, pixels, isTarget) {
  const seen = new Set();
  await until(async () => {
    const names = await page.locator(".list").evaluate(async (list, pixels) => {
      const rendered = () => [...list.querySelectorAll("b")].map(element => element.textContent);
      const before = rendered();
      list.scrollBy(0, pixels);
      await new Promise(requestAnimationFrame);
      return [...before, ...rendered()];
    }, pixels);
    names.forEach(name => seen.add(name));
    return names.some(isTarget);
  });
  return seen;
}

scenario("the first list appears", {}, async ({ member, open, figure }) => {
  await member.fill(200, i => [name(i), "value"]);
  figure(`first list of 200 keys: ${await timesToList(await open(), "")}`);
});

scenario("scrolling skips no name", {}, async ({ member, open }) => {
  await member.fill(1200, i => [i % 7 === 1 ? `${name(i)}/key` : name(i), ""]);
  const tab = await open("");
  await tab.sees("1,200 keys");
  assert.equal((await scrollUntil(tab, 1000, row => row === name(1199))).size, 1200);
  assert.equal((await scrollUntil(tab, -1000, row => row === name(0))).size, 1200);
});

scenario("a list of many large folders can be scrolled to its end", {}, async ({ member, open }) => {
  await member.fill(1100 * 40, i => [`${name(i % 1100)}/${i}`, ""]);
  const tab = await open("");
  await tab.sees("44,000 keys");
  await scrollUntil(tab, 1e6, row => row === `${name(1099)}/`);
});

scenario("a million keys can be opened, searched and scrolled", {}, async ({ member, open, browser, figure }) => {
  await member.fill(1e6, i => [`big/${name(i)}`, `value ${i}`]);
  const tab = await open();
  figure(`first list of a million keys: ${await timesToList(tab, "keys/big/")}`);
  async function browse() {
    await tab.click("store", /^big\/ 1,000,000 keys/);
    await tab.fill("Search", "765432");
    await tab.sees("1 found in 1,000,000 names", "value 765432");
    await tab.fill("Search", "");
    await scrollUntil(tab, 1e6, row => Number(row) > 3000);
    await tab.click("To the end");
    await tab.sees("value 999999");
    await scrollUntil(tab, -1e6, row => Number(row) < 999_000);
  }
  await tab.page.evaluate(recordPeaks);
  const cpu = await longestTask(browser, tab, browse);
  const { bytes, elements } = await tab.page.evaluate(() => window.peaks);
  const memory = await megabytes(tab);
  figure(`a million keys: ${memory} MB of heap, longest task ${cpu.toFixed()} ms of CPU time`);
  figure(`a million keys: at most ${bytes} bytes in a response, and ${elements} elements`);
  assert.ok(memory < MEGABYTES_MAX);
  assert.ok(bytes > 0 && bytes < RESPONSE_BYTES_MAX);
  assert.ok(elements > 0 && elements < ELEMENTS_MAX);
});

scenario("memory is bounded under heavy writes", {}, async ({ member, open, figure }) => {
  await member.put("a", "before the load");
  const tabs = { Keys: await open(""), Changes: await open("changes/") };
  for (const tab of Object.values(tabs)) await tab.sees("before the load");
  await member.fill(80_000, i => [`key${name(i)}`, "x".repeat(1000)]);
  await member.put("a", "after the load");
  for (const [screen, tab] of Object.entries(tabs)) {
    await tab.sees("after the load");
    const memory = await megabytes(tab);
    figure(`${screen} after 80 MB of writes: ${memory} MB of heap`);
    assert.ok(memory < MEGABYTES_MAX);
  }
});
