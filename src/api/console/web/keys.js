// The Keys screen. Each change causes a new read, so the screen cannot drift from the store.
import { curl, session } from "./api.js";
import { draftCommands } from "./edit.js";
import { number, plural } from "./format.js";
import * as detail from "./key.js";
import * as names from "./list.js";
import { here, link, route } from "./state.js";
import { keyUrl, loadGrants, mayWrite, mayWriteSomewhere, readUser } from "./store.js";
import { range } from "./tree.js";
import { accessView, announce, breadcrumbs, button, curlButton, empty, html, when } from "./ui.js";
import { folderActions } from "./writes.js";

/** @type {Watch | null} */
export let watch = null;
/** Set if the user may not list the folder. @type {User | null} */
let limitedUser = null;

/** @param {Route} previous */
export function enter(previous) {
	const { screen, folder, search, at, revision } = previous;
	if (limitedUser || here({ screen, folder, search, at, revision }) !== here({})) {
		names.reset();
		watch = limitedUser = null;
	}
	detail.enter(previous);
}

/** @param {WatchEvent[]} events */
function onEvents(events) {
	names.highlight(events);
	announce(events);
}

export async function load({ folder, key, revision } = route) {
	await detail.load();
	limitedUser = await names.load().then(() => null, error => {
		if (error.status !== 403) throw error;
		return readUser(session.user);
	});
	await loadGrants(folder);
	const request = limitedUser ? key && { key: btoa(key) } : range(folder);
	if (request && !revision) watch ??= { request, after: 0, onEvents };
}

/** The view reads names, counts and values separately. These commands get the same keys with fewer requests. */
function commands({ folder, search, revision } = route) {
	const list = curl(keyUrl(folder, { contains: search, revision }, true));
	// A user who may not list the folder can still read the open key.
	return [...draftCommands(), ...detail.commands(), ...limitedUser && route.key ? [] : [list]];
}

const mayChange = () => mayWrite(route.folder, true);

/** @param {string} text */
const newLink = text =>
	when(mayChange(), html`<a class="button primary" href=${link({ folder: route.folder, mode: "new" })}>${text}</a>`);

/** @type {MenuItem} */
const item = (text, action, kind) => button(text, async () => action(await folderActions()), kind);

/** @param {boolean} isMove */
const copyItem = isMove => when(route.folder.endsWith("/"),
	item(isMove ? "Rename…" : "Copy to…", actions => actions.promptCopy({ name: route.folder, isFolder: true, isMove })));

const menuView = () => html`<details class="menu">
	<summary class="button" aria-label="Folder menu">⋯</summary>
	<div>
		${item("Download as JSON", actions => actions.downloadFolder())}
		${when(mayWriteSomewhere(), copyItem(false))}
		${when(mayChange(), [
			copyItem(true),
			item("Upload…", actions => actions.promptUpload()),
			item("Restore…", actions => actions.promptRestore()),
			when(route.folder, item("Delete folder…", actions => actions.deleteFolder(), "bad")),
		])}
	</div>
</details>`;

function countText({ count, rows, more } = names.list) {
	if (count === undefined) return "";
	if (!route.search) return plural(count);
	return `${more ? "first " : ""}${number(rows.length)} found in ${plural(count, "name")}`;
}

function contentView({ count, rows, from, more } = names.list) {
	if (limitedUser) return accessView(limitedUser);
	const jumps = html`<footer>
		${button("To the start", () => names.jumpTo("Home"))}${button("To the end", () => names.jumpTo("End"))}
	</footer>`;
	if (rows.length || from || count === undefined) return [names.view(), when(from || more, jumps)];
	if (route.search) return empty("No matches", "The search covers the names below this folder, and is case-sensitive.");
	return empty("No keys here", "Keys appear as soon as a client writes them.", newLink("Create the first key"));
}

export const view = () => html`<div class="split">
	<section>
		<div class="bar">
			${breadcrumbs()}<p>${countText()}</p>${curlButton(commands)}
			${when(!limitedUser, [menuView(), newLink("New key")])}
		</div>
		${contentView()}
	</section>
	${detail.view()}
</div>`;
