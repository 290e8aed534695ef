// The editor. A draft keeps the entry that it started from, so that saving detects changes by other clients.
import { curlPut, tolerate, writeOnce } from "./api.js";
import { nameView } from "./bidi.js";
import { duration, fromEditable, isJson, label, number, toArray, toBytes, toEditable } from "./format.js";
import { here, link, navigate, redraw, route } from "./state.js";
import { keyUrl, readKey, readLatest, readTimeToLive } from "./store.js";
import { button, dialog, diffView, handler, html, notify, problem, stampView, ttlField, when } from "./ui.js";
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

const draftUrl = ({ key, folder } = route) => link(key ? { key } : { folder });

/** @param {Draft} draft */
const keyOf = draft => draft.key || route.folder + toBytes(draft.name);

/** Returns the request that writes a draft if the key is still at `base`. The member checks the TTL. @type {PutOf} */
function putOf(draft, key, base) {
	const ttl = toBytes(draft.ttl.trim());
	return {
		url: keyUrl(key, ttl ? { ttl } : { lease: (base ?? draft.base)?.lease }),
		headers: { [base ? "If-Match" : "If-None-Match"]: String(base?.revision ?? "*") },
		value: fromEditable(draft),
	};
}

/** Returns the curl command that saves the open draft, if there is one with a name. */
export function draftCommands() {
	const draft = ["new", "edit"].includes(route.mode) && drafts.get(draftUrl());
	if (!draft || !draft.key && !draft.name) return [];
	const { url, headers, value } = putOf(draft, keyOf(draft), draft.base);
	return [curlPut(url, headers, value)];
}

/** @type {Save} */
async function save(draft, key, base = draft.base) {
	const { url, headers, value } = putOf(draft, key, base);
	const saved = await writeOnce(url, { method: "PUT", headers, body: toArray(value) }).catch(error => {
		error.message = error.message.replace("The parameter 'ttl'", "The TTL");
		// Status 404 means that the lease has ended.
		return error.status === 404 ? null : tolerate(412)(error);
	});
	if (!saved) return showConflict(draft, key);
	close(draft, key);
	const expiry = when(saved.ttl, ` The key expires in ${duration(saved.ttl)}.`);
	notify(`Saved as revision ${number(saved.revision)}.${expiry}`, () => restoreKey(key, saved.revision - 1, true));
}

/** @param {Draft} draft */
const ttlView = ({ ttl }) =>
	when(ttl.trim(), html`<p>TTL: ${ttl}. The key is deleted after this time, unless a client renews it.</p>`);

/** Offers a new TTL, because the key would otherwise never expire. @type {Save} */
async function showExpiry(draft, key) {
	// The lease of a TTL also ends with the deletion of its key, so only an author proves a deletion.
	const latest = await readLatest(key);
	dialog({
		title: `${label(key)} ${latest?.user ? "was deleted" : "has expired or was deleted"}`,
		body: [
			html`<p>Its lease has ended during your edit. Saving creates the key again. ${stampView(latest ?? {})}</p>`,
			diffView(draft.base?.value, fromEditable(draft)),
			ttlField("New TTL", draft.granted),
		],
		cancel: "Keep editing",
		confirm: "Save with this TTL",
		submit: ({ ttl }) => save({ ...draft, ttl }, key, null),
	});
}

/** @type {Save} */
async function showConflict(draft, key) {
	const current = await readKey(key);
	const lease = !current && draft.base?.lease;
	if (lease && (await readTimeToLive(lease)).ttl < 0) return showExpiry(draft, key);
	dialog({
		title: `${label(key)} was ${current ? "changed" : "deleted"} by another client`,
		body: html`<div class="sides">
			<div><h3>Your version</h3>${diffView(draft.base?.value, fromEditable(draft))}</div>
			<div>
				<h3>Current (${current ? number(current.revision) : "deleted"})</h3>
				${diffView(draft.base?.value, current?.value)}
			</div>
		</div>${ttlView(draft)}`,
		cancel: "Keep editing",
		other: { text: "Use current", action: () => close(draft, key) },
		confirm: "Overwrite with mine",
		kind: "danger",
		submit: () => save(draft, key, current),
	});
}

/** @param {Draft} draft */
function review(draft) {
	const key = keyOf(draft);
	const warning = when(key.endsWith(".json") && !isJson(draft.text), problem("Warning: this is not valid JSON."));
	const body = [diffView(draft.base?.value, fromEditable(draft)), ttlView(draft), warning];
	dialog({ title: `Save ${label(key)}`, body, confirm: "Save", submit: () => save(draft, key) });
}

/** @param {Entry | null} entry */
export function editorView(entry) {
	const { key, folder } = route;
	const url = draftUrl();
	const draft = drafts.get(url) ?? { url, key, name: "", ttl: "", base: entry, ...toEditable(entry?.value ?? "") };
	if (!drafts.has(url) && entry?.lease) {
		// The TTL is unknown once the lease has ended. It only fills a field, so a failure does no harm.
		readTimeToLive(entry.lease).then(({ granted }) => draft.granted = granted ? `${granted}s` : "", () => {});
	}
	drafts.set(url, draft);
	/** @param {FieldEvent} event */
	function onInput({ target }) {
		Object.assign(draft, { [target.name]: target.value, isChanged: true });
		redraw();
	}
	return html`<form @input=${onInput} @submit=${handler(() => review(draft))}>
		${when(draft.base?.revision !== entry?.revision,
			problem(entry ? "This key has changed since you started to edit." : "This key no longer exists."))}
		${when(!key, html`<label><span>Name${when(folder, [" in ", nameView(folder)])}</span>
			<input name="name" required placeholder="folder/name" autocapitalize="off" .value=${draft.name}></label>`)}
		<label>Value${when(draft.isHex, " in hexadecimal")}
			<textarea name="text" spellcheck="false" .value=${draft.text}></textarea></label>
		${when(!draft.base, html`<label>TTL, such as 30s or 1h30m
			<input name="ttl" placeholder="never expires" autocapitalize="off" .value=${draft.ttl}></label>`)}
		<footer>${button("Discard", () => close(draft))}<button class="primary">Review and save</button></footer>
	</form>`;
}
