// Starts the console: navigation, loading, rendering and the keyboard.
// The shared types are declared in tests/console/types.d.ts.
import { abortReads, follow, ping, session, startConnecting } from "./api.js";
import { titleText } from "./bidi.js";
import * as changes from "./changes.js";
import * as cluster from "./cluster.js";
import { hasChangedDrafts } from "./edit.js";
import { label } from "./format.js";
import { frameView, showHelp, title } from "./frame.js";
import * as health from "./health.js";
import * as keys from "./keys.js";
import { jumpTo } from "./list.js";
import { promptLogin } from "./login.js";
import * as past from "./past.js";
import { app, here, link, navigate, parseUrl, route } from "./state.js";
import { mayWrite } from "./store.js";
import { folderOf } from "./tree.js";
import { find, importScript, render } from "./ui.js";

const POLL_MS = 2000;
const PAUSE_MS_MIN = 100;
/** @type {Map<string, ScreenModule>} */
const screens = new Map(Object.entries({ keys, changes, cluster, health }));
// Cluster and Health are not loaded on demand, because they are needed when the member is in trouble.
for (const name of ["usage", "leases", "users"]) screens.set(name, { load: () => importScreen(name), view: () => "" });

/** @type {ScreenModule} */
let screen = keys;
let loader = { isBusy: false, isStale: false };
let focusedRow = "";

/** Replaces the placeholder of a screen with its module. @param {string} name */
async function importScreen(name) {
	screens.set(name, await importScript(name));
	if (route.screen === name) enter();
}

function draw() {
	const hadEditor = find(".detail form");
	const row = focusedRow;
	render(frameView(screen.view(), screen.watch), document.body);
	// Rendering reuses elements for other rows, so the focus must follow its row.
	if (row) find(`[data-row="${CSS.escape(row)}"]`)?.focus({ preventScroll: true });
	if (!hadEditor) find(".detail form [name]")?.focus();
}

/** Loads the screen. Loads never overlap, and the pause between them grows with their cost. */
async function load() {
	const own = loader;
	own.isStale = true;
	if (own.isBusy) return;
	own.isBusy = true;
	while (own.isStale && own === loader && !document.hidden) {
		own.isStale = false;
		const start = performance.now();
		const error = await screen.load().then(() => "", error => `Cannot load this view: ${error.message}`);
		if (own !== loader) return;
		Object.assign(app, { error, isLoaded: true });
		follow(error || document.hidden ? null : screen.watch ?? null);
		draw();
		await new Promise(resolve => setTimeout(resolve, PAUSE_MS_MIN + Math.min(performance.now() - start, POLL_MS)));
	}
	own.isBusy = false;
}

function enter() {
	const previous = { ...route };
	Object.assign(route, parseUrl(location));
	past.enter();
	Object.assign(app, { error: "", notice: null, isLoaded: false, lacksQuorum: false });
	document.title = [title || "revgate", label(route.key || route.folder) || route.screen].map(titleText).join(" · ");
	document.querySelectorAll("dialog").forEach(dialog => dialog.close());
	abortReads();
	startConnecting();
	loader = { isBusy: false, isStale: false };
	screen = screens.get(route.screen) ?? keys;
	screen.enter?.(previous);
	if (past.isUnresolved()) screen = past.resolver;
	follow(screen.watch ?? null);
	load();
	past.loadTime();
	draw();
}

async function poll() {
	const wasOnline = app.isOnline;
	if (!document.hidden) await ping();
	// After a network failure, a WebSocket can be dead without being closed.
	if (!app.isOnline) follow(null);
	else if (!wasOnline) load();
	if (session.isLocked && !session.hasEnded) promptLogin();
	setTimeout(poll, POLL_MS);
}

/** @type {MoveFocus} */
function moveFocus(target, step) {
	const rows = [...document.querySelectorAll("[data-row]")].filter(row => row instanceof HTMLElement);
	rows[rows.findIndex(row => row.parentElement?.contains(target)) + step]?.focus();
}

function goUp({ mode, key, search, folder } = route) {
	if (find(".menu[open]")) find(".menu summary")?.click();
	else if (mode || key) navigate(here({ mode: "", version: 0, key: mode && key }));
	else navigate(link({ screen: route.screen, folder: search ? folder : folderOf(folder.slice(0, -1)) }));
}

/** Returns the shortcuts for the focused element. @type {ShortcutsOf} */
function shortcuts(target) {
	if (find("dialog[open]")) return {};
	const ArrowDown = () => moveFocus(target, 1);
	if (target.matches("input, textarea")) return { Escape: goUp, ArrowDown: target.closest("header") && ArrowDown };
	return {
		Escape: goUp,
		...find("[data-row]") && { ArrowDown, ArrowUp: () => moveFocus(target, -1) },
		...target.closest(".list") && {
			ArrowRight: () => find("li:focus-within [aria-expanded=false]")?.click(),
			ArrowLeft: () => find("li:focus-within [aria-expanded=true]")?.click(),
			Home: () => jumpTo("Home"),
			End: () => jumpTo("End"),
		},
		"/": () => find("[type=search]")?.focus(),
		"?": showHelp,
		" ": screen === changes && !target.matches("button:not([data-row])") && changes.togglePause,
		e: () => route.key && mayWrite(route.key) && navigate(here({ mode: "edit" })),
		h: () => route.key && navigate(here({ mode: "history" })),
		t: past.promptMoment,
	};
}

addEventListener("keydown", event => {
	const target = /** @type {Element} */ (event.target);
	const confirm = () => event.repeat || find("form:focus-within button.primary")?.click();
	const hasModifier = event.ctrlKey || event.metaKey || event.altKey;
	const action = hasModifier
		? event.key === "Enter" && target.closest("form") && confirm
		: shortcuts(target)[event.key];
	if (!action || event.isComposing) return;
	event.preventDefault();
	action();
	draw();
});

addEventListener("click", event => {
	const target = /** @type {Element} */ (event.target);
	if (!target.closest("summary")) find(".menu")?.removeAttribute("open");
	const anchor = target.closest("a");
	if (!anchor || event.ctrlKey || event.metaKey || event.shiftKey) return;
	event.preventDefault();
	navigate(anchor.href);
});

addEventListener("focusin", () => focusedRow = document.activeElement?.getAttribute("data-row") ?? "");
addEventListener("focusout", () => focusedRow = "");
addEventListener("submit", event => event.preventDefault());
addEventListener("beforeunload", event => hasChangedDrafts() && !session.hasEnded && event.preventDefault());
addEventListener("visibilitychange", () => {
	if (document.hidden) return follow(null);
	startConnecting();
	load();
	draw();
});
addEventListener("popstate", enter);
addEventListener("redraw", draw);
addEventListener("reload", load);
setInterval(() => (screen.isPolled || app.error) && load(), POLL_MS);

app.isReadOnly = !find("meta[name=console-mode][content=on]");
// The browser would resolve the relative link again for each view.
find("link[rel=icon]")?.setAttribute("href", new URL("icon.svg", import.meta.url).href);
session.prompt = promptLogin;
enter();
poll();
