// The list of a folder or a search. It holds a window of 1,000 names, which moves as the user scrolls.
// Only the visible rows are rendered, and only their values are read.
import { valueText, withNames } from "./bidi.js";
import { excerpt, label, plural, size } from "./format.js";
import { here, link, redraw, reload, route } from "./state.js";
import { PAGE_NAMES, readLevel, readPage, readRanges, readUsage, scanLevel } from "./store.js";
import { childOf, folderOf, range } from "./tree.js";
import { find, html, when } from "./ui.js";

/** Equal to the height of `.list li` in style.css. */
const ROW_PIXELS = 36;
const MARGIN_ROWS = 10;

/** @returns {List} */
const create = () => ({ rows: [], from: "", expanded: new Set(), details: new Map(), changed: new Set() });
export let list = create();

export function reset() {
	list = create();
	find(".list")?.scrollTo(0, 0);
}

/** @param {Row} row */
const idOf = row => `${row.isFolder ? "folder" : "key"}:${row.isRest ? "rest" : ""}:${row.key}`;
const topIndex = () => Math.floor((find(".list")?.scrollTop ?? 0) / ROW_PIXELS);

function viewport() {
	const start = Math.max(0, Math.min(topIndex(), list.rows.length) - MARGIN_ROWS);
	const end = start + Math.ceil(innerHeight / ROW_PIXELS) + 2 * MARGIN_ROWS;
	return { start, end, rows: list.rows.slice(start, end) };
}

/** Lists a folder with its expanded subfolders. @type {ReadTree} */
async function readTree(folder, from = "", depth = 0) {
	const level = await readLevel(folder, route.revision, from);
	const rows = [];
	for (const row of level.rows) {
		rows.push({ ...row, depth });
		if (!row.isFolder || !list.expanded.has(row.key)) continue;
		const inner = await readTree(row.key, "", depth + 1);
		rows.push(...inner.rows);
		if (inner.more) rows.push({ ...row, depth: depth + 1, isRest: true });
	}
	return { rows, more: level.more };
}

async function readMatches({ folder, search, revision } = route) {
	const { keys, next } = await readPage(folder, { contains: search, values: "false", revision });
	const rows = keys.map(entry => ({ ...entry, parent: "", rank: folderOf(entry.key) === folder ? 0 : 1 }));
	return { rows: rows.sort((a, b) => a.rank - b.rank), more: Boolean(next) };
}

/** Returns the first name of a window that surrounds the viewport, or "" at the start of the folder. */
async function windowStart({ folder, revision } = route) {
	const { start, end, rows } = viewport();
	if (list.jump === "Home") return "";
	if (list.jump ? list.more : list.from && topIndex() < MARGIN_ROWS / 2) {
		const before = await scanLevel(folder, { revision, to: list.jump ? undefined : list.from, backward: true });
		return before.more ? before.rows[before.rows.length - 1].key : "";
	}
	return list.more && start && end >= list.rows.length ? childOf(folder, rows[0].key).key : list.from;
}

/** Replaces the rows, and keeps the top row at its position on the screen. @param {Partial<List>} next */
function show(next) {
	const top = topIndex();
	const anchor = (top || list.from) && list.rows[top];
	const offset = find(".list")?.scrollTop ?? 0;
	Object.assign(list, next);
	redraw();
	const index = anchor ? list.rows.findIndex(row => idOf(row) === idOf(anchor)) : -1;
	if (index >= 0 && index !== top) scrollTo(offset + (index - top) * ROW_PIXELS);
}

/** @param {number} pixels */
function scrollTo(pixels) {
	find(".list")?.scrollTo(0, pixels);
	redraw();
}

/** Returns the bytes of the folders among some rows. Sizes exist only for the current revision. @param {Row[]} rows */
async function readSizes(rows) {
	const folders = rows.filter(row => row.isFolder && !route.revision);
	/** @type {Map<Bytes, number>} */
	const sizes = new Map();
	for (const parent of new Set(folders.map(row => row.parent).filter(parent => folderOf(parent) === parent))) {
		for (const { name, bytes } of (await readUsage(parent, PAGE_NAMES)).children) sizes.set(name, bytes);
	}
	// The response omits the smallest children of a large folder.
	await Promise.all(folders.map(async ({ key }) => sizes.has(key) || sizes.set(key, (await readUsage(key, 1)).bytes)));
	return sizes;
}

/** Reads the values, key counts and sizes of the visible rows, a few at a time because values can be large. */
async function loadDetails({ revision } = route) {
	if (list.details.size > PAGE_NAMES) list.details.clear();
	const stale = viewport().rows.filter(row => row.isFolder || list.details.get(idOf(row))?.revision !== row.revision);
	const sizes = await readSizes(stale);
	while (stale.length) {
		const rows = stale.splice(0, 16);
		const responses = await readRanges(rows.map(({ key, isFolder }) =>
			isFolder ? { ...range(key), count_only: true, revision } : { key: btoa(key), revision }));
		responses.forEach(({ count = 0, kvs }, i) => {
			const bytes = sizes.get(rows[i].key);
			const text = rows[i].isFolder
				? plural(Number(count)) + when(bytes, ` · ${size(bytes)}`)
				: excerpt(atob(kvs?.[0].value ?? ""));
			list.details.set(idOf(rows[i]), { text, revision: rows[i].revision });
		});
		redraw();
	}
}

export async function load({ folder, search, revision } = route) {
	const { jump } = list;
	const from = search ? "" : await windowStart();
	show({ ...await (search ? readMatches() : readTree(folder, from)), from });
	if (jump) {
		if (list.jump === jump) list.jump = "";
		scrollTo(jump === "End" ? list.rows.length * ROW_PIXELS : 0);
		find(`.list li:${jump === "End" ? "last" : "first"}-child a`)?.focus();
	}
	const [{ count = 0 }] = await readRanges([{ ...range(folder), count_only: true, revision }]);
	list.count = Number(count);
	await loadDetails();
}

/** Highlights the changed keys and their folders for one second. @param {WatchEvent[]} events */
export function highlight(events) {
	for (const { kv } of events.slice(-100)) {
		const key = atob(kv.key);
		for (const name of [key, folderOf(key), childOf(route.folder, key).key]) {
			if (list.changed.has(name) || list.changed.size > 100) continue;
			list.changed.add(name);
			setTimeout(() => list.changed.delete(name), 1000);
		}
	}
}

/** @param {"Home" | "End"} target */
export function jumpTo(target) {
	list.jump = target;
	reload();
}

/** @param {Row} row */
function rowView(row) {
	const { key, isFolder, isRest, depth = 0 } = row;
	const name = isRest ? "Show all…" : label(key.slice(row.parent.length) || key);
	function toggle() {
		if (!list.expanded.delete(key)) list.expanded.add(key);
		reload();
	}
	return html`<li class=${list.changed.has(key) ? "changed" : ""} .style=${`--depth: ${depth}`}>
		${when(isFolder && !isRest,
			html`<button aria-label="Expand ${name}" aria-expanded=${list.expanded.has(key)} @click=${toggle}></button>`)}
		<a href=${isFolder ? link({ folder: key }) : here({ key, mode: "", version: 0 })} data-row=${idOf(row)}
			aria-current=${!isFolder && key === route.key}>
			<b>${withNames(name)}</b> <span>${valueText(list.details.get(idOf(row))?.text)}</span>
		</a>
	</li>`;
}

function onScroll() {
	redraw();
	reload();
}

export function view() {
	const { start, rows } = viewport();
	const style = `height: ${list.rows.length * ROW_PIXELS}px; padding-top: ${start * ROW_PIXELS}px`;
	return html`<div class="list" @scroll=${onScroll}><ul .style=${style}>${rows.map(rowView)}</ul></div>`;
}
