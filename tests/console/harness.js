// Runs each scenario with its own member and browser context.
// An error in the browser's console, a violation of the security policy, or a request to another host fails a scenario.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { after, test } from "node:test";
import { createMembers, TIMEOUT_MS } from "./member.js";

/** Loads packages from NODE_PATH, which `import` ignores. */
export const require = createRequire(import.meta.url);

let browser;
after(() => browser?.close());

/** A browser tab. Elements are found by their roles and texts, in the topmost dialog if there is one. */
class Tab {
  constructor(page, origin) {
    this.page = page;
    this.origin = origin;
    this.top = page.locator("body, dialog[open]").last();
  }

  goto(path) {
    return this.page.goto(`${this.origin}/console/${path}`);
  }

  control(name) {
    const options = { name, exact: true };
    return this.top.getByRole("button", options).or(this.top.getByRole("link", options));
  }

  row(name) {
    return this.page.locator("[data-row]", { has: this.page.locator("b").getByText(name, { exact: true }) });
  }

  async click(...names) {
    for (const name of names) await this.control(name).click();
  }

  async menu(name) {
    await this.page.getByLabel("Folder menu").click();
    await this.click(name);
  }

  async press(...keys) {
    for (const key of keys) await this.page.keyboard.press(key);
  }

  fill(label, text) {
    return this.top.getByLabel(label).fill(text);
  }

  async sees(...texts) {
    for (const text of texts) await this.top.getByText(text).filter({ visible: true }).first().waitFor();
  }

  seesValue(value) {
    return this.page.waitForFunction(value => document.querySelector("textarea")?.value === value, value);
  }

  async save(text) {
    await this.fill("Value", text);
    await this.click("Review and save", "Save");
  }

  async logIn(user, password = "secret") {
    await this.fill("Password", password);
    await this.fill("User", user);
    await this.click("Log in");
  }

  /** Simulates a hidden tab, because tabs of a headless browser are always visible. */
  setHidden(value) {
    return this.page.evaluate(value => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange", { bubbles: true }));
    }, value);
  }
}

/** Returns a list that receives the problems of all tabs. Chromium logs policy violations as errors. */
function collectProblems(context, origin, expected) {
  const problems = [];
  context.on("weberror", error => problems.push(error.error().stack));
  context.on("request", request => new URL(request.url()).origin === origin || problems.push(request.url()));
  context.on("console", message => {
    const text = message.text();
    const isExpected = /^(Failed to load resource|WebSocket connection)/.test(text) && expected?.test(text);
    if (message.type() === "error" && !isExpected) problems.push(`${text} (${message.location().url})`);
  });
  return problems;
}

/**
 * Defines a test. `options.failures` matches the requests that are expected to fail, which Chromium logs as errors.
 * `options.size` starts a cluster. `options.zone` is the time zone of the browser. `options.skip` is the reason why the
 * scenario cannot run on this machine.
 */
export function centralScenario(name, options, run) {
  test(name, async t => {
    if (options.skip) {
      console.log(`skipped: console: ${options.skip}`);
      return t.skip();
    }
    browser ??= await require("playwright-core").chromium.launch({ executablePath: process.env.CHROMIUM });
    const context = await browser.newContext({ viewport: { width: 1440, height: 800 }, timezoneId: options.zone });
    context.setDefaultTimeout(TIMEOUT_MS);
    const [member, ...peers] = createMembers(options);
    const problems = collectProblems(context, member.url, options.failures);
    async function open(path) {
      const tab = new Tab(await context.newPage(), member.url);
      if (path !== undefined) await tab.goto(path);
      return tab;
    }
    try {
      await Promise.all([member, ...peers].map(each => each.start()));
      await run({ member, peers, open, browser, figure: text => t.diagnostic(`figure: ${text}`) });
      assert.deepEqual(problems, []);
    } catch (error) {
      const texts = await Promise.all(context.pages().map(page => page.innerText("body")));
      t.diagnostic(JSON.stringify({ problems, pages: texts.map(text => text.slice(-600)) }));
      throw error;
    } finally {
      await context.close();
      for (const each of [member, ...peers]) await each.remove();
    }
  });
}

export const isLong = Boolean(process.env.REVGATE_CI_LONG || process.env.REVGATE_CI_ARGUMENTS);

/** Like `centralScenario`, for a test that runs only in the long form or by name. */
export function scenario(name, options, run) {
  if (isLong) centralScenario(name, options, run);
}
