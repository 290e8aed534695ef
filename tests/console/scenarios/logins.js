// What remains of a page when its login ends, or when another user logs in.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";

// A request that overlaps with a change of the users can also fail with status 400 or 503.
const refusals = { failures: /40[013]|503/ };

/** Creates anna, who may use `app/`, and a key that only root may read. */
async function prepare(member) {
  await member.put("vault/key", "classified");
  await member.put("app/key", "shared");
  await member.addUser("anna", "developer", ["READWRITE", "app/"]);
  await member.enableAuthentication();
}

/** Opens a tab in which root has typed a draft for a key. */
async function openDraft(open, key) {
  const tab = await open(`keys/${key}?edit`);
  await tab.logIn("root");
  await tab.fill("Value", "classified draft");
  await tab.sees(/^live$/);
  // Playwright accepts the browser's question about unsaved text, but a user could stay on the page.
  tab.page.on("dialog", dialog => dialog.dismiss());
  return tab;
}

/** Ends the tokens of root with the same error as their TTL, but at a known time. */
async function expire(member) {
  await member.call("auth/user/changepw", { name: "root", password: "secret" });
  await member.logIn();
}

async function assertHidden(tab) {
  await tab.sees("Your login has expired");
  assert.doesNotMatch(await tab.page.innerText("body"), /classified/);
  assert.equal(await tab.page.locator("textarea").filter({ visible: true }).count(), 0);
}

async function assertCleared(tab) {
  assert.doesNotMatch(await tab.page.content(), /classified/);
  assert.equal(await tab.page.locator("textarea").count(), 0);
}

centralScenario("the next user gets no draft or write of an expired login", refusals, async ({ member, open }) => {
  await prepare(member);
  const tab = await openDraft(open, "app/key");
  await tab.click("Review and save");
  await expire(member);
  await tab.click("Save");
  await assertHidden(tab);
  await tab.logIn("anna");
  await tab.seesValue("shared");
  await tab.sees("anna", /^live$/);
  assert.doesNotMatch(await tab.page.content(), /classified/);
  assert.equal((await member.content())["app/key"], "shared");
});

scenario("an expired page stays hidden without its prompt", refusals, async ({ member, open }) => {
  await prepare(member);
  const tab = await open("keys/vault/key");
  await tab.logIn("root");
  await tab.sees("classified", /^live$/);
  await expire(member);
  await member.put("vault/other", "");
  await assertHidden(tab);
  const isShown = await tab.page.evaluate(async () => {
    const prompt = document.querySelector("dialog");
    await new Promise(resolve => prompt.addEventListener("close", resolve) ?? prompt.close());
    return document.querySelector(".detail").checkVisibility({ visibilityProperty: true });
  });
  assert.equal(isShown, false);
  await assertHidden(tab);
  await tab.logIn("anna");
  await tab.sees("anna", /Permission denied/);
  await assertCleared(tab);
});

scenario("a login in another tab hides a page until its user returns", refusals, async ({ member, open }) => {
  await prepare(member);
  const [first, second] = [await openDraft(open, "vault/key"), await openDraft(open, "app/key")];
  assert.ok(await first.page.getByLabel("Value").isVisible(), "a second login of root has no effect");
  await (await open("keys/app/")).logIn("anna");
  for (const tab of [first, second]) await assertHidden(tab);
  await second.logIn("anna");
  await second.seesValue("shared");
  await first.logIn("root");
  await first.click("Review and save", "Save");
  await first.sees("Saved as revision");
  assert.equal((await member.content())["vault/key"], "classified draft");
});

centralScenario("a logout clears all tabs, despite their drafts", refusals, async ({ member, open }) => {
  await prepare(member);
  const tabs = [await openDraft(open, "vault/key"), await openDraft(open, "vault/key")];
  await tabs[0].click("root", "Log out");
  for (const tab of tabs) {
    await tab.page.getByRole("heading", { name: "Log in" }).waitFor();
    await assertCleared(tab);
    assert.equal(await tab.page.evaluate(() => sessionStorage.length), 0);
  }
});

scenario("a page that the Back button restores loses an ended login", refusals, async ({ member, open }) => {
  await prepare(member);
  const tab = await openDraft(open, "vault/key");
  // Playwright turns the browser's cache of pages off, so this imitates a logout on a later page, and the return.
  await tab.page.evaluate(() => {
    sessionStorage.clear();
    setTimeout(() => dispatchEvent(new PageTransitionEvent("pageshow", { persisted: true })));
  });
  await tab.page.getByRole("heading", { name: "Log in" }).waitFor();
  await assertCleared(tab);
});

scenario("a user loses what was read before authentication was on", refusals, async ({ member, open }) => {
  await member.put("vault/key", "classified");
  const tab = await open("keys/vault/key");
  await tab.sees("classified", /^live$/);
  await member.addUser("anna", "developer", ["READWRITE", "app/"]);
  await member.enableAuthentication();
  await member.put("vault/other", "");
  await tab.logIn("anna");
  await tab.sees("anna", /Permission denied/);
  await assertCleared(tab);
});

scenario("a hidden page returns when authentication is turned off", refusals, async ({ member, open }) => {
  await prepare(member);
  const tab = await openDraft(open, "vault/key");
  await expire(member);
  await member.put("vault/other", "");
  await assertHidden(tab);
  await member.call("auth/disable");
  await tab.page.getByLabel("Value").waitFor();
  await tab.press("Escape");
  await tab.click("Review and save", "Save");
  await tab.sees("Saved as revision");
});
