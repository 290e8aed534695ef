// The display of values, and of their changes.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";
import { shownText } from "../layout.js";
import { inspectIfLong } from "../picture.js";

const PADDING = "backoff=1s,".repeat(30);
/** The old value, the new value, and a text that the row must show, by key. */
const CHANGES = {
  "start.json": [`{"mode":"before","rest":"${PADDING}"}`, `{"mode":"after","rest":"${PADDING}"}`, "after"],
  "end": [`${PADDING}before`, `${PADDING}after`, "after"],
  "other": ["W".repeat(300), `after${"M".repeat(300)}`, "after"],
  [`${"long-name/".repeat(9)}end`]: [`${PADDING}before`, `${PADDING}after`, "after"],
  "emptied": ["before", "", "(empty)"],
  "binary": [`\0${PADDING}\x01`, `\0${PADDING}\xfe`, "fe"],
  "decoded": ["\0", "after", "after"],
};

centralScenario("rows of changes show the new value at every width", {}, async ({ member, open }) => {
  for (const [key, [before, after]] of Object.entries(CHANGES)) {
    for (const value of [before, after]) await member.put(key, value);
  }
  await member.put("deleted", "before");
  await member.delete("deleted");
  const tab = await open("changes/");
  async function assertShown(element, text) {
    for (const width of [360, 880, 1440]) {
      await tab.page.setViewportSize({ width, height: 800 });
      const shown = await shownText(element);
      assert.ok(shown.includes(text), `${width} px: ${shown}`);
    }
  }
  const valueIn = name => tab.row(name).first().locator("> span");
  for (const [key, [, , text]] of Object.entries(CHANGES)) await assertShown(valueIn(key), text);
  await assertShown(valueIn("deleted"), "was:before");
  await inspectIfLong(tab, "changes-long");
  await tab.goto("keys/start.json?history");
  await assertShown(valueIn("3"), "after");
  await inspectIfLong(tab, "history-long");
  await tab.click("Undo this change…");
  await assertShown(tab.page.locator("dialog details pre"), '→{"mode":"before"');
  await inspectIfLong(tab, "restore-long");
});

const STORED = String.raw`{"z":12345678901234567890,"z":1.0E+2,"2":"\u00e9\/ \"{a, b}\":","1":[ ],"n":[-0,{ }]}`;
const FORMATTED = String.raw`{
  "z": 12345678901234567890,
  "z": 1.0E+2,
  "2": "\u00e9\/ \"{a, b}\":",
  "1": [],
  "n": [
    -0,
    {}
  ]
}`;

centralScenario("JSON opens formatted, and an edit keeps its stored form", {}, async ({ member, open }) => {
  const content = { first: STORED, marked: `\xef\xbb\xbf${STORED}`, broken: '{"a":1,}' };
  for (const pair of Object.entries(content)) await member.put(...pair);
  const tab = await open("keys/first");
  assert.equal(await tab.page.locator(".detail pre").textContent(), FORMATTED);
  await inspectIfLong(tab, "json");
  await tab.click("Original");
  await tab.seesValue(STORED);
  await tab.row("broken").click();
  await tab.seesValue(content.broken);
  await tab.row("marked").click();
  assert.equal(await tab.page.locator(".detail pre").textContent(), FORMATTED);
  await tab.click("Edit");
  await tab.seesValue(STORED);
  await tab.save(STORED.replace("-0", "7"));
  await tab.sees("Saved as revision");
  assert.deepEqual(await member.content(), { ...content, marked: content.marked.replace("-0", "7") });
});

scenario("without the clipboard API, Copy selects the stored JSON", {}, async ({ member, open }) => {
  await member.put("key", STORED);
  const tab = await open("keys/key");
  await tab.control("Original").waitFor();
  await tab.page.evaluate(() => Object.defineProperty(navigator, "clipboard", { value: undefined }));
  await tab.click("Copy");
  await tab.sees("Press Ctrl+C");
  const selected = area => area.value.slice(area.selectionStart, area.selectionEnd);
  assert.equal(await tab.page.locator("textarea").evaluate(selected), STORED);
});

centralScenario("each diff of one-line JSON marks what has changed", {}, async ({ member, open }) => {
  const json = (pool, tls) => `{"host": "db-1.internal", "pool": ${pool}, "timeout": "20s", "retries": 3, "tls": ${tls}}`;
  for (const value of [json(20, false), json(50, true)]) await member.put("db.json", value);
  const tab = await open("changes/");
  async function assertMarks(sign, expected) {
    const line = tab.top.locator(`[data-sign="${sign}"]`);
    await line.waitFor();
    assert.deepEqual(await line.locator("mark").allTextContents(), expected);
  }
  await tab.row("db.json").first().click();
  await assertMarks("-", ["20", "false"]);
  await assertMarks("+", ["50", "true"]);
  await inspectIfLong(tab, "diff-json");
  await tab.click("db.json", "History");
  await assertMarks("+", ["50", "true"]);
  await tab.click("Undo this change…");
  await tab.sees("1 changed");
  await assertMarks("+", ["20", "false"]);
  await tab.click("Cancel", "Edit");
  await tab.fill("Value", json(500, true));
  await tab.click("Review and save");
  await assertMarks("+", ["500"]);
});
