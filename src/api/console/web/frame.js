// The header and the notices around each screen.
import { liveness, session } from "./api.js";
import { withNames } from "./bidi.js";
import { label, number, toBytes } from "./format.js";
import { promptLogout } from "./login.js";
import { bannerView, isUnresolved, promptMoment } from "./past.js";
import { app, base, canWrite, isPast, link, navigate, route } from "./state.js";
import { button, dialog, find, html, problem, when } from "./ui.js";

export const title = find("meta[name=console-title]")?.getAttribute("content") ?? "";
// The offset makes "production" red.
const hue = 270 + [...title].reduce((hash, letter) => (hash * 31 + letter.charCodeAt(0)) % 360, 0);

const SHORTCUTS = {
	"↑ ↓ Home End": "Move in a list",
	"→ ←": "Expand or collapse a folder",
	"Enter": "Open",
	"Esc": "Close, or go to the parent folder",
	"/": "Search",
	"e": "Edit the open key",
	"h": "Show its history",
	"t": "Go to a revision or a time",
	"Ctrl+Enter": "Review, then save",
	"Space": "Pause Changes",
};

export const showHelp = () => dialog({
	title: "Keyboard shortcuts",
	body: Object.entries(SHORTCUTS)
		.map(([keys, text]) => html`<div class="bar">${text}<kbd class="tag end">${keys}</kbd></div>`),
});

/** @param {FieldEvent} event */
const onSearch = ({ target }) =>
	navigate(link({ folder: route.folder, search: toBytes(target.value) }), !!route.search);

/** @param {string} name */
function tab(name) {
	const screen = name.toLowerCase();
	const folder = ["keys", "changes", "usage"].includes(screen) ? route.folder : "";
	return html`<a href=${link({ screen, folder })} aria-current=${screen === route.screen}>${name}</a>`;
}

/** Returns true if the screen itself reports a lost quorum. */
const showsLostQuorum = () => app.lacksQuorum && !app.error;

function problemText() {
	if (app.isOnline || showsLostQuorum()) return app.error;
	if (!app.lacksLeader) return "The member is unavailable. Reconnecting…";
	return "This member responds, but has no quorum. The view may be out of date, and writes fail.";
}

const DOT_CLASSES = { live: "", connecting: "pending", stale: "bad" };

/** @param {Watch | null} [watch] */
function connectionView(watch) {
	if (app.lacksLeader || showsLostQuorum()) return html`<p class="dot bad">no quorum</p>`;
	if (!app.isOnline) return html`<p class="dot bad">offline</p>`;
	const state = liveness(watch);
	return when(!isPast(), html`<p class="dot ${DOT_CLASSES[state]}">${state}</p>`);
}

function revisionText() {
	const revision = !isUnresolved() && (route.revision || app.revision);
	return `rev ${revision ? number(revision) : "?"}`;
}

/** @param {Watch | null} [watch] */
const headerView = watch => html`<header .style=${`--hue: ${hue}`}>
	<img src="${base}/console/assets/icon.svg" alt="" width="22">
	<b class=${title && "environment"}>${title || "revgate"}</b>
	${when(app.isReadOnly, html`<i class="tag">read-only</i>`)}
	<nav aria-label="Screens">${["Keys", "Changes", "Usage", "Leases", "Cluster", "Health", "Users"].map(tab)}</nav>
	${button(revisionText(), promptMoment, "quiet end")}
	${connectionView(watch)}
	<input type="search" aria-label="Search" placeholder="Search keys  /"
		.value=${label(route.search)} @input=${onSearch}>
	${session.user && button(session.user, promptLogout, "quiet")}
	<button class="quiet" aria-label="Help" @click=${showHelp}>?</button>
</header>`;

/** @param {Notice} notice */
const noticeView = ({ text, undo }) => html`<div class="notice card bar">
	<div>${withNames(text)}</div>
	${undo && when(canWrite(), button("Undo", undo))}${button("Dismiss", () => app.notice = null, "quiet")}
</div>`;

/** @type {FrameView} */
export const frameView = (screen, watch) => html`${headerView(watch)}
	<main class=${when(isPast(), "past")}>
		${when(isPast(), bannerView())}
		${problem(problemText())}
		${screen}
		<div role="status">${app.notice && noticeView(app.notice)}</div>
		<div class="unseen" aria-live="polite">${app.announcement}</div>
	</main>`;
