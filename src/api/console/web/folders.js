// The actions on several keys: restore, undo, copy, rename, upload, download and delete.
import { tolerate, write } from "./api.js";
import { nameView } from "./bidi.js";
import { copyStep, postTxn, STALE_PREVIEW, unchangedSince } from "./commit.js";
import { label, number, plural, toBytes, toText } from "./format.js";
import { momentField, parseMoment } from "./past.js";
import { OVERWRITTEN, preview } from "./preview.js";
import { route } from "./state.js";
import { mayWrite, readKey, readPage } from "./store.js";
import { localTime } from "./time.js";
import { range } from "./tree.js";
import { code, dialog, download, field, html, notify, when } from "./ui.js";
import { parseUpload } from "./upload.js";

const KEPT = "skipped (changed since)";
const IN_USE = "skipped (in use)";
/** Equal to the limit of a copy in the member. */
const VALUE_BYTES_MAX = 2 ** 26;

/** @param {Bytes} folder */
const nameOf = folder => label(folder) || "the store";

/** @param {Bytes} folder */
const noKeys = (folder, times = "") => new Error(`There are no keys in ${nameOf(folder)}${times}. Check the name.`);

/** Reads a whole folder at one revision. Entries beyond `bytesMax` have no values. @type {ReadFolder} */
async function readFolder(folder, revision, bytesMax = VALUE_BYTES_MAX) {
	/** @type {Entry[]} */
	const entries = [];
	const isBare = !bytesMax;
	for (let token = "", bytes = 0; ;) {
		const query = { revision, limit: 10_000, values: isBare && "false", continue: token };
		const page = await readPage(folder, query);
		for (const entry of page.keys) {
			bytes += entry.key.length + entry.value.length;
			entries.push({ ...entry, isBare });
		}
		if (!page.next) return entries;
		// A token works only with the parameters of its first page, so the list of names starts again.
		if (!isBare && bytes >= bytesMax) {
			return entries.concat((await readFolder(folder, revision || page.revision, 0)).slice(entries.length));
		}
		token = page.next.split("continue=")[1];
	}
}

/** @type {ReadScope} */
async function readScope({ folders = [], keys = [] }, revision, bytesMax) {
	const lists = await Promise.all(folders.map(folder => readFolder(folder, revision, bytesMax)));
	const entries = await Promise.all(keys.map(key => readKey(key, revision)));
	return [...lists.flat(), ...entries.flatMap(entry => entry ?? [])];
}

/** Returns the revision for a preview. The conditions of single keys need none. @param {Scope} scope */
const readRevision = async ({ folders }) =>
	folders ? (await readPage(folders[0], { limit: 1, values: "false" })).revision : 0;

/** Returns the steps that turn the current entries into the wanted ones. @type {StepsTo} */
function stepsTo(current, wanted, rename = String) {
	/** @type {Map<Bytes, Step>} */
	const steps = new Map(current.map(from => [from.key, { key: from.key, from }]));
	for (const to of wanted) steps.set(rename(to.key), { ...steps.get(rename(to.key)), key: rename(to.key), to });
	return [...steps.values()];
}

/** Returns the plan that restores an earlier revision. @type {PlanRestore} */
async function planRestore(scope, source) {
	const revision = await readRevision(scope);
	const all = stepsTo(await readScope(scope, revision), await readScope(scope, source));
	return { folders: scope.folders, revision, source, all };
}

/** Keeps the keys of running programs and of locks, which would otherwise get a second holder. @param {Step[]} steps */
function spareLiveKeys(steps) {
	const keys = new Set(steps.map(({ key }) => key));
	/** @param {Bytes} key */
	const isLastingLock = key => key.endsWith("/0") && !keys.has(key.replace(/0$/, "1"));
	for (const step of steps) {
		if (step.from && !step.to && (step.from.lease || isLastingLock(step.key))) step.conflict = IN_USE;
	}
}

export const promptRestore = ({ folder } = route) => dialog({
	title: `Restore ${nameOf(folder)}`,
	body: momentField(),
	confirm: "Preview",
	async submit({ moment }) {
		const { revision, at } = await parseMoment(moment);
		const scope = { folders: [folder] };
		const plan = await planRestore(scope, revision);
		if (!plan.all.length) throw noKeys(folder, `, neither now nor in revision ${number(revision)}`);
		spareLiveKeys(plan.all);
		const time = localTime(at);
		const subject = `${nameOf(folder)} to revision ${number(revision)}${time && ` (${time})`}`;
		await preview({ verb: "Restore", subject, plan, undo: undoIn(scope) });
	},
});

/** @param {Scope} scope */
const placeOf = ({ folders, keys = [] }) =>
	folders || keys.length < 3 ? ` in ${(folders ?? keys).map(nameOf).join(" and ")}` : "";

/** Previews the restore of the written keys. `conflict` is the group for keys changed since. @type {UndoKeys} */
async function undoKeys(scope, before, written, { verb, subject, conflict = OVERWRITTEN }) {
	const plan = await planRestore(scope, before);
	const shown = plan.all.filter(({ key }) => written.has(key));
	for (const step of shown) if ((step.from?.revision ?? 0) !== written.get(step.key)) step.conflict = conflict;
	await preview({ verb, subject, plan, shown, undo: undoIn(scope) });
}

/** @type {(scope: Scope) => Undo} */
const undoIn = scope => (before, written) => undoKeys(scope, before, written,
	{ verb: "Undo your changes", subject: `${placeOf(scope).trim()} after revision ${number(before)}` });

/** Previews the undo of all that one revision has changed in a scope. @type {UndoRevision} */
async function undoRevision(scope, revision) {
	const steps = stepsTo(await readScope(scope, revision - 1, 0), await readScope(scope, revision, 0))
		.filter(({ to }) => !to || to.revision === revision);
	const written = new Map(steps.map(({ key, to }) => [key, to ? revision : 0]));
	// The undo of a deletion spares the keys that exist again.
	const conflict = steps.some(({ to }) => to) ? OVERWRITTEN : KEPT;
	const subject = `of revision ${number(revision)}${placeOf(scope)}`;
	await undoKeys(scope, revision - 1, written, { verb: "Undo the changes", subject, conflict });
}

/** Returns the keys or the folders to read for the undo of a revision. @param {Extent} extent @returns {Scope} */
function scopeOf({ keys, hasMore, folders }) {
	const names = Object.values(folders).map(name => name.startsWith(route.folder) ? name : route.folder);
	const [first, second = first] = names.sort();
	// A few keys must not cause a read of the whole store.
	if (!first && !hasMore) return { keys: [...keys] };
	return { folders: second.startsWith(first) ? [first] : [first, second] };
}

/** Returns the action that undoes a revision of Changes, or null if the roles forbid it. @param {Extent} extent */
export async function undoAction(extent) {
	const scope = scopeOf(extent);
	const { folders = [route.folder] } = scope;
	await Promise.all(folders.map(folder => readRevision({ folders: [folder] })));
	return folders.every(folder => mayWrite(folder, true)) ? () => undoRevision(scope, extent.revision) : null;
}

/** Previews a copy or a rename. The destination becomes equal to the source. @type {PreviewCopy} */
async function previewCopy({ name, isFolder, isMove }, target, dropsLeases) {
	if (!isFolder && target.endsWith("/")) throw new Error("Enter the name of a key. A final slash stands for a folder.");
	if (name === target) throw new Error("Enter another name.");
	if (isFolder && (name.startsWith(target) || target.startsWith(name))) {
		throw new Error(`One of ${label(name)} and ${label(target)} lies inside the other. Enter another name.`);
	}
	/** @param {Bytes[]} names */
	const scope = (...names) => isFolder ? { folders: names } : { keys: names };
	const revision = await readRevision(scope(name));
	const originals = await readScope(scope(name), revision);
	if (!originals.length) throw isFolder ? noKeys(name) : new Error(`${label(name)} no longer exists.`);
	const replaced = await readScope(scope(target), revision).catch(tolerate(403));
	// The member reports no permissions for a missing key, so it decides about that key on the write.
	if (!replaced || (isFolder || replaced.length) && !mayWrite(target, isFolder)) {
		throw new Error(`Your roles do not allow you to read and write ${label(target)}.`);
	}
	const copies = dropsLeases ? originals.map(entry => ({ ...entry, lease: undefined })) : originals;
	const written = stepsTo(replaced, copies, key => target + key.slice(name.length));
	for (const step of written) step.hasOtherLease = dropsLeases;
	const command = isMove
		? { move: "", key64: btoa(name), to: "", to64: btoa(target), replace: true }
		: copyStep(name, target, undefined, dropsLeases ? "drop" : "keep");
	const all = [...written, ...isMove ? stepsTo(originals, []) : []];
	await preview({
		verb: isMove ? "Rename" : "Copy",
		subject: `${label(name)} to ${label(target)}`,
		plan: { folders: scope(name, target).folders, revision, source: revision, command, all },
		undo: undoIn(isMove ? scope(name, target) : scope(target)),
		warning: when(replaced.length,
			`${label(target)} exists. ${isFolder ? "This replaces all its keys." : "This replaces its value."}`),
	});
}

/** @param {Copied} copied */
export function promptCopy(copied) {
	const { name, isFolder, isMove } = copied;
	dialog({
		title: `${isMove ? "Rename" : "Copy"} ${label(name)}`,
		body: [
			field(isMove ? "New name" : "Name of the copy", "target", "text", label(name)),
			when(!isMove, html`<label class="choice"><input type="checkbox" name="drop">
				Drop leases, so that no copy expires with its original</label>`),
		],
		confirm: "Preview",
		submit({ target, drop }) {
			const bytes = target === label(name) ? name : toBytes(target);
			return previewCopy(copied, isFolder ? bytes.replace(/\/?$/, "/") : bytes, Boolean(drop));
		},
	});
}

/** Deletes a folder unless it has changed after `revision`. Returns the result. @type {CommitDelete} */
async function commitDelete(folder, revision) {
	const result = folder.endsWith("/")
		&& await postTxn([unchangedSince(folder, revision)], [{ delete: "", key64: btoa(folder) }]).catch(tolerate(400));
	if (result) return { revision: result.revision, deleted: result.results[0].deleted };
	// /kv cannot express this condition for other prefixes, or in a store without `unchanged_since`.
	const unchanged = { ...range(folder), target: "MOD", result: "LESS", mod_revision: revision + 1 };
	const { succeeded, header, responses } =
		await write("/v3/kv/txn", { compare: [unchanged], success: [{ request_delete_range: range(folder) }] });
	if (!succeeded) throw new Error(STALE_PREVIEW);
	return { revision: Number(header.revision), deleted: Number(responses[0].response_delete_range.deleted ?? 0) };
}

export async function deleteFolder({ folder } = route) {
	const { keys, count, revision } = await readPage(folder, { limit: 10, values: "false" });
	if (!count) throw noKeys(folder);
	const needsName = count > keys.length;
	dialog({
		title: `Delete ${plural(count)} in ${label(folder)}`,
		body: [
			code([keys.map(({ key }) => [nameView(key), "\n"]), when(needsName, "…")]),
			when(needsName, field(`Type ${label(folder)} to confirm`, "name")),
		],
		confirm: "Delete",
		kind: "danger",
		async submit({ name }) {
			if (needsName && name !== label(folder)) throw new Error("The name does not match.");
			const { revision: written, deleted } = await commitDelete(folder, revision);
			// A delete without keys has no revision, so an undo would revert the write of another client.
			notify(`Deleted ${plural(deleted)}.`, deleted ? () => undoRevision({ folders: [folder] }, written) : undefined);
		},
	});
}

/** @type {JsonField} */
const jsonField = (name, bytes) => toText(bytes) === null ? { [`${name}64`]: btoa(bytes) } : { [name]: toText(bytes) };

export async function downloadFolder({ folder, revision } = route) {
	const entries = await readFolder(folder, revision);
	if (!entries.length) throw noKeys(folder);
	if (entries.at(-1)?.isBare) throw new Error("The folder exceeds 64 MiB. Select a subfolder, or use revgate export.");
	const items = entries
		.map(({ key, value }) => ({ ...jsonField("key", key.slice(folder.length)), ...jsonField("value", value) }));
	download(`${label(folder).replace(/\/$/, "") || "store"}.json`, JSON.stringify(items, null, 2));
}

export const promptUpload = ({ folder } = route) => dialog({
	title: `Upload to ${nameOf(folder)}`,
	body: field("A downloaded or exported folder, or a JSON object of names and values", "file", "file"),
	confirm: "Preview",
	async submit({ file }) {
		const wanted = parseUpload(folder, new Uint8Array(await file.arrayBuffer()));
		const scope = { folders: [folder] };
		const revision = await readRevision(scope);
		const all = stepsTo(await readScope(scope, revision), wanted).filter(step => step.to);
		for (const { from, to } of all) if (from && to) to.lease = from.lease;
		await preview({ verb: "Upload", subject: file.name, plan: { ...scope, revision, all }, undo: undoIn(scope) });
	},
});
