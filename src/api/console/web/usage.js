// The Usage screen: the sizes in a folder, their growth, the writers and the quotas.
import { read, session, tolerate } from "./api.js";
import { nameView, titleText, withNames } from "./bidi.js";
import { duration, label, number, plural, size, toBytes } from "./format.js";
import { managerOf } from "./objects.js";
import { quotasView, readQuotas } from "./quotas.js";
import { app, isPast, link, route } from "./state.js";
import { readDecoded, readUsage, readUser } from "./store.js";
import { folderOf } from "./tree.js";
import { layout } from "./treemap.js";
import { accessView, breadcrumbs, curlButton, empty, html, when } from "./ui.js";

const CHILDREN_MAX = 100;
const WRITERS_MAX = 10;
/** Folders that only lead to the resources of Kubernetes. The screen shows their children instead. */
const LEADS_TO_RESOURCES = /^\/(registry\/([^/]*\.[^/]*\/)?)?$/;
const EXPANSIONS_MAX = 12;
/** Equal to the height of `.treemap` and the inner width of `.page` in the style sheets. */
const [MAP_HEIGHT, MAP_WIDTH_MAX] = [300, 1112];
const WARNING_SECONDS = 6 * 3600;

await new Promise((onload, onerror) => document.head.append(Object.assign(document.createElement("link"),
	{ rel: "stylesheet", href: new URL("usage.css", import.meta.url), onload, onerror })));

export const isPolled = true;
/** @type {UsageData | undefined} */
let data;

export const enter = () => data = undefined;

/** @param {Sizes} sizes */
const total = ({ bytes, history_bytes }) => bytes + history_bytes;

/** @param {Bytes} folder */
async function readResources(folder) {
	const usage = await readUsage(folder, CHILDREN_MAX);
	const { children, other } = usage;
	/** @param {Sizes} sizes */
	function addToOther({ keys, bytes, history_bytes }) {
		other.keys += keys;
		other.bytes += bytes;
		other.history_bytes += history_bytes;
	}
	for (let left = EXPANSIONS_MAX; left; left--) {
		const index = children.findIndex(({ name }) => name !== folder && LEADS_TO_RESOURCES.test(name));
		if (index < 0) break;
		const inner = await readUsage(children[index].name, CHILDREN_MAX);
		// A key with the name of its folder would be expanded again.
		if (inner.children.some(({ name }) => name === children[index].name)) break;
		children.splice(index, 1, ...inner.children);
		children.sort((a, b) => total(b) - total(a));
		addToOther(inner.other);
		usage.complete &&= inner.complete;
	}
	children.splice(CHILDREN_MAX).forEach(addToOther);
	return usage;
}

/** Returns null unless the user is root. Keeps the top writers that concern a folder. @param {Bytes} folder */
async function readActivity(folder) {
	/** @type {Activity | null} */
	const activity = await read("/debug/usage").catch(tolerate(403));
	if (!activity) return null;
	const overlaps = (group = "") => group.startsWith(folder) || group && folder.startsWith(group);
	activity.writers = activity.writers.filter(({ prefix }) => overlaps(toBytes(prefix ?? ""))).slice(0, WRITERS_MAX);
	// All programs of Kubernetes write as one user. The key may be deleted by now.
	await Promise.all(activity.writers.filter(({ last_key }) => last_key?.startsWith("/registry/")).map(async writer => {
		writer.manager = managerOf(await readDecoded(toBytes(writer.last_key ?? "")));
	}));
	return activity;
}

export async function load() {
	const folder = folderOf(route.folder);
	const usage = await readResources(folder).catch(tolerate(403));
	const [activity, quotas] = await Promise.all([readActivity(folder), readQuotas(folder)]);
	data = { folder, usage, activity, quotas, user: usage ? null : await readUser(session.user) };
}

/** @param {Bytes} name */
const urlOf = name => name.endsWith("/") && name !== data?.folder
	? link({ screen: "usage", folder: name })
	: link({ folder: folderOf(name), key: name });

/** @param {Bytes} name */
const shortName = name => label(name.slice(data?.folder.length) || name);
/** @param {number} bytes */
const rate = bytes => `${size(Math.round(Math.abs(bytes)))}/s`;
/** @param {string | null} prefix */
const groupName = prefix => prefix === null ? "(other)" : nameView(toBytes(prefix)) || "(no folder)";

/** Draws the rows of the table, which serves the keyboard and screen readers. @param {Usage} usage */
function treemapView({ children, other }) {
	const items = [...children, { ...other, name: "" }].filter(total);
	const width = Math.min(innerWidth, MAP_WIDTH_MAX);
	return html`<div class="treemap" aria-hidden="true">${layout(items.map(total), width, MAP_HEIGHT).map((box, i) => {
		const { name, keys, history_bytes } = items[i];
		const hue = [...name].reduce((hash, letter) => (hash * 31 + letter.charCodeAt(0)) % 360, 0);
		const style = `left: ${100 * box.x / width}%; width: ${100 * box.width / width}%; top: ${box.y}px;
			height: ${box.height}px; --hue: ${hue}; --history: ${100 * history_bytes / total(items[i])}%`;
		const [title, facts] = [shortName(name) || "(other)", `${size(total(items[i]))} · ${plural(keys)}`];
		const content = html`<div><b>${withNames(title.replace(/^\/?registry\/(?=.)/, ""))}</b>${facts}</div>`;
		const tooltip = `${titleText(title)}: ${facts}`;
		return name
			? html`<a href=${urlOf(name)} tabindex="-1" title=${tooltip} .style=${style}>${content}</a>`
			: html`<span title=${tooltip} .style=${style}>${content}</span>`;
	})}</div>`;
}

/** @type {TableView} */
const tableView = (name, headings, rows) => html`<section class="card figures" tabindex="0" aria-label=${name}><table>
	<thead><tr>${headings.map(heading => html`<th scope="col">${heading}</th>`)}</tr></thead>
	<tbody>${rows.map(cells => html`<tr>${cells.map(cell => html`<td>${cell}</td>`)}</tr>`)}</tbody>
</table></section>`;

/** Returns "" for a name inside a group, because the member measures only whole groups. @param {Bytes} name */
function growthText(name) {
	const groups = data?.activity?.prefixes.filter(({ prefix }) => toBytes(prefix).startsWith(name)) ?? [];
	const growth = Math.round(groups.reduce((sum, group) => sum + group.growth_bytes_per_second, 0));
	return growth && name.endsWith("/") ? `${growth > 0 ? "+" : "−"}${rate(growth)}` : "";
}

/** @param {Usage} usage */
function sizesView(usage) {
	const { children, other, complete } = usage;
	if (!total(usage)) return empty("No keys here", "This folder has neither keys nor history.");
	const hasGrowth = children.some(({ name }) => growthText(name));
	const rows = [...children, ...total(other) ? [{ ...other, name: "" }] : []].map(child => [
		child.name
			? html`<a href=${urlOf(child.name)} data-row=${child.name}><b>${withNames(shortName(child.name))}</b></a>`
			: "(other)",
		`${(100 * total(child) / total(usage)).toFixed(1)} %`,
		size(child.bytes), size(child.history_bytes), number(child.keys), ...hasGrowth ? [growthText(child.name)] : [],
	]);
	return html`${treemapView(usage)}
		<small>A box shows live data and, in its shaded part, history. Click a box to open it.
			${when(!complete, "Only the first 100,000 names were compared. The totals are exact.")}</small>
		${tableView("Sizes", ["Name", "Share", "Live", "History", "Keys", ...hasGrowth ? ["Growth"] : []], rows)}`;
}

/** @param {Activity} activity */
function storeView({ used_bytes, quota_bytes, full_in_seconds: seconds, growing_prefix: prefix, prefixes }) {
	const growth = prefixes.find(group => group.prefix === prefix)?.growth_bytes_per_second;
	const fastest = prefix !== null && html`<a href=${link({ screen: "usage", folder: toBytes(prefix) })}
		>${groupName(prefix)}</a> grows fastest${growth ? `, by ${rate(growth)}` : ""}.`;
	// The member names no prefix once the growth has paused, although its rates still cover the last minute.
	const [grown] = prefixes.filter(group => group.growth_bytes_per_second > 0)
		.sort((a, b) => b.growth_bytes_per_second - a.growth_bytes_per_second);
	const steady = grown
		? html`${groupName(grown.prefix)} has grown in the last minute, but the store is not growing now.`
		: "The member has measured no lasting growth. History that a compaction removes does not count.";
	return html`<ul class="tiles">
		<li class="card tile"><h2>The store uses ${size(used_bytes)}</h2>${quota_bytes
			? html`<label>of ${size(quota_bytes)}<meter max=${quota_bytes} value=${used_bytes}></meter></label>`
			: html`<p>It has no storage quota.</p>`}</li>
		<li class="card tile ${when(seconds !== null && seconds < WARNING_SECONDS, "delete")}">
			<h2>${seconds === null ? "Not filling up" : `Full${when(seconds, ` in ${duration(seconds)} at this rate`)}`}</h2>
			<p>${fastest || steady}</p>
		</li>
	</ul>`;
}

/** @param {Writer[]} writers */
function writersView(writers) {
	if (!writers.length) return html`<p>No writes in the last seconds.</p>`;
	const hasManagers = writers.some(writer => writer.manager);
	const headings = ["Prefix", "Written", "Writes/s", "User", ...hasManagers ? ["Latest field manager"] : []];
	return tableView("Top writers", headings, writers.map(writer => [
		writer.prefix
			? html`<a href=${link({ screen: "changes", folder: toBytes(writer.prefix) })}>${groupName(writer.prefix)}</a>`
			: groupName(writer.prefix),
		rate(writer.bytes_per_second), writer.writes_per_second.toFixed(1), nameView(toBytes(writer.user || "–")),
		...hasManagers ? [writer.manager] : [],
	]));
}

export function view() {
	if (!data || app.error) return "";
	const { folder, usage, user, activity, quotas } = data;
	return html`<div class="page">
		<div class="bar">
			${breadcrumbs()}
			<p>${usage && `${plural(usage.keys)} · ${size(usage.bytes)} live · ${size(usage.history_bytes)} history`}</p>
			${curlButton()}
		</div>
		${when(isPast(), html`<p>Usage always shows the current state.</p>`)}
		${activity && storeView(activity)}
		${usage ? sizesView(usage) : user && accessView(user)}
		<h2>Top writers ${when(folder && activity, html`<small>of the prefixes that overlap this folder</small>`)}</h2>
		${activity ? writersView(activity.writers) : html`<p>Growth and writers need the role root.</p>`}
		${quotasView(quotas)}
	</div>`;
}
