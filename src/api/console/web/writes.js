// Restore, upload, download and delete. Each write has a preview, and fails if a key has changed since then.
import { read, write } from "./api.js";
import { summary } from "./diff.js";
import { label, leaseText, number, plural, toText } from "./format.js";
import { route } from "./state.js";
import { readFolder, readKey, readPage, toEntry } from "./store.js";
import { range } from "./tree.js";
import { code, dialog, diffView, download, field, html, limited, notify, problem, when } from "./ui.js";

const TXN_KEYS = 128;
const TXN_BYTES = 1e6;
export const STALE_PREVIEW = "Another client has changed a key since the preview. Cancel and try again.";

/** Runs a transaction, and returns the revision before it. @type {Transact} */
async function transact(compare, success) {
	const { succeeded, header } = await write("/v3/kv/txn", { compare, success });
	if (!succeeded) throw new Error(STALE_PREVIEW);
	return header.revision - 1;
}

/** Returns the first steps that fit into one transaction. @param {Step[]} steps */
function firstBatch(steps) {
	let bytes = 0;
	return steps.slice(0, TXN_KEYS).filter(({ key, to }, i) => {
		bytes += 2 * key.length + (to?.value.length ?? 0);
		return i === 0 || bytes < TXN_BYTES;
	});
}

/** @param {Step[]} steps */
const applyBatch = steps => transact(
	steps.map(({ key, from }) => ({ key: btoa(key), target: "MOD", mod_revision: from?.revision ?? 0 })),
	steps.map(({ key, to }) => to
		? { request_put: { key: btoa(key), value: btoa(to.value), lease: to.lease } }
		: { request_delete_range: { key: btoa(key) } }),
);

/** If the lease of `to` has ended, an existing key keeps its current lease. @param {Step} step */
async function classify({ from, to }) {
	if (!to) return from ? "deleted" : "unchanged";
	if (to.lease && to.lease !== from?.lease && (await read("/v3/lease/timetolive", { ID: to.lease })).TTL < 0) {
		// Without its lease, a restored lock would never be released.
		if (!from) return "skipped (lease ended)";
		to.lease = from.lease;
	}
	if (!from) return "new";
	return from.value === to.value && from.lease === to.lease ? "unchanged" : "changed";
}

/** @param {Step} step */
const stepView = ({ key, from, to }) => html`<b>${label(key)}</b>  ${summary(from?.value, to?.value)}${
	when(to && to.lease !== from?.lease, ` (${leaseText(to?.lease)})`)}\n`;

/** @param {Groups} groups */
const groupsView = groups => Object.entries(groups).map(([kind, steps]) => html`<details ?open=${kind !== "unchanged"}>
	<summary>${number(steps.length)} ${kind}</summary>
	${code(limited(steps, stepView))}
</details>`);

/** @type {Preview} */
async function preview(verb, subject, all, undo, warning = "") {
	/** @type {Groups} */
	const groups = {};
	for (const step of all) (groups[await classify(step)] ??= []).push(step);
	const steps = ["new", "changed", "deleted"].flatMap(kind => groups[kind] ?? []);
	const [single] = all.length === 1 && verb !== "Upload" ? steps : [];
	let written = 0;
	let before = 0;
	async function submit() {
		while (written < steps.length) {
			const batch = firstBatch(steps.slice(written));
			const revision = await applyBatch(batch).catch(error => {
				throw new Error(`Stopped after ${written} of ${plural(steps.length)}: ${error.message}`);
			});
			before ||= revision;
			written += batch.length;
		}
		const keys = new Set(steps.map(step => step.key));
		notify(`Changed ${plural(written)}.`, () => undo(before, ({ key }) => keys.has(key)));
	}
	const body = [problem(warning), groupsView(groups), single && diffView(single.from?.value, single.to?.value)];
	const kind = groups.deleted && "danger";
	dialog({ title: `${verb} ${subject}`, body, confirm: steps.length ? verb : "", kind, submit });
}

/** An undo warns if the key has changed again after `revision + 1`. @type {RestoreKey} */
export async function restoreKey(key, revision, isUndo) {
	const step = { key, from: await readKey(key), to: await readKey(key, revision) };
	const hasChanged = isUndo && step.from?.revision !== (await readKey(key, revision + 1))?.revision;
	const warning = hasChanged ? "This also undoes later changes of the key." : "";
	await preview("Restore", `${label(key)} to revision ${number(revision)}`, [step], undoKey(key), warning);
}

/** @type {(key: Bytes) => Undo} */
const undoKey = key => before => restoreKey(key, before, true);

/** @param {Entry} from */
export const deleteKey = from => preview("Delete", label(from.key), [{ key: from.key, from }], undoKey(from.key));

/** Returns the steps that replace the content of a folder. @type {StepsTo} */
async function stepsTo(folder, wanted) {
	/** @type {Map<Bytes, Step>} */
	const steps = new Map((await readFolder(folder)).map(from => [from.key, { key: from.key, from }]));
	for (const to of wanted) steps.set(to.key, { ...steps.get(to.key), key: to.key, to });
	return [...steps.values()];
}

/** @type {RestoreFolder} */
async function restoreFolder(folder, revision, isWanted = () => true) {
	if (revision < 1) throw new Error("The first revision is 1.");
	const steps = (await stepsTo(folder, await readFolder(folder, revision))).filter(isWanted);
	const subject = `${label(folder) || "the store"} to revision ${number(revision)}`;
	await preview("Restore", subject, steps, restoreFolder.bind(null, folder));
}

export const promptRestore = ({ folder } = route) => dialog({
	title: `Restore ${label(folder) || "the store"}`,
	body: field("Revision, as listed in Changes", "revision", "number"),
	confirm: "Preview",
	submit: ({ revision }) => restoreFolder(folder, Number(revision)),
});

export async function deleteFolder({ folder } = route) {
	const { keys, count, revision } = await readPage(folder, { limit: 10, values: "false" });
	const needsName = count > keys.length;
	dialog({
		title: `Delete ${plural(count)} in ${label(folder)}`,
		body: [
			code([keys.map(({ key }) => `${label(key)}\n`), when(needsName, "…")]),
			when(needsName, field(`Type ${label(folder)} to confirm`, "name")),
		],
		confirm: "Delete",
		kind: "danger",
		async submit({ name }) {
			if (needsName && name !== label(folder)) throw new Error("The name does not match.");
			const unchanged = { ...range(folder), target: "MOD", result: "LESS", mod_revision: revision + 1 };
			const before = await transact([unchanged], [{ request_delete_range: range(folder) }]);
			notify(`Deleted ${plural(count)}.`, () => restoreFolder(folder, before, step => !step.from));
		},
	});
}

/** @type {JsonField} */
const jsonField = (name, bytes) => toText(bytes) === null ? { [`${name}64`]: btoa(bytes) } : { [name]: toText(bytes) };

export async function downloadFolder({ folder, revision } = route) {
	const entries = (await readFolder(folder, revision))
		.map(({ key, value }) => ({ ...jsonField("key", key.slice(folder.length)), ...jsonField("value", value) }));
	download(`${label(folder).replace(/\/$/, "") || "store"}.json`, JSON.stringify(entries, null, 2));
}

/** @type {ParseUpload} */
function parseUpload(folder, json) {
	const items = json.constructor === Object ? Object.entries(json).map(([key, value]) => ({ key, value })) : json;
	return [...items].map(item => {
		if (typeof (item.key ?? item.key64) !== "string" || typeof (item.value ?? item.value64) !== "string") {
			throw new Error("Each name and each value must be a string.");
		}
		const { key, value } = toEntry(item);
		return { key: folder + key, value, revision: 0 };
	});
}

export const promptUpload = ({ folder } = route) => dialog({
	title: `Upload to ${label(folder) || "the store"}`,
	body: field("A downloaded folder, or a JSON object of names and values", "file", "file"),
	confirm: "Preview",
	async submit({ file }) {
		const steps = await stepsTo(folder, parseUpload(folder, JSON.parse(await file.text())));
		for (const { from, to } of steps) if (to) to.lease = from?.lease;
		await preview("Upload", file.name, steps.filter(step => step.to), restoreFolder.bind(null, folder));
	},
});
