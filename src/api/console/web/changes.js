// The Changes screen. It keeps summaries of the latest changes, and reads values on demand.
import { curl, session, tolerate } from "./api.js";
import { nameView } from "./bidi.js";
import { summary } from "./diff.js";
import { number, plural } from "./format.js";
import { managerOf, shownValue } from "./objects.js";
import { canWrite, here, link, route } from "./state.js";
import { keyUrl, mayWrite, readDecoded, readPage, readRanges, readStamps, readUser } from "./store.js";
import { ZONE } from "./time.js";
import { commonFolder, range } from "./tree.js";
import * as ui from "./ui.js";
import { folderActions, restoreKey } from "./writes.js";

const { html, when } = ui;
const CHANGES_MAX = 200;
/** More deletions in one revision appear as one row. */
const DELETE_ROWS_MAX = 10;
/** The dialog of a change reads this many events of its revision. An undo reads all. */
const SAMPLE_EVENTS = 1000;
const BACKLOG_REVISIONS = 1000;
const BUCKET_MS = 10_000;
const HOLD_MS = 2000;

/** @type {Watch | null} */
export let watch = null;
/** @type {Feed} */
let feed;

export function enter() {
	watch = null;
	feed = {
		changes: new Map(), counts: new Map(), since: 0, compacted: 0, jumpedFrom: 0,
		openedAt: 0, shown: [], heldUntil: 0, heldBack: 0,
	};
}

export async function load() {
	feed.compacted = watch?.compacted ?? feed.compacted;
	if (watch?.jumpedFrom && !feed.jumpedFrom) [feed.jumpedFrom, feed.since] = [watch.jumpedFrom, watch.after];
	if (watch?.until && watch.after >= watch.until) watch = null;
	// This read also detects an expired token, which a WebSocket cannot renew.
	const page = await readPage(route.folder, { limit: 1, values: "false" }).catch(tolerate(403));
	feed.limitedUser = page ? null : await readUser(session.user);
	if (!page) return;
	if (feed.openedAt) return loadStamps().then(loadTotals);
	const until = route.until || route.revision;
	feed.openedAt = page.revision;
	feed.since = route.since || Math.max(1, (until || page.revision) - BACKLOG_REVISIONS);
	watch = { request: { ...range(route.folder), prev_kv: true }, after: feed.since, until, onEvents };
}

function commands() {
	const until = route.until || route.revision;
	const query = { watch: true, since: Math.max(feed.since, feed.compacted), progress: until && "1s" };
	const url = keyUrl(route.folder, query, true);
	if (!until) return [curl(url, undefined, "-N ")];
	// A watch has no end. Progress lines let jq stop even without a later change. `halt` hangs in jq 1.6.
	const isLate = `.revision > ${until} or .type == "progress" and .revision == ${until}`;
	return [`${curl(url, undefined, "-sN ")} | jq -nc 'label $out | inputs | if ${isLate} then break $out else . end'`];
}

/** Adds the times and authors, which the events of /v3/watch lack. */
async function loadStamps() {
	let pending = [...feed.shown, ...feed.changes.values()].filter(change => !change.stamp)
		.sort((a, b) => a.revision - b.revision);
	for (let oldest = feed.compacted + 1; ;) {
		pending = pending.filter(change => !change.stamp && change.revision >= oldest);
		if (!pending.length) return;
		const first = pending[0].revision;
		const stamps = await readStamps(route.folder, first, pending[pending.length - 1].revision).catch(error => {
			if (error.status !== 410) throw error;
			for (const change of pending) if (change.revision < error.oldest) change.stamp = {};
		});
		for (const change of pending) change.stamp ??= stamps?.get(change.revision);
		oldest = first + 1;
	}
}

/** Counts the keys of the mass deletes whose events were cut off by a flood. */
async function loadTotals() {
	for (const change of [...feed.changes.values()].filter(change => change.isPartial && !change.isCounted)) {
		const counts = [change.revision - 1, change.revision]
			.map(revision => ({ ...range(route.folder), count_only: true, revision }));
		// The history may be compacted.
		const [before, after] = await readRanges(counts).catch(tolerate(400)) ?? [];
		const count = Number(before?.count ?? 0) - Number(after?.count ?? 0);
		change.isCounted = true;
		if (count > (change.count ?? 0)) change.key = route.folder;
		if (count >= (change.count ?? 0)) Object.assign(change, { count, isPartial: false });
	}
}

/** Reads the first changes of a revision in all folders. Returns null if it is compacted. @param {number} revision */
const readSample = async revision => revision > feed.compacted + 1
	? (await folderActions()).readExtent(route.folder, revision, SAMPLE_EVENTS).catch(tolerate(410))
	: null;

/** Returns the button that undoes a revision, or null if the user may not. @param {Extent | null} sample */
const undoButton = async sample => sample && canWrite() ? (await folderActions()).undoButton(sample) : null;

/** Returns the event, or one row for all events of a mass delete, which can span responses. @type {Merge} */
function mergeDeletes(event) {
	if (!event.type) return event;
	const [key, revision] = [atob(event.kv.key), Number(event.kv.mod_revision)];
	// After a lost connection, an incomplete revision starts again.
	if (feed.deletes?.revision !== revision || feed.deletes.first === key) {
		feed.deletes = { revision, key, first: key, count: 0, type: "delete", sides: [], arrivedAt: 0 };
	}
	const { deletes } = feed;
	deletes.key = commonFolder(key, deletes.key);
	deletes.isPartial = watch?.isFlooded;
	if (++deletes.count <= DELETE_ROWS_MAX) return event;
	return deletes.count === DELETE_ROWS_MAX + 1 ? deletes : [];
}

/** @param {WatchEvent | Change} item */
function addRow(item) {
	if ("kv" in item) {
		const { kv, prev_kv } = item;
		const type = item.type ? "delete" : "put";
		const sides = summary(prev_kv && atob(prev_kv.value ?? ""), type === "put" ? atob(kv.value ?? "") : undefined);
		item = { revision: Number(kv.mod_revision), key: atob(kv.key), type, sides, arrivedAt: 0 };
	}
	const { revision, key, count } = item;
	for (const [id, old] of count ? feed.changes : []) {
		if (old.revision === revision && old.type === "delete") feed.changes.delete(id);
	}
	if (revision > feed.openedAt) item.arrivedAt = Date.now();
	feed.changes.set(count ? `${revision}` : `${revision} ${key}`, item);
	feed.isFull ||= feed.changes.size >= CHANGES_MAX;
	if (feed.changes.size > CHANGES_MAX) feed.changes.delete(feed.changes.keys().next().value ?? "");
}

/** @param {WatchEvent[]} events */
function onEvents(events) {
	const wanted = events.filter(({ kv }) => Number(kv.mod_revision) <= (watch?.until || Infinity));
	wanted.flatMap(mergeDeletes).slice(-CHANGES_MAX).forEach(addRow);
	const live = wanted.filter(({ kv }) => Number(kv.mod_revision) > feed.openedAt);
	const bucket = Math.floor(Date.now() / BUCKET_MS);
	feed.counts.set(bucket, (feed.counts.get(bucket) ?? 0) + live.length);
	feed.heldBack += wanted.length;
	feed.hasGaps ||= watch?.isFlooded && wanted.length === events.length;
	if (live.length && !feed.paused) ui.announce(live);
}

/** Returns the numbers of changes in the last five minutes, oldest first. */
function recentCounts() {
	const first = Math.floor(Date.now() / BUCKET_MS) - 29;
	feed.counts.forEach((_, bucket) => bucket < first && feed.counts.delete(bucket));
	return Array.from({ length: 30 }, (_, i) => feed.counts.get(first + i) ?? 0);
}

export const togglePause = () => feed.paused = !feed.paused;
/** Keeps the rows in place while the user aims at one. */
const hold = () => feed.heldUntil = Date.now() + HOLD_MS;

/** @param {Change} change */
const totalText = ({ count = 0, isPartial }) => when(isPartial, "at least ") + plural(count);

/** @param {Change} change */
async function showMassDelete(change) {
	const { key, revision, stamp } = change;
	const undo = await undoButton(await readSample(revision));
	ui.dialog({
		title: `Revision ${number(revision)}`,
		body: html`<p>Deleted ${totalText(change)} in ${nameView(key) || "the store"}.</p>${ui.stampView(stamp)}
			<a href=${link({ folder: key, at: "", revision: revision - 1 })}>Show the folder before</a>`,
		cancel: "Close",
		confirm: undo?.text,
		submit: undo?.action,
	});
}

/** @param {Change} change */
async function showChange({ key, revision, stamp }) {
	const after = await readDecoded(key, revision);
	const before = await readDecoded(key, revision - 1).then(entry => ({ entry }), tolerate(410));
	const undoKey = before && mayWrite(key) && (() => restoreKey(key, revision - 1, true));
	const sample = await readSample(revision);
	const hasOthers = sample && sample.events.length > 1;
	const undoAll = before && hasOthers && await undoButton(sample);
	const [main, other] = [
		...undoAll ? [undoAll] : [],
		...undoKey ? [{ text: undoAll ? "Undo for this key…" : "Undo this change…", action: undoKey }] : [],
	];
	ui.dialog({
		title: `Revision ${number(revision)}`,
		body: [ui.keyLink(key), ui.stampView(stamp, managerOf(after, before?.entry)),
			when(before || after, ui.diffView(shownValue(before?.entry), shownValue(after))),
			when(!before, html`<p>The previous version is compacted.</p>`),
			when(hasOthers, html`<p>This revision has also changed other keys.</p>`)],
		cancel: "Close",
		other,
		confirm: main?.text,
		submit: main?.action,
	});
}

/** @type {ChangeView} */
function changeView(change, i, all) {
	const { revision, key, type, sides, arrivedAt, stamp, count } = change;
	const url = link({ folder: route.folder, at: "", revision });
	return html`<li class=${Date.now() - arrivedAt < 1000 ? "changed" : ""} @pointermove=${hold} @pointerdown=${hold}>
		${all[i - 1]?.revision === revision
			? html`<span title="Same transaction">└</span>`
			: html`<a href=${url} title="Open this revision">${number(revision)}</a>`}
		${ui.stampView(stamp)}
		<button data-row="${revision} ${key}" @click=${ui.handler(() => (count ? showMassDelete : showChange)(change))}>
			<i class="tag ${type}">${type}</i> <b>${nameView(key) || "store"}</b>
			<span class="summary">${count ? totalText(change) : ui.summaryView(sides)}</span>
		</button>
	</li>`;
}

/** @param {Change[]} changes */
function earlierView(changes) {
	const isFull = feed.isFull && changes.length;
	if (!isFull && feed.compacted) return when(changes.length, html`<p>Earlier changes are compacted.</p>`);
	const before = feed.jumpedFrom || feed.since;
	const until = isFull ? Math.min(changes[changes.length - 1].revision, changes[0].revision - 1) : before;
	return when(until > 1, html`<a href=${here({ since: 0, until })}>Earlier changes</a>`);
}

/** Explains why the list has no rows. */
function emptyText({ openedAt, since, compacted, changes } = feed) {
	if (changes.size) return "The list is paused.";
	if (compacted) return `Changes up to revision ${number(compacted)} are compacted.`;
	if (!openedAt || watch && !watch.hasCaughtUp) return "The changes have not arrived yet.";
	const until = route.until || route.revision;
	return `No changes since revision ${number(since)}${when(until, `, up to revision ${number(until)}`)}.`;
}

const countText = ({ shown, heldBack } = feed) =>
	`${plural(shown.length, "change")} shown${when(heldBack, ` · ${number(heldBack)} more received`)}`;

export function view() {
	if (!feed.paused && Date.now() > feed.heldUntil) {
		feed.shown = [...feed.changes.values()].reverse();
		feed.heldBack = 0;
	}
	const { shown: changes, compacted } = feed;
	return html`<div class="page">
		<div class="bar">
			${ui.breadcrumbs()}<p>${when(!feed.limitedUser, countText())}</p>
			<div title="Changes received since you opened this view, up to 5 minutes ago">${ui.spark(recentCounts())}</div>
			${ui.curlButton(commands)}${ui.button(feed.paused ? "Resume" : "Pause", togglePause)}
		</div>
		${when(feed.hasGaps, ui.problem("Changes arrived too fast, so some are omitted. Select a smaller folder."))}
		${when(changes.some(change => change.revision <= compacted),
			ui.problem(`Changes up to revision ${number(compacted)} were compacted, so some may be missing.`))}
		${feed.limitedUser ? ui.accessView(feed.limitedUser) : html`
			<small>Times are in ${ZONE}.
				${when(changes.some(({ stamp }) => stamp && !stamp.time), "The store has no time for some changes.")}</small>
			<ol class="card feed" data-empty=${emptyText()}>${changes.map(changeView)}</ol>
			${earlierView(changes)}`}
	</div>`;
}
