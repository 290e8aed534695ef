// Restore, upload, download and delete. Each write has a preview, and fails if a key has changed since then.
import { read, write, writeOnce } from "./api.js";
import { nameView } from "./bidi.js";
import { summary } from "./diff.js";
import { label, leaseText, number, plural, toText } from "./format.js";
import { shownValue } from "./objects.js";
import { momentField, parseMoment } from "./past.js";
import { route } from "./state.js";
import { readDecoded, readFolder, readLatest, readPage, readRanges } from "./store.js";
import { localTime } from "./time.js";
import { range } from "./tree.js";
import {
	code, dialog, diffView, download, field, html, limited, notify, problem, stampView, summaryView, when,
} from "./ui.js";
import { parseUpload } from "./upload.js";

const TXN_KEYS = 128;
const TXN_BYTES = 1e6;
export const STALE_PREVIEW = "Another client has changed a key since the preview. Cancel and try again.";
/** Groups of an undo's preview, for keys that have changed again since the write that it undoes. */
const OVERWRITTEN = "overwritten (changed since)";
const KEPT = "skipped (changed since)";
const IN_USE = "skipped (in use)";

/** Returns the first steps that fit into one transaction. @param {Step[]} steps */
function firstBatch(steps) {
	let bytes = 0;
	return steps.slice(0, TXN_KEYS).filter(({ key, to }, i) => {
		bytes += 2 * key.length + (to?.value.length ?? 0);
		return i === 0 || bytes < TXN_BYTES;
	});
}

/** Writes the steps in one transaction, and returns its revision. @param {Step[]} steps */
async function applyBatch(steps) {
	// On /kv, such a name would stand for all keys of a folder.
	if (steps.some(({ key }) => key.endsWith("/"))) return applyOnV3(steps);
	const body = JSON.stringify({
		if: steps.map(({ key, from }) => ({ key64: btoa(key), revision: from?.revision ?? 0 })),
		do: steps.map(({ key, to }) => to
			? { put: "", key64: btoa(key), value64: btoa(to.value), lease: to.lease || undefined }
			: { delete: "", key64: btoa(key) }),
	});
	const { revision } = await writeOnce("/kv", { method: "POST", body }).catch(async error => {
		throw error.status === 412 ? await staleError(steps) : error;
	});
	return revision;
}

/** Like `applyBatch`, in one attempt: /v3 has no idempotency keys. @param {Step[]} steps */
async function applyOnV3(steps) {
	const { succeeded, header } = await write("/v3/kv/txn", {
		compare: steps.map(({ key, from }) => ({ key: btoa(key), target: "MOD", mod_revision: from?.revision ?? 0 })),
		success: steps.map(({ key, to }) => to
			? { request_put: { key: btoa(key), value: btoa(to.value), lease: to.lease } }
			: { request_delete_range: { key: btoa(key) } }),
	});
	if (!succeeded) throw await staleError(steps);
	return Number(header.revision);
}

/** @param {Step[]} steps */
const staleError = async steps => new Error(await staleText(steps).catch(() => STALE_PREVIEW));

/** Names the keys that have changed since the preview. @param {Step[]} steps */
async function staleText(steps) {
	const current = await readRanges(steps.map(({ key }) => ({ key: btoa(key), keys_only: true })));
	const stale = steps.filter(({ from }, i) => Number(current[i].kvs?.[0].mod_revision ?? 0) !== (from?.revision ?? 0));
	const others = when(stale.length > 1, ` and ${plural(stale.length - 1, "other key")}`);
	return stale.length ? STALE_PREVIEW.replace("a key", () => label(stale[0].key) + others) : STALE_PREVIEW;
}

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
const stepView = ({ key, from, to }) => html`<b>${nameView(key)}</b>  ${summaryView(summary(from?.value, to?.value))}${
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
	for (const step of all) {
		const kind = await classify(step);
		(groups[/^(new|changed|deleted)/.test(kind) && step.conflict || kind] ??= []).push(step);
	}
	const { [OVERWRITTEN]: conflicts = [], ...rest } = groups;
	const safe = ["new", "changed", "deleted"].flatMap(kind => groups[kind] ?? []);
	const steps = [...safe, ...conflicts];
	const [single] = all.length === 1 && verb !== "Upload" ? steps : [];
	/** @type {Written} */
	const written = new Map();
	let before = 0;
	/** @param {Step[]} chosen */
	async function apply(chosen) {
		for (const left = chosen.filter(step => !written.has(step.key)); left.length;) {
			const batch = left.splice(0, firstBatch(left).length);
			const revision = await applyBatch(batch).catch(error => {
				throw new Error(`Stopped after ${written.size} of ${plural(chosen.length)}: ${error.message}`);
			});
			before ||= revision - 1;
			for (const { key, to } of batch) written.set(key, to ? revision : 0);
		}
		notify(`Changed ${plural(written.size)}.`, () => undo(before, written));
	}
	dialog({
		title: `${verb} ${subject}`,
		body: [
			problem(conflicts.length ? `This also undoes later changes of ${plural(conflicts.length)}.` : warning),
			groupsView(conflicts.length ? { [OVERWRITTEN]: conflicts, ...rest } : rest),
			single && diffView(shownValue(single.from), shownValue(single.to)),
		],
		other: conflicts.length && safe.length ? { text: "Skip these keys", action: () => apply(safe) } : undefined,
		confirm: steps.length ? verb : "",
		kind: groups.deleted || conflicts.length || warning ? "danger" : "primary",
		submit: () => apply(steps),
	});
}

/** An undo warns if the key has changed again after `revision + 1`. @type {RestoreKey} */
export async function restoreKey(key, revision, isUndo) {
	const step = { key, from: await readDecoded(key), to: await readDecoded(key, revision) };
	// Only the history shows that a missing key was created and deleted again.
	const latest = isUndo ? await readLatest(key) : null;
	const warning = latest && latest.revision > revision + 1 && html`This also undoes later changes of the key,
		up to revision ${number(latest.revision)}. ${stampView(latest)}`;
	const [verb, subject] = isUndo
		? ["Undo the change", `of ${label(key)} in revision ${number(revision + 1)}`]
		: ["Restore", `${label(key)} to revision ${number(revision)}`];
	await preview(verb, subject, [step], undoKey(key), warning || "");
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

/** Keeps the keys of running programs and of locks, which would otherwise get a second holder. @param {Step[]} steps */
function spareLiveKeys(steps) {
	const keys = new Set(steps.map(({ key }) => key));
	/** @param {Bytes} key */
	const isLastingLock = key => key.endsWith("/0") && !keys.has(key.replace(/0$/, "1"));
	return steps.map(step =>
		step.from && !step.to && (step.from.lease || isLastingLock(step.key)) ? { ...step, conflict: IN_USE } : step);
}

/** An undo passes `select`, which picks the steps for the keys that the user has written. @type {RestoreFolder} */
async function restoreFolder(folder, { revision, at }, select) {
	const steps = await stepsTo(folder, await readFolder(folder, revision));
	const time = localTime(at);
	const name = label(folder) || "the store";
	const [verb, subject] = select
		? ["Undo your changes", `in ${name} after revision ${number(revision)}`]
		: ["Restore", `${name} to revision ${number(revision)}${time && ` (${time})`}`];
	await preview(verb, subject, (select ?? spareLiveKeys)(steps), undoFolder(folder));
}

/** @type {(folder: Bytes) => Undo} */
const undoFolder = folder => (revision, written) => restoreFolder(folder, { revision }, steps => steps
	.filter(({ key }) => written.has(key))
	.map(step => (step.from?.revision ?? 0) === written.get(step.key) ? step : { ...step, conflict: OVERWRITTEN }));

/** Selects the deleted keys, and keeps those that exist again. @param {Step[]} steps */
const onlyMissing = steps => steps.filter(step => step.to).map(step => step.from ? { ...step, conflict: KEPT } : step);

export const promptRestore = ({ folder } = route) => dialog({
	title: `Restore ${label(folder) || "the store"}`,
	body: momentField(),
	confirm: "Preview",
	submit: async ({ moment }) => restoreFolder(folder, await parseMoment(moment)),
});

export async function deleteFolder({ folder } = route) {
	const { keys, count, revision } = await readPage(folder, { limit: 10, values: "false" });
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
			const unchanged = { ...range(folder), target: "MOD", result: "LESS", mod_revision: revision + 1 };
			const { succeeded, header, responses } =
				await write("/v3/kv/txn", { compare: [unchanged], success: [{ request_delete_range: range(folder) }] });
			if (!succeeded) throw new Error(STALE_PREVIEW);
			const deleted = Number(responses[0].response_delete_range.deleted ?? 0);
			// A delete without keys has no revision, so an undo would revert the write of another client.
			const undo = () => restoreFolder(folder, { revision: header.revision - 1 }, onlyMissing);
			notify(`Deleted ${plural(deleted)}.`, deleted ? undo : undefined);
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

export const promptUpload = ({ folder } = route) => dialog({
	title: `Upload to ${label(folder) || "the store"}`,
	body: field("A downloaded or exported folder, or a JSON object of names and values", "file", "file"),
	confirm: "Preview",
	async submit({ file }) {
		const steps = await stepsTo(folder, parseUpload(folder, new Uint8Array(await file.arrayBuffer())));
		for (const { from, to } of steps) if (from && to) to.lease = from.lease;
		await preview("Upload", file.name, steps.filter(step => step.to), undoFolder(folder));
	},
});
