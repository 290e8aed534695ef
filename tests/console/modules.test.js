// Tests of the files of the console and of its pure modules. They need no browser.
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { cpSync, mkdtempSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { gzipSync } from "node:zlib";

const { transformSync } = createRequire(import.meta.url)("esbuild");

// Each file is compressed on its own, as in a response. Long names then cost little.
const START_BYTES_MAX = 50_000;
const ON_DEMAND_BYTES_MAX = 15_000;
/** Modules that load when they are first used. */
const ON_DEMAND = ["usage.js", "leases.js", "users.js", "folders.js"];
const WEB = new URL("../../src/api/console/web/", import.meta.url);
const files = readdirSync(WEB, { recursive: true }).filter(name => statSync(new URL(name, WEB)).isFile());
const source = name => readFileSync(new URL(name, WEB), "utf8");

process.env.TZ = "Europe/Berlin";

// Node.js needs a package.json to load the files as modules.
const copy = mkdtempSync(`${tmpdir()}/web-`);
cpSync(WEB, copy, { recursive: true });
writeFileSync(`${copy}/package.json`, '{"type":"module"}');
const [{ collapse, diff, mark, summary }, format, { points }, { formatUrl, parseUrl }, time, tree, objects, { layout }] =
  await Promise.all(["diff", "format", "spark", "state", "time", "tree", "objects", "treemap"]
    .map(name => import(`${copy}/${name}.js`)));

/** Returns all concatenations of up to `length` parts. */
const combinations = (parts, length) =>
  length ? ["", ...combinations(parts, length - 1).flatMap(start => parts.map(part => start + part))] : [""];

/** Returns a module and all modules that it imports. Fails on a cycle. */
function withImports(name, path = []) {
  assert.ok(!path.includes(name), [...path, name].join(" → "));
  const imported = [...source(name).matchAll(/from "\.\/(.+)";/g)].map(match => match[1]);
  return [...new Set([name, ...imported.flatMap(each => withImports(each, [...path, name]))])];
}

/** Returns the compressed size of a file. Comments and indentation of scripts and style sheets do not count. */
function codeBytes(name, text = source(name)) {
  const loader = ["js", "css"].find(extension => name.endsWith(`.${extension}`));
  const options = { loader, minifyWhitespace: true, legalComments: "none", charset: "utf8" };
  return gzipSync(loader ? transformSync(text, options).code : text).length;
}

test("the size counts strings, but no comments", () => {
  for (const name of ["main.js", "style.css"]) assert.equal(codeBytes(name, `/** Text */${source(name)}`), codeBytes(name));
  assert.ok(codeBytes("a.js", "show(`/* text */`)") > codeBytes("a.js", "show(``)"));
});

test("with gzip and without comments, the first view needs less than 50 KB, and the other screens less than 15 KB", t => {
  const atStart = withImports("main.js");
  const later = files.filter(name => name.endsWith(".js") && !atStart.includes(name) || name === "usage.css");
  const first = files.filter(name => !later.includes(name));
  for (const [when, names, max] of [["at the start", first, START_BYTES_MAX], ["later", later, ON_DEMAND_BYTES_MAX]]) {
    const bytes = names.reduce((sum, name) => sum + codeBytes(name), 0);
    t.diagnostic(`figure: ${bytes} compressed bytes in ${names.length} files ${when}`);
    assert.ok(bytes < max, `${bytes} bytes ${when}`);
  }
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

test("imports have no cycles, and reach every module", () => {
  const reached = new Set(["main.js", ...ON_DEMAND].flatMap(name => withImports(name)));
  assert.deepEqual(files.filter(name => name.endsWith(".js") && !reached.has(name)), []);
});

test("an upload reads downloads and exports as people save them", async () => {
  const { parseUpload } = await import(`${copy}/upload.js`);
  const parse = file => parseUpload("app/", Buffer.from(file)).map(({ key, value }) => [key, format.toText(value)]);
  const pairs = [["app/a", 'é"}\\'], ["app/app/b", ""]];
  const entries = pairs.map(([key, value]) => ({ key, value, revision: 2 }));
  const lines = entries.map(entry => `${JSON.stringify(entry)}\n`);
  for (const text of [
    lines.join(""),
    `${lines.join("\n")}{"revision":2,"count":2}`,
    entries.map(({ key, value }) => JSON.stringify({ key, value }, null, 2)).join("\n"),
    JSON.stringify(entries),
    JSON.stringify(pairs.map(([key, value]) => ({ key: key.slice(4), value })), null, 2),
    JSON.stringify({ a: pairs[0][1], "app/b": "" }),
  ]) {
    const windows = `\ufeff${text.replaceAll("\n", "\r\n")}`;
    const wide = () => Buffer.from(windows, "utf16le");
    for (const file of [text, windows, wide(), wide().swap16()]) assert.deepEqual(parse(file), pairs, text);
  }
  assert.deepEqual(parse(lines[0]), [pairs[0]]);
  const large = '"'.repeat(1_500_000);
  assert.ok(parse(JSON.stringify({ large }))[0][1] === large);
  for (const [file, error] of [
    ["", /line 1/],
    [lines.join("").slice(0, -5), /line 2/],
    [`${lines[0]}{"error":"failed"}`, /incomplete/],
    [`${lines[0]}{"count":2}`, /incomplete/],
    [lines[0].replace("app/", "web/"), /web.a is not in app/],
    [Buffer.from(lines[0], "latin1"), /UTF-8/],
    ["[null]", /must be a string/],
  ]) assert.throws(() => parse(file), error);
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

test("a URL with a time omits its revision", () => {
  const at = "2025-12-25T09:30:00+01:00";
  const url = formatUrl({ screen: "keys", at, revision: 7 });
  assert.equal(url, "/console/keys/?at=2025-12-25T09:30:00%2b01:00");
  assert.equal(parseUrl(new URL(url, "http://host")).at, at);
});

test("times appear in the zone of the viewer, and missing ones do not appear", () => {
  assert.deepEqual(["2025-12-25T23:30:00.999Z", "2025-07-01T09:30:00Z", undefined, "", "soon"].map(time.localTime),
    ["2025-12-26 00:30:00", "2025-07-01 11:30:00", "", "", ""]);
});

test("a typed time is in the zone of the viewer unless it has its own", () => {
  const cases = {
    "09:30": "2025-12-26T08:30:00.000Z",
    "9:30": "2025-12-26T08:30:00.000Z",
    "2025-07-01 9:30:15": "2025-07-01T07:30:15.000Z",
    "2025-07-01 09:30:15": "2025-07-01T07:30:15.000Z",
    "2025-07-01T09:30:15.25": "2025-07-01T07:30:15.250Z",
    "2025-07-01t09:30z": "2025-07-01T09:30:00Z",
    "2025-07-01 09:30:15.123456-05:00": "2025-07-01T09:30:15.123456-05:00",
    "-1h30m": "-1h30m",
  };
  const now = new Date("2025-12-25T23:30:00Z");
  for (const [text, expected] of Object.entries(cases)) assert.equal(time.parseTime(text, now), expected);
  for (const text of ["", "-5", "10m", "1.5", "yesterday", "2025-07-01", "09:30Z"]) {
    assert.throws(() => time.parseTime(text), /neither a revision nor a time/, text);
  }
  for (const text of ["2025-02-30 09:30", "2025-03-30 02:30", "25:00", "24:00"]) {
    assert.throws(() => time.parseTime(text), /does not exist in Europe.Berlin/, text);
  }
});

test("errors of the member appear without the prefixes of etcd", async () => {
  const { reword } = await import(`${copy}/errors.js`);
  for (const [text, expected] of [
    ["etcdserver: mvcc: database space exceeded", /^The store is full/],
    ["etcdserver: mvcc: database space exceeded for 'mvcc: a/': write less", /^The write exceeds the quota for 'mvcc: a/],
    ["etcdserver: mvcc: required revision has been compacted: begin the list anew", /^A compaction has removed/],
    ["grpc: received message larger than max (3145728 vs. 2097152)", /^The request is too large.$/],
    ["auth: authentication failed", /^Authentication failed$/],
  ]) assert.match(reword(text), expected);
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
  assert.deepEqual(summary("a\nb", "a\nc"), ["b", "c"]);
});

test("a summary shows the first difference, and never passes the old value off as the new one", () => {
  const long = (middle, letter = "€") => format.toBytes(letter.repeat(200) + middle + letter.repeat(200));
  const near = (middle, letter = "€", count = 16) => `…${letter.repeat(count)}${middle}${letter.repeat(count)}…`;
  for (const [before, after, expected] of [
    [long("old"), long("new"), [near("old"), near("new")]],
    [long("😀", "😎"), long("😁", "😎"), ["😀", "😁"].map(face => `…${"😎".repeat(7)}${face}${"😎".repeat(8)}…`)],
    ["a".repeat(99), "b".repeat(99), [`${"a".repeat(72)}…`, `${"b".repeat(72)}…`]],
    ["a\nc", "a\nb\nc", ["(no line)", "b"]],
    ["a\nb\nc", "a\nc", ["b", "(no line)"]],
    ["a\nb", " a\r\nc", ["b", "c"]],
    ["a b", "a  b\n", ["only whitespace changed: a b"]],
    ["a", "", ["a", "(empty)"]],
    ["", "a", ["(empty)", "a"]],
    ["a", "\n", ["a", "(only whitespace)"]],
    [undefined, "a", ["a"]],
    ["a", undefined, ["was: a"]],
    [undefined, undefined, [""]],
    ["a\n\xff\n", "a\n\xfe\n\0", ["binary, 4 B: …ff 0a", "binary, 5 B: …fe 0a 00"]],
    ["\xff", "text", ["binary, 1 B", "text"]],
  ]) assert.deepEqual(summary(before, after), expected);
});

test("a difference omits the long ends that two versions of a line share", () => {
  const [before, after] = ["old", "new"].map(word => "x".repeat(5000) + word + "y".repeat(5000));
  const near = word => `…${"x".repeat(120)}${word}${"y".repeat(120)}…`;
  assert.deepEqual(collapse(diff(before, after)), [`- ${near("old")}`, `+ ${near("new")}`]);
});

test("a difference marks the changed words of a line", () => {
  const marked = (before, after) =>
    mark(diff(...[before, after].map(format.toBytes))).map(parts => parts.map((part, i) => i % 2 ? `‹${part}›` : part).join(""));
  const [word, gap] = ["x".repeat(40), "y".repeat(119)];
  for (const lines of [
    ['- {"a":‹20›,"b":‹1›,"c":0,"d":‹true›}', '+ {"a":‹50›,"b":‹2›,"c":0,"d":‹false›}'],
    ['- {"a":1,"c":3,"d":‹4›}', '+ {"a":1,‹"b":2,›"c":3,"d":‹5›}'],
    ['- {"a":1,"‹c":3›,"d":4}', '+ {"a":1,"‹b":2,"c":5›,"d":4}'],
    ['- {"a":1‹,"b":2›}', '+ {"a":1}'],
    ["- a: ‹1›", "- b: ‹😀›", "+ a: ‹2›", "+ b: ‹😁›"],
    [`- ${word}‹a›${word}`, `+ ${word}‹bc›${word}`],
    ["- one", "+ two"],
    ["- a: 1", "+ a: 2", "+ b: 3"],
  ]) {
    const side = sign => lines.filter(line => line[0] === sign).map(line => line.slice(2).replace(/[‹›]/g, "")).join("\n");
    assert.deepEqual(marked(side("-"), side("+")), lines);
  }
  assert.equal(marked(`1,${gap.repeat(9)},1`, `2,${gap.repeat(9)},2`)[1], `+ ‹2›,${gap}…${gap},‹2›`);
});

test("marks change no text", () => {
  const texts = combinations(["a", ",", "b,", " ", "\n"], 3);
  for (const before of texts) {
    for (const after of texts) {
      const lines = diff(before, after);
      assert.deepEqual(mark(lines).map(parts => parts.join("")), lines);
    }
  }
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

test("the boxes of a treemap are proportional, and do not overlap", () => {
  for (const weights of [[1], [6, 6, 4, 3, 2, 2, 1], [1e9, 5, 1], Array(101).fill(3)]) {
    const boxes = layout(weights, 900, 300);
    const sum = weights.reduce((a, b) => a + b);
    const shared = (a, b, start, size) =>
      Math.min(a[start] + a[size], b[start] + b[size]) - Math.max(a[start], b[start]) > 1e-6;
    assert.equal(boxes.length, weights.length);
    boxes.forEach((box, i) => {
      assert.ok(Math.abs(box.width * box.height / 270_000 - weights[i] / sum) < 1e-9);
      assert.ok(box.x + box.width < 900.01 && box.y + box.height < 300.01);
      assert.ok(!boxes.slice(0, i).some(old => shared(box, old, "x", "width") && shared(box, old, "y", "height")));
    });
  }
  assert.deepEqual(layout([1, 1, 1], 900, 300).map(box => box.width), [300, 300, 300]);
});

test("YAML has sorted names, blocks for files, and quotes where a text could be misread", () => {
  const object = {
    texts: ["shop:1.9", "3", "no", "", "a: b", "a #b", "a\n\n", "\u001b"],
    list: [{ b: [[1, 2]], a: null }, {}, "x\ny"],
    file: "one\n two\n",
    big: 9223372036854775807n,
  };
  assert.equal(objects.toYaml(object), String.raw`big: 9223372036854775807
file: |
  one
   two
list:
- a: null
  b:
  - - 1
    - 2
- {}
- |-
  x
  y
texts:
- shop:1.9
- "3"
- "no"
- ""
- "a: b"
- "a #b"
- "a\n\n"
- "\u001b"`);
});

test("excerpts and summaries show only the kind of an object of Kubernetes", () => {
  const secret = data => JSON.stringify({ data, apiVersion: "v1", kind: "Secret" });
  assert.equal(format.excerpt(secret("a")), "Secret, 46 B");
  assert.deepEqual(summary(secret("a"), secret("bb")), ["Secret, 46 B", "47 B"]);
  assert.deepEqual(summary(secret("a"), "text"), ["Secret, 46 B", "text"]);
  const values = ["k8s\0\n\x0c\n\x02v1\x12\x06Secret\x12\0", "k8s:enc:kms:v2:", "k8s\0", '{"apiVersion":1}', "k8s", ""];
  assert.deepEqual(values.map(format.kindOf), ["Secret", "encrypted (kms)", "object", "", "", ""]);
  assert.equal(format.excerpt(`\0k8s\0sum.${secret("a")}`), "compressed object, 55 B");
});

test("the manager of an object is in the newest entry of its managed fields", () => {
  const fields = [{ manager: "new", time: "2026-02-01" }, null, { manager: "old", time: "2026-01-01" }];
  const managers = [fields, [], "text"]
    .map(managedFields => objects.managerOf({ object: { metadata: { managedFields } } }));
  assert.deepEqual(managers, ["new", "", ""]);
});

test("the manager of a change is that of the changed subresource", () => {
  const time = "2026-01-01T00:00:00Z";
  const managedFields = [
    { manager: "kubectl", subresource: "scale" },
    { manager: "controller", subresource: "status", time },
    { manager: "helm", time },
  ];
  const version = (replicas, ready) => ({ object: { metadata: { managedFields }, spec: { replicas }, status: { ready } } });
  const managers = [version(3, 5), version(5, 3), version(5, 5), null].map(old => objects.managerOf(version(5, 5), old));
  assert.deepEqual(managers, ["kubectl", "controller", "helm", ""]);
  assert.deepEqual(objects.changeText(version(3, 3), version(5, 3)), ["replicas: 3", "5"]);
});

test("a difference cuts only long lines that are unchanged", () => {
  const long = "x".repeat(200);
  assert.deepEqual(collapse([`  ${long}`, `+ ${long}`]), [`  ${long.slice(0, 119)}…`, `+ ${long}`]);
});
