// The Changes screen. It keeps summaries of the latest changes, and reads values on demand.
import { commands, curl, session, tolerate } from "./api.js";
import { summary } from "./diff.js";
import { label, number } from "./format.js";
import { canWrite, here, link, route } from "./state.js";
import { readKey, readPage, readUser } from "./store.js";
import { range } from "./tree.js";
import * as ui from "./ui.js";
import { restoreKey } from "./writes.js";

const { html, when } = ui;
const CHANGES_MAX = 200;
const BACKLOG_REVISIONS = 1000;
const BUCKET_MS = 10_000;
const HOLD_MS = 2000;

/** @type {Watch | null} */
export let watch = null;
/** @type {Feed} */
let feed;

export function enter() {
	watch = null;
	feed = { changes: new Map(), counts: new Map(), since: 0, openedAt: 0, shown: [], heldUntil: 0 };
}

export async function load() {
	if (watch?.until && watch.after >= watch.until) watch = null;
	// This read also detects an expired token, which a WebSocket cannot renew.
	const page = await readPage(route.folder, { limit: 1, values: "false" }).catch(tolerate(403));
	feed.limitedUser = page ? null : await readUser(session.user);
	if (!page || feed.openedAt) return;
	const until = route.until || route.revision;
	feed.openedAt = page.revision;
	feed.since = route.since || Math.max(1, (until || page.revision) - BACKLOG_REVISIONS);
	watch = { request: { ...range(route.folder), prev_kv: true }, after: feed.since, until, onEvents };
	commands.set("watch", curl("/v3/watch", { create_request: { ...watch.request, start_revision: feed.since + 1 } }));
}

/** @param {WatchEvent[]} events */
function onEvents(events) {
	const wanted = events.filter(({ kv }) => Number(kv.mod_revision) <= (watch?.until || Infinity));
	for (const { type = "put", kv, prev_kv } of wanted.slice(-CHANGES_MAX)) {
		const revision = Number(kv.mod_revision);
		const text = summary(atob(prev_kv?.value ?? ""), atob(kv.value ?? ""));
		const time = revision > feed.openedAt ? Date.now() : 0;
		feed.changes.set(`${revision} ${kv.key}`, { revision, key: atob(kv.key), type: type.toLowerCase(), text, time });
		if (feed.changes.size > CHANGES_MAX) feed.changes.delete(feed.changes.keys().next().value ?? "");
	}
	const live = wanted.filter(({ kv }) => Number(kv.mod_revision) > feed.openedAt);
	const bucket = Math.floor(Date.now() / BUCKET_MS);
	feed.counts.set(bucket, (feed.counts.get(bucket) ?? 0) + live.length);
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
async function showChange({ key, revision }) {
	const after = await readKey(key, revision);
	const before = await readKey(key, revision - 1).then(entry => ({ ...entry }), tolerate(410));
	ui.dialog({
		title: `Revision ${number(revision)}`,
		body: [ui.keyLink(key), ui.diffView(before?.value, after?.value),
			when(!before, "The previous version is compacted.")],
		cancel: "Close",
		confirm: before && canWrite() ? "Undo this change…" : "",
		submit: () => restoreKey(key, revision - 1, true),
	});
}

/** @type {ChangeView} */
function changeView(change, i, all) {
	const { revision, key, type, text, time } = change;
	return html`<li class=${Date.now() - time < 1000 ? "changed" : ""} @pointermove=${hold} @pointerdown=${hold}>
		${all[i - 1]?.revision === revision
			? html`<span title="Same transaction">└</span>`
			: html`<a href=${link({ folder: route.folder, revision })} title="Open this revision">${number(revision)}</a>`}
		<time>${time ? new Date(time).toTimeString().slice(0, 8) : ""}</time>
		<button data-row="${revision} ${key}" @click=${ui.handler(() => showChange(change))}>
			<i class="tag ${type}">${type}</i> <b>${label(key)}</b> <span>${text}</span>
		</button>
	</li>`;
}

/** @param {Change[]} changes */
function earlierView(changes) {
	const isFull = changes.length === CHANGES_MAX;
	if (!isFull && watch?.compacted) return html`<p>Earlier changes are compacted.</p>`;
	const until = isFull ? Math.min(changes[CHANGES_MAX - 1].revision, changes[0].revision - 1) : feed.since;
	return when(until > 1, html`<a href=${here({ since: 0, until })}>Earlier changes</a>`);
}

export function view() {
	if (!feed.paused && Date.now() > feed.heldUntil) feed.shown = [...feed.changes.values()].reverse();
	const changes = feed.shown;
	const compacted = watch?.compacted ?? 0;
	const counts = recentCounts();
	return html`<div class="page">
		<div class="bar">
			${ui.breadcrumbs()}<p>${number(counts.reduce((a, b) => a + b))} received in 5 minutes</p>
			${ui.spark(counts)}${ui.curlButton()}${ui.button(feed.paused ? "Resume" : "Pause", togglePause)}
		</div>
		${when(feed.hasGaps, ui.problem("Changes arrived too fast, so some are omitted. Select a smaller folder."))}
		${when(changes.some(change => change.revision <= compacted),
			ui.problem(`Changes up to revision ${number(compacted)} were compacted, so some may be missing.`))}
		${feed.limitedUser ? ui.accessView(feed.limitedUser) : html`
			<small>The store keeps no times, so only changes since you opened this view have one.</small>
			<ol class="card feed" data-empty="No changes since revision ${feed.since}.">${changes.map(changeView)}</ol>
			${earlierView(changes)}`}
	</div>`;
}
