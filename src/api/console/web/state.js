// The state that all screens share, and its conversion to and from the URL.
import { toQuery, toUrl } from "./format.js";
import { fitsPath, folderOf } from "./tree.js";

/** The path below which a proxy serves the member, without a final slash. */
export const base = new URL(import.meta.url).pathname.match(/^(.*)\/console\/assets\//)?.[1] ?? "";

/** @type {ParseUrl} */
export function parseUrl({ pathname, search }) {
	// Unlike URLSearchParams, `unescape` keeps bytes that are not UTF-8.
	const query = Object.fromEntries(search.slice(1).split("&").map(pair => pair.split(/=(.*)/).map(unescape)));
	const [, , screen, ...segments] = unescape(pathname.slice(base.length)).split("/");
	const path = segments.join("/");
	const key = query.key ?? (path.endsWith("/") ? "" : path);
	const [revision, version, since, until] = [query.revision, query.version, query.since, query.until]
		.map(text => Math.max(0, parseInt(text) || 0));
	return {
		screen: screen || "keys",
		folder: "prefix" in query ? query.prefix ?? "" : folderOf(path),
		mode: ["new", "edit", "history"].find(mode => mode in query) ?? "",
		search: query.search ?? "",
		at: query.at ?? "",
		key, revision, version, since, until,
	};
}

/** @param {Partial<Route>} route */
export function formatUrl({ screen, folder = "", key = "", mode = "", ...rest }) {
	const path = fitsPath(key || folder, !key) ? key || folder : "";
	const names = { key: key !== path && key, prefix: folder !== folderOf(path) && (folder || true) };
	if (rest.at) rest.revision = 0;
	return `${base}/console/${screen}/${toUrl(path)}${toQuery({ ...names, [mode]: mode !== "", ...rest })}`;
}

export const route = parseUrl({ pathname: "", search: "" });

/** @type {App} */
export const app = {
	revision: 0, isOnline: true, isLoaded: false, lacksLeader: false, lacksQuorum: false, isReadOnly: false,
	error: "", announcement: "", notice: null,
};

export const isPast = () => Boolean(route.revision || route.at);
export const canWrite = () => !app.isReadOnly && !isPast();

/** Returns the URL of this view with some changes. @param {Partial<Route>} changes */
export const here = changes => formatUrl({ ...route, ...changes });

/** Returns the URL of another view at the same revision or time. @param {Partial<Route>} view */
export const link = view => formatUrl({ screen: "keys", at: route.at, revision: route.revision, ...view });

// main.js handles these events.
export const redraw = () => dispatchEvent(new Event("redraw"));
export const reload = () => dispatchEvent(new Event("reload"));

/** @param {string} url */
export function navigate(url, replace = false) {
	history[replace ? "replaceState" : "pushState"](null, "", url);
	dispatchEvent(new Event("popstate"));
}
