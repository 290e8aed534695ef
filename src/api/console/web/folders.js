// The actions on several keys: restore, undo, copy, rename, upload, download and delete.
import { readLines, tolerate, write } from "./api.js";
import { nameView } from "./bidi.js";
import { copyStep, isSame, postTxn, stalePreview, unchangedSince } from "./commit.js";
import { label, number, plural, toBytes, toText } from "./format.js";
import { momentField, parseMoment } from "./past.js";
import { OVERWRITTEN, preview } from "./preview.js";
import { link, navigate, route } from "./state.js";
import { keyUrl, mayWrite, readKey, readPage, toEntry } from "./store.js";
import { localTime } from "./time.js";
import { childOf, commonFolder, folderOf, range } from "./tree.js";
import { code, dialog, download, field, html, notify, when } from "./ui.js";
import { parseUpload } from "./upload.js";

const KEPT = "skipped (changed since)";
const IN_USE = "skipped (in use)";
/** Equal to the limit of a copy in the member. */
const VALUE_BYTES_MAX = 2 ** 26;
/** The undo of a revision reads up to this many keys one by one. */
const SINGLE_KEYS_MAX = 100;
const NAMES_MAX = 10;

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

/** Returns a test for the entries of running programs and of locks. @type {InUseTest} */
function inUseTest(entries) {
	const keys = new Set(entries.map(({ key }) => key));
	// A lock without a TTL has the key `0`. So has a numbered list, but that goes on with `1`.
	return ({ key, lease }) => lease || key.endsWith("/0") && !keys.has(key.replace(/0$/, "1"));
}

/** Keeps the keys that are in use, so that no lock gets a second holder. @param {Step[]} steps */
function spareLiveKeys(steps) {
	const isInUse = inUseTest(steps);
	for (const step of steps) if (step.from && !step.to && isInUse(step.from)) step.conflict = IN_USE;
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
async function undoKeys(scope, before, written, { conflict = OVERWRITTEN, ...texts }) {
	const plan = await planRestore(scope, before);
	const shown = plan.all.filter(({ key }) => written.has(key));
	for (const step of shown) if ((step.from?.revision ?? 0) !== written.get(step.key)) step.conflict = conflict;
	await preview({ ...texts, plan, shown, undo: undoIn(scope) });
}

/** @type {(scope: Scope) => Undo} */
const undoIn = scope => (before, written) => undoKeys(scope, before, written,
	{ verb: "Undo your changes", subject: `${placeOf(scope).trim()} after revision ${number(before)}` });

/** Previews the undo of all that one revision has changed in a scope. @type {UndoRevision} */
async function undoRevision(scope, revision, warning) {
	const steps = stepsTo(await readScope(scope, revision - 1, 0), await readScope(scope, revision, 0))
		.filter(({ to }) => !to || to.revision === revision);
	const written = new Map(steps.map(({ key, to }) => [key, to ? revision : 0]));
	// The undo of a deletion spares the keys that exist again.
	const conflict = steps.some(({ to }) => to) ? OVERWRITTEN : KEPT;
	const subject = `of revision ${number(revision)}${placeOf(scope)}`;
	await undoKeys(scope, revision - 1, written, { verb: "Undo the changes", subject, conflict, warning });
}

/** Reads a revision's changes in the store, or else in the widest readable parent of a folder. @type {ReadExtent} */
export async function readExtent(folder, revision, eventsMax, root = "") {
	const url = keyUrl(root, { watch: true, since: String(revision - 1), values: "false", progress: "1s" }, true);
	try {
		const lines = await readLines(url,
			(line, count) => line.revision > revision || line.type === "progress" || count === eventsMax);
		return { root, revision, events: lines.filter(line => line.type !== "progress" && line.revision === revision) };
	} catch (error) {
		if (error.status !== 403 || root === folder) throw error;
		return readExtent(folder, revision, eventsMax, childOf(root, folder).key);
	}
}

/** Returns the keys or the folders to read for the undo of a revision. @param {Extent} extent @returns {Scope} */
function scopeOf({ root, events }) {
	const keys = events.map(event => toEntry(event).key);
	/** The common folder of the puts, and that of the deletions. @type {Record<string, Bytes>} */
	const folders = {};
	for (const [i, { type }] of events.entries()) folders[type] = commonFolder(keys[i], folders[type]);
	const [first, second = first] = Object.values(folders).map(name => name.startsWith(root) ? name : root).sort();
	// A few keys must not cause a read of the whole store.
	if (!first && keys.length <= SINGLE_KEYS_MAX) return { keys };
	return { folders: second.startsWith(first) ? [first] : [first, second] };
}

/** Returns the button that undoes a revision of Changes, or null if the roles forbid it. @param {Extent} sample */
export async function undoButton(sample) {
	const { root, revision } = sample;
	const { folders = [root] } = scopeOf(sample);
	await Promise.all(folders.map(folder => readRevision({ folders: [folder] })));
	if (!folders.every(folder => mayWrite(folder, true))) return null;
	const warning = root && `This covers only ${label(root)}, because you may not read the whole store. `
		+ "If the revision has moved keys here from another folder, they will be in neither.";
	return {
		text: root ? "Undo a part of the revision…" : "Undo the whole revision…",
		action: async () => undoRevision(scopeOf(await readExtent(root, revision)), revision, warning),
	};
}

/** Names the keys in use that a copy or a rename reads, overwrites or deletes. @type {InUseWarning} */
function inUseWarning(originals, written) {
	const replaced = written.flatMap(step => step.from && !isSame(step) ? step.from : []);
	const names = [...originals, ...replaced].filter(inUseTest([...originals, ...written])).map(({ key }) => label(key));
	return when(names.length, `This affects ${plural(names.length)} with a lease or of a lock, which programs may be `
		+ `using: ${names.slice(0, NAMES_MAX).join(", ")}${when(names.length > NAMES_MAX, " and more")}.`);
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
	const subject = `${label(name)} to ${label(target)}`;
	/** @type {Notify} */
	function openTarget(_, undo) {
		navigate(link({ folder: folderOf(target), key: isFolder ? "" : target }));
		notify(`Renamed ${subject}${when(isFolder, ` (${plural(originals.length)})`)}.`, undo);
	}
	const exists = when(replaced.length,
		`${label(target)} exists. ${isFolder ? "This replaces all its keys." : "This replaces its value."} `);
	await preview({
		verb: isMove ? "Rename" : "Copy",
		subject,
		plan: { folders: scope(name, target).folders, revision, source: revision, command, all },
		undo: undoIn(isMove ? scope(name, target) : scope(target)),
		warning: `${exists}${inUseWarning(originals, written)}`,
		finish: isMove ? openTarget : notify,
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
	if (!succeeded) throw stalePreview();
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
