// The editor. A draft keeps the entry that it started from, so that saving detects changes by other clients.
import { request, tolerate } from "./api.js";
import { fromEditable, isJson, label, number, toArray, toBytes, toEditable } from "./format.js";
import { here, link, navigate, redraw, route } from "./state.js";
import { keyUrl, readKey } from "./store.js";
import { button, dialog, diffView, handler, html, notify, problem, when } from "./ui.js";
import { restoreKey } from "./writes.js";

/** Drafts by URL of the key or folder. Changed drafts survive navigation. @type {Map<string, Draft>} */
const drafts = new Map();

export const hasChangedDrafts = () => [...drafts.values()].some(draft => draft.isChanged);
export const dropUnchangedDrafts = () => drafts.forEach(draft => draft.isChanged || drafts.delete(draft.url));

/** @param {Draft} draft */
function close(draft, key = draft.key) {
	drafts.delete(draft.url);
	navigate(here({ key, mode: "" }));
}

/** Writes a draft if the key is still at `base`. @type {Save} */
async function save(draft, key, base = draft.base) {
	const saved = await request(keyUrl(key, { lease: base?.lease }), {
		method: "PUT",
		headers: base ? { "If-Match": String(base.revision) } : { "If-None-Match": "*" },
		body: toArray(fromEditable(draft)),
	}).catch(tolerate(412));
	if (!saved) return showConflict(draft, key);
	close(draft, key);
	notify(`Saved as revision ${number(saved.revision)}.`, () => restoreKey(key, saved.revision - 1, true));
}

/** @type {Save} */
async function showConflict(draft, key) {
	const current = await readKey(key);
	dialog({
		title: `${label(key)} was ${current ? "changed" : "deleted"} by another client`,
		body: html`<div class="sides">
			<div><h3>Your version</h3>${diffView(draft.base?.value, fromEditable(draft))}</div>
			<div>
				<h3>Current (${current ? number(current.revision) : "deleted"})</h3>
				${diffView(draft.base?.value, current?.value)}
			</div>
		</div>`,
		cancel: "Keep editing",
		other: { text: "Use current", action: () => close(draft, key) },
		confirm: "Overwrite with mine",
		kind: "danger",
		submit: () => save(draft, key, current),
	});
}

/** @param {Draft} draft */
function review(draft) {
	const key = draft.key || route.folder + toBytes(draft.name);
	const warning = when(key.endsWith(".json") && !isJson(draft.text), problem("Warning: this is not valid JSON."));
	const body = [diffView(draft.base?.value, fromEditable(draft)), warning];
	dialog({ title: `Save ${label(key)}`, body, confirm: "Save", submit: () => save(draft, key) });
}

/** @param {Entry | null} entry */
export function editorView(entry) {
	const { key, folder } = route;
	const url = link(key ? { key } : { folder });
	const draft = drafts.get(url) ?? { url, key, name: "", base: entry, ...toEditable(entry?.value ?? "") };
	drafts.set(url, draft);
	/** @param {FieldEvent} event */
	function onInput({ target }) {
		Object.assign(draft, { [target.name]: target.value, isChanged: true });
		redraw();
	}
	return html`<form @input=${onInput} @submit=${handler(() => review(draft))}>
		${when(draft.base?.revision !== entry?.revision, problem("This key has changed since you started to edit."))}
		${when(!key, html`<label>Name${folder && ` in ${label(folder)}`}
			<input name="name" required placeholder="folder/name" autocapitalize="off" .value=${draft.name}></label>`)}
		<label>Value${when(draft.isHex, " in hexadecimal")}
			<textarea name="text" spellcheck="false" .value=${draft.text}></textarea></label>
		<footer>${button("Discard", () => close(draft))}<button class="primary">Review and save</button></footer>
	</form>`;
}
