// A write takes effect once, whatever happens to its responses.
import assert from "node:assert/strict";
import { centralScenario, scenario } from "../harness.js";

const FAILURES = { failures: /net::|status of (40[014]|412|50[347])/ };

async function loseResponse(route) {
  await route.fetch();
  await route.abort();
}
const refuse = (status, code, detail = code) => route => route.fulfill({ status, json: { status, code, detail } });
const hang = () => {};

/** Moves the clock of the page forward while a response is lost. */
const loseAfter = (tab, ms) => async route => {
  await tab.page.evaluate(ms => {
    const { now } = Date;
    Date.now = () => now() + ms;
  }, ms);
  await loseResponse(route);
};

/** Applies a fault to each of the next writes with a key. Returns a list that receives the keys. */
async function inject(tab, ...faults) {
  const keys = [];
  await tab.page.route(/idempotency_ttl=10m/, route => {
    keys.push(route.request().headers()["idempotency-key"]);
    return faults.length ? faults.shift()(route) : route.fallback();
  });
  return keys;
}

async function edit({ member, open }) {
  await member.put("key", "old");
  return open("keys/key?edit");
}

centralScenario("a save does not conflict with itself after a lost response", FAILURES, async context => {
  const tab = await edit(context);
  const page = route => route.fulfill({ contentType: "text/html", body: "<p>Welcome" });
  const keys = await inject(tab, loseResponse, refuse(503, "unavailable"), refuse(504, "timeout"), page, hang);
  await tab.save("new");
  await tab.sees("Saved as revision 3");
  await tab.click("Edit");
  await tab.save("newer");
  await tab.sees("Saved as revision 4");
  assert.deepEqual(keys.map(key => key === keys[0]), [...Array(6).fill(true), false]);
});

scenario("a save with a lost response still shows a real conflict", FAILURES, async context => {
  const tab = await edit(context);
  await tab.fill("Value", "mine");
  await context.member.put("key", "theirs");
  await inject(tab, loseResponse);
  await tab.click("Review and save", "Save");
  await tab.sees("changed by another client");
});

centralScenario("a save with an unknown outcome goes on with its key", FAILURES, async context => {
  const tab = await edit(context);
  const full = refuse(507, "no_space", "The disk is full.");
  await inject(tab, full, loseAfter(tab, 30_000), full);
  await tab.save("new");
  await tab.sees(/^The disk is full/);
  await tab.click("Save");
  await tab.sees(/may or may not have happened.*did not respond/);
  await tab.click("Save");
  await tab.sees(/may or may not have happened.*The disk is full/);
  await tab.click("Save");
  await tab.sees("Saved as revision 3");
});

scenario("a save does not repeat a key whose record may have ended", FAILURES, async context => {
  const tab = await edit(context);
  const keys = await inject(tab, loseAfter(tab, 550_000));
  await tab.save("new");
  await tab.sees("may or may not have happened. The member did not respond.");
  await tab.click("Save");
  await tab.sees("Overwrite with mine");
  assert.equal(new Set(keys).size, 2);
});

scenario("a save keeps its key through a login", FAILURES, async ({ member, open }) => {
  await member.put("key", "old");
  await member.enableAuthentication();
  const tab = await open("keys/key?edit");
  await tab.logIn("root");
  await inject(tab, loseResponse, refuse(401, "unauthenticated"));
  await tab.save("new");
  await tab.logIn("root");
  await tab.sees("Saved as revision 3");
});

scenario("a save has no key where the store refuses one, unless it may have written", FAILURES, async context => {
  const tab = await edit(context);
  const unsupported = refuse(400, "idempotency_unsupported");
  const old = refuse(400, "bad_request", "There is no parameter 'idempotency_ttl' here.");
  await inject(tab, old, route => route.abort(), unsupported, unsupported);
  await tab.save("one");
  await tab.sees("Saved as revision 3");
  await tab.click("Edit");
  await tab.save("two");
  await tab.sees("may or may not have happened");
  assert.deepEqual(await context.member.content(), { key: "one" });
  await tab.click("Save");
  await tab.sees("Saved as revision 4");
});

centralScenario("a delete and its undo survive lost responses", FAILURES, async ({ member, open }) => {
  await member.put("key", "value");
  const tab = await open("keys/key");
  const keys = await inject(tab, loseResponse, route => route.fallback(), loseResponse);
  await tab.click("Delete");
  await tab.sees("1 deleted");
  await tab.click("Delete");
  await tab.sees("Changed 1 key");
  await tab.click("Undo", "Undo the change");
  await tab.page.locator("dialog").waitFor({ state: "detached" });
  assert.deepEqual([keys.length, await member.content()], [4, { key: "value" }]);
});

scenario("the delete of a folder survives a lost response", FAILURES, async ({ member, open }) => {
  await member.put("app/key", "value");
  const tab = await open("keys/app/");
  const keys = await inject(tab, loseResponse);
  await tab.menu("Delete folder…");
  await tab.click("Delete");
  await tab.sees("Deleted 1 key");
  assert.deepEqual(keys, [keys[0], keys[0]]);
});

scenario("the delete of a key that ends with a slash spares the folder", { failures: /404/ }, async ({ member, open }) => {
  for (const key of ["app/", "app/inner"]) await member.put(key, "value");
  const tab = await open("keys/app/?key=app/");
  await tab.click("Delete");
  await tab.sees("1 deleted");
  await tab.click("Delete");
  await tab.sees("Changed 1 key");
  assert.deepEqual(await member.content(), { "app/inner": "value" });
});
