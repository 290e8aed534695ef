// Checks the accessibility and the layout of a view, and takes its pictures.
import assert from "node:assert/strict";
import { isLong, require } from "./harness.js";

const VARIANTS = {
  "": { width: 1440, colorScheme: "light" },
  "-dark": { width: 1440, colorScheme: "dark" },
  "-phone": { width: 390, colorScheme: "light" },
  "-phone-dark": { width: 390, colorScheme: "dark" },
};
/** Each view is checked in both widths and both colour schemes. */
const CHECKED = ["", "-phone-dark"];

/** Runs in the page. */
async function findProblems() {
  const { violations } = await axe.run({ preload: false, resultTypes: ["violations"] });
  const tooWide = [...document.querySelectorAll("html, main, dialog")].filter(box => box.scrollWidth > box.clientWidth);
  return [
    ...violations.map(({ id, nodes }) => `${id}: ${nodes[0].target}: ${nodes[0].failureSummary}`),
    ...tooWide.map(box => `${box.tagName} is too wide`),
  ];
}

/** Saves the wide, light picture and the variants in `extras`, or all variants if CONSOLE_ALL_PICTURES is set. */
export async function inspect({ page }, name, extras = [], height = 800) {
  if (!await page.evaluate(() => "axe" in window)) await page.evaluate(require("axe-core").source);
  await page.mouse.move(0, 0);
  const saved = process.env.CONSOLE_ALL_PICTURES ? Object.keys(VARIANTS) : ["", ...extras];
  // The wide, light variant is last, so that the scenario continues with it.
  for (const variant of [...new Set([...CHECKED, ...saved])].reverse()) {
    const { width, colorScheme } = VARIANTS[variant];
    await page.setViewportSize({ width, height });
    await page.emulateMedia({ colorScheme });
    const path = `${process.env.CONSOLE_PICTURES}/${name}${variant}.png`;
    if (saved.includes(variant)) await page.screenshot({ path, caret: "initial", animations: "disabled" });
    if (CHECKED.includes(variant)) assert.deepEqual(await page.evaluate(findProblems), [], name + variant);
  }
}

/** Like `inspect`, but only in the long form or by name, because it takes seconds. */
export async function inspectIfLong(tab, name) {
  if (isLong) await inspect(tab, name);
}
