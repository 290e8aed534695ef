// Tests of the files of the console and of its pure modules. They need no browser.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { cpSync, mkdtempSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { gzipSync } from "node:zlib";

// Each file is compressed on its own, as in a response. Comments and long names then cost little.
const COMPRESSED_BYTES_MAX = 50_000;
const WEB = new URL("../../src/api/console/web/", import.meta.url);
const files = readdirSync(WEB, { recursive: true }).filter(name => statSync(new URL(name, WEB)).isFile());
const source = name => readFileSync(new URL(name, WEB), "utf8");

// Node.js needs a package.json to load the files as modules.
const copy = mkdtempSync(`${tmpdir()}/web-`);
cpSync(WEB, copy, { recursive: true });
writeFileSync(`${copy}/package.json`, '{"type":"module"}');
const [{ collapse, diff, summary }, format, { points }, { formatUrl, parseUrl }, tree] =
  await Promise.all(["diff", "format", "spark", "state", "tree"].map(name => import(`${copy}/${name}.js`)));

/** Returns all concatenations of up to `length` parts. */
const combinations = (parts, length) =>
  length ? ["", ...combinations(parts, length - 1).flatMap(start => parts.map(part => start + part))] : [""];

test("all files together are smaller than 50 KB with gzip", t => {
  const bytes = files.reduce((sum, name) => sum + gzipSync(source(name)).length, 0);
  t.diagnostic(`figure: ${bytes} compressed bytes in ${files.length} files`);
  assert.ok(bytes < COMPRESSED_BYTES_MAX, `${bytes} bytes`);
});

test("lit-html is as published", () => {
  const hash = path => createHash("sha256").update(readFileSync(path)).digest("hex");
  for (const name of ["lit-html.js", "LICENSE"]) {
    assert.equal(hash(new URL(`vendor/${name}`, WEB)), hash(`${process.env.NODE_PATH}/lit-html/${name}`));
  }
});

test("lines have at most 120 characters", () => {
  const lines = files.filter(name => !name.startsWith("vendor")).flatMap(name => source(name).split("\n"));
  assert.deepEqual(lines.filter(line => line.replaceAll("\t", "  ").length > 120), []);
});

test("imports have no cycles", () => {
  function visit(name, path) {
    assert.ok(!path.includes(name), [...path, name].join(" → "));
    for (const [, imported] of source(name).matchAll(/from "\.\/(.+)";/g)) visit(imported, [...path, name]);
  }
  visit("main.js", []);
});

test("only api.js sends requests", () => {
  assert.deepEqual(files.filter(name => /\bfetch\(|new WebSocket/.test(source(name))), ["api.js"]);
});

test("every name survives a URL", () => {
  for (const name of combinations(["/", ".", "a", "%2e", " ", "+", "?=&#", "\\", "\xff", "\0"], 4)) {
    const views = [{ folder: name, search: name }, { key: name }, { key: name, folder: tree.folderOf(name) }];
    for (const view of views) {
      const route = { ...parseUrl(new URL("http://host/console/")), ...view, mode: "history", revision: 7 };
      assert.deepEqual(parseUrl(new URL(formatUrl(route), "http://host")), route);
    }
  }
});

test("ordinary views have short URLs", () => {
  assert.equal(formatUrl({ screen: "keys", folder: "a/", key: "a/b", mode: "edit" }), "/console/keys/a/b?edit");
  assert.equal(formatUrl({ screen: "changes", folder: "a/", since: 8 }), "/console/changes/a/?since=8");
});

test("every value survives a text area", () => {
  for (const value of combinations(["a", "\r", "\n", "\0", "\xff", "\xef\xbb\xbf", "\xc3\xa4"], 4)) {
    const editable = format.toEditable(value);
    assert.doesNotMatch(editable.text, /\r/);
    assert.equal(format.fromEditable(editable), value);
  }
  for (const text of ["f", "fg"]) assert.throws(() => format.fromEditable({ text, isHex: true }));
});

test("a difference contains both texts", () => {
  const texts = combinations(["a\n", "b\n", "\n", "c"], 3);
  const without = (lines, sign) => lines.filter(line => line[0] !== sign).map(line => line.slice(2)).join("\n");
  for (const before of texts) {
    for (const after of texts) {
      assert.deepEqual(["+", "-"].map(sign => without(diff(before, after), sign)), [before, after]);
    }
  }
});

test("a difference shows only the surroundings of a change", () => {
  const lines = collapse(diff(`${"a\n".repeat(5000)}b`, `${"a\n".repeat(5000)}c`));
  assert.deepEqual(lines, ["  …", ...Array(5).fill("  a"), "- b", "+ c"]);
  assert.equal(summary("a\nb", "a\nc"), "b → c");
});

test("a summary has the sizes of binary values, and the part of a long line that differs", () => {
  assert.equal(summary("a\n\xff\n", "a\n\xfe\n\0"), "binary, 4 B → 5 B");
  const [before, after] = ["old", "new"].map(end => format.toBytes("€".repeat(200) + end));
  assert.equal(summary(before, after), "...€€€€€€old → ...€€€€€€new");
  assert.equal(summary("a", "a\nb"), " → b");
});

test("formatting keeps 64-bit numbers and strings", () => {
  assert.equal(format.indent('{"a, \\"":9223372036854775807}'), '{\n  "a, \\"": 9223372036854775807\n}');
  assert.equal(format.leaseHex("9223372036854775807"), "7fffffffffffffff");
});

test("labels show invisible bytes, and excerpts end between characters", () => {
  assert.equal(format.label("a\xff\n"), "a\\xff\\x0a");
  assert.equal(format.excerpt(format.toBytes("€".repeat(99))), `${"€".repeat(34)}…`);
});

test("ranges follow the rules of etcd", () => {
  assert.deepEqual(["a/", "a\xff", "\xff", ""].map(tree.prefixEnd), ["a0", "b", "\0", "\0"]);
  assert.deepEqual(["", "b", "c", "\0"].map(end => tree.covers({ start: "a", end }, "b")), [false, false, true, true]);
});

test("graphs scale to their largest value", () => {
  assert.deepEqual([[], [0], [0, 4]].map(points), ["", "0,19", "0,19 100,1"]);
});
