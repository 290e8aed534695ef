// Right-to-left names. Their letters run from right to left, but the segments of a path and their neighbours do not.
import assert from "node:assert/strict";
import { scenario } from "../harness.js";
import { shownText } from "../layout.js";
import { until } from "../member.js";
import { inspect } from "../picture.js";

const bytes = text => Buffer.from(text).toString("latin1");
const FOLDER = "אבג/سلم/";
const KEY = `${FOLDER}12/דהו`;

/** Waits until an element shows a text from left to right, with only the letters of each word reversed. */
async function seesInOrder({ page }, selector, text) {
  const expected = text.replace(/[\u0590-\u06ff]+/g, word => [...word].reverse().join("")).replaceAll(" ", "");
  let shown;
  async function isShown() {
    shown = await shownText(page.locator(selector).first());
    return shown.includes(expected);
  }
  await until(isShown).catch(error => assert.fail(`${selector} shows ${shown}: ${error.message}`));
}

scenario("right-to-left names keep their order in Keys and Changes", { failures: /412/ }, async ({ member, open }) => {
  for (const value of ["ישן", "חדש"]) await member.put(bytes(KEY), bytes(value));
  await member.put(bytes(`${FOLDER}json`), bytes('{"שם":"ערך","גיל":7}'));
  const tab = await open(`keys/${KEY}`);
  await seesInOrder(tab, ".path", `store ${FOLDER}12/`);
  await seesInOrder(tab, ".detail h1", KEY);
  assert.equal(await tab.page.locator(".detail h1").textContent(), KEY, "a copy has no control characters");
  assert.equal(await tab.page.title(), "revgate · \u2066אבג\u2069/\u2066سلم\u2069/12/\u2066דהו\u2069");
  await tab.click("History");
  await seesInOrder(tab, ".versions .summary", "ישן → חדש");
  await tab.click("Undo this change…");
  await seesInOrder(tab, "dialog h2", `Undo the change of ${KEY} in revision 3`);
  await seesInOrder(tab, "dialog pre", `${KEY} חדש → ישן`);
  await inspect(tab, "direction-restore");
  await member.put(bytes(KEY), "other");
  await tab.click("Undo the change");
  await seesInOrder(tab, "dialog .problem", KEY);

  await tab.goto(`keys/${FOLDER}json`);
  await seesInOrder(tab, ".detail pre", '{"שם":"ערך","גיל":7}');
  await seesInOrder(tab, ".list", '{"שם":"ערך","גיל":7}');
  await inspect(tab, "direction-keys");
  await tab.click("New key");
  await seesInOrder(tab, ".detail label", `Name in ${FOLDER}`);
  await inspect(tab, "direction-new");
  await tab.menu("Delete folder…");
  await seesInOrder(tab, "dialog", `Delete 2 keys in ${FOLDER} ${KEY}`);
  await tab.goto("keys/?search=12");
  await seesInOrder(tab, ".list", KEY);
  await tab.click("Changes");
  await seesInOrder(tab, '[data-row^="3 "]', `put ${KEY} ישן → חדש`);
  await inspect(tab, "direction-changes");
  await tab.click(/ישן → חדש/);
  await seesInOrder(tab, "dialog a", KEY);
});

scenario("a mark in a diff keeps the order of right-to-left words", {}, async ({ member, open }) => {
  for (const word of ["ישן", "חדש"]) await member.put("key", bytes(`{"שם":"ערך ${word}","גיל":7}`));
  const tab = await open("keys/key?history");
  assert.equal(await tab.page.locator('[data-sign="+"] mark').textContent(), "חדש");
  await seesInOrder(tab, '[data-sign="+"]', '+ {"שם":"חדש ערך","גיל":7}');
});

scenario("right-to-left names keep their order in Leases, Usage and Users", {}, async ({ member, open }) => {
  for (const [ID, holder] of [[1, "אחד"], [2, "שני"], [3, "עוד"]]) {
    await member.call("lease/grant", { ID, TTL: 3600 });
    await member.put(bytes(`${KEY}/${ID}`), bytes(holder), ID);
  }
  await fetch(`${member.url}/quota?prefix=${FOLDER}`, { method: "PUT", body: '{"keys":9,"each_child":true}' });
  await member.addUser("דנה", "אחד", ["READ", bytes(FOLDER)]);
  await member.call("auth/role/add", { name: "שני" });
  await member.call("auth/user/grant", { user: "דנה", role: "שני" });
  const tab = await open("leases");
  for (const text of [KEY, `${KEY}/1`, "שני, עוד"]) await seesInOrder(tab, ".table", text);
  await inspect(tab, "direction-leases");
  await tab.control("Revoke").first().click();
  await seesInOrder(tab, "dialog pre", `${KEY}/1`);
  await tab.goto("usage/אבג/");
  for (const selector of [".treemap b", ".figures b"]) await seesInOrder(tab, selector, "سلم/");
  await seesInOrder(tab, ".quotas b", FOLDER);
  await inspect(tab, "direction-usage");
  await tab.click("Remove…");
  await seesInOrder(tab, "dialog h2", FOLDER);
  await tab.goto("users");
  for (const text of ["roles: אחד, שני", `reads ${FOLDER}`]) await seesInOrder(tab, ".table", text);
  await inspect(tab, "direction-users");
});
