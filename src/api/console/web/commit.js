// Writes the steps of a preview in one revision, on the condition that nothing has changed since the preview.
// An error with status 413 means that the steps do not fit into one revision. Nothing is written then.
import { write, writeOnce } from "./api.js";
import { label, number, toText } from "./format.js";
import { readKey, toEntry } from "./store.js";
import { childOf } from "./tree.js";

const STEPS_MAX = 10_000;
/** The limit of /v3, and of /kv in a store without the step `copy`. */
const PLAIN_STEPS_MAX = 128;

export const stalePreview = (names = "a key") => Object.assign(
	new Error(`Another client has changed ${names} since the preview. Cancel and try again.`), { status: 412 });

/** Returns true if a step would leave its key as it is. @param {Step} step */
export const isSame = ({ from, to }) => from && to && from.lease === to.lease
	&& (from.isBare || to.isBare ? from.key === to.key && from.revision === to.revision : from.value === to.value);

/** @param {number} limit */
const tooMany = limit =>
	Object.assign(new Error(`The limit for this change is ${number(limit)} keys.`), { status: 413, limit });

/** @type {PostTxn} */
export const postTxn = (conditions, steps) =>
	writeOnce("/kv", { method: "POST", body: JSON.stringify({ if: conditions, do: steps }) }).catch(error => {
		if (error.status !== 412) throw error;
		const [first, second] = error.failed?.map(toEntry) ?? [];
		throw stalePreview(first && label(first.key) + (second ? " and other keys" : ""));
	});

/** @type {FolderCondition} */
export const unchangedSince = (folder, revision) => ({ key64: btoa(folder), unchanged_since: revision });

/** @param {Step} step */
const keyCondition = ({ key, from }) => ({ key64: btoa(key), revision: from?.revision ?? 0 });

/** @type {CopyStep} */
export const copyStep = (from, to, revision, leases = "keep") =>
	({ copy: "", key64: btoa(from), to: "", to64: btoa(to), revision, replace: true, leases });

/** Reads the value if the preview has not. @type {ReadValue} */
const readValue = async (to, source) => btoa((to.isBare ? await readKey(to.key, source) : to)?.value ?? "");

/** Returns a step for each key. A copy carries no value, so more of them fit into a request. @type {KeySteps} */
async function keySteps(steps, source, mayCopy) {
	const result = [];
	for (const { key, to, ttl, hasOtherLease } of steps) {
		if (!to) result.push({ delete: "", key64: btoa(key) });
		else if (mayCopy && source && !ttl && !hasOtherLease) result.push(copyStep(to.key, key, source));
		else {
			const expiry = ttl ? { ttl } : { lease: to.lease || undefined };
			result.push({ put: "", key64: btoa(key), value64: await readValue(to, source), ...expiry });
		}
	}
	return result;
}

/** Returns one step that restores the chosen keys of a folder, or null if there is no such step. @type {FolderStep} */
function folderStep(folder, all, chosen, source) {
	const except = all.filter(step => !chosen.has(step) && (step.hasOtherLease || !isSame(step)))
		.map(({ key }) => toText(key.slice(folder.length)));
	if (!all.some(step => step.to)) return except.length ? null : { delete: "", key64: btoa(folder) };
	const needsPut = all.some(step => chosen.has(step) && (step.ttl || step.hasOtherLease));
	// In `except`, a name that ends with a slash would stand for a whole subfolder.
	const canExcept = except.every(name => name !== null && !name.endsWith("/"));
	if (needsPut || !canExcept || except.length > STEPS_MAX) return null;
	return { ...copyStep(folder, folder, source), except };
}

/** Returns the folder of /kv that a plan covers a key with, or "". @type {FolderFor} */
function folderFor({ folders = [] }, key) {
	const prefix = folders.find(folder => key.startsWith(folder));
	if (prefix === undefined || prefix.endsWith("/")) return prefix ?? "";
	// The whole store and other prefixes are no folders, so their subfolders stand in for them.
	const child = childOf(prefix, key);
	return child.isFolder ? child.key : "";
}

/** Writes with the steps and conditions for folders. Returns null if a name rules that out. @type {CommitFolders} */
async function commitFolders(plan, steps, byFolder) {
	const { revision = 0, source, command } = plan;
	/** @param {Step[]} list */
	const group = list => Map.groupBy(list, ({ key }) => folderFor(plan, key));
	const [chosen, all, parts] = [new Set(steps), group(plan.all), group(steps)];
	const folders = new Set([...plan.folders?.filter(name => name.endsWith("/")) ?? [], ...parts.keys()]);
	const conditions = [...folders].filter(Boolean).map(folder => unchangedSince(folder, revision));
	if (byFolder && command) return postTxn(conditions, [command]);
	/** @type {object[]} */
	const whole = [];
	const single = [...parts].flatMap(([folder, part]) => {
		const step = byFolder && folder && folderStep(folder, all.get(folder) ?? [], chosen, source);
		if (step) whole.push(step);
		return step ? [] : part;
	});
	if (single.some(({ key }) => key.endsWith("/"))) return null;
	if (whole.length + single.length > STEPS_MAX) throw tooMany(STEPS_MAX);
	const writes = [...whole, ...await keySteps(single, source, true)];
	// The lease of a TTL ends with its last key, so deletions come last.
	writes.sort((a, b) => Number("delete" in a) - Number("delete" in b));
	return postTxn([...conditions, ...parts.get("")?.map(keyCondition) ?? []], writes);
}

/** Writes with puts and deletes, and a condition for each key. Every store accepts that. @type {Commit} */
async function commitPlain({ source }, steps) {
	if (steps.length > PLAIN_STEPS_MAX) throw tooMany(PLAIN_STEPS_MAX);
	const writes = await keySteps(steps, source, false);
	if (!steps.some(({ key }) => key.endsWith("/"))) return (await postTxn(steps.map(keyCondition), writes)).revision;
	// On /kv, such a name would stand for all keys of a folder.
	if (steps.some(step => step.ttl)) throw new Error("A name ends with a slash, which rules out a new TTL.");
	const { succeeded, header } = await write("/v3/kv/txn", {
		compare: steps.map(({ key, from }) => ({ key: btoa(key), target: "MOD", mod_revision: from?.revision ?? 0 })),
		success: writes.map(({ key64: key, value64: value, lease }) =>
			value === undefined ? { request_delete_range: { key } } : { request_put: { key, value, lease } }),
	}).catch(error => {
		throw Object.assign(error, /request is too large|larger than max/.test(error.text) && { status: 413 });
	});
	if (!succeeded) throw stalePreview();
	return Number(header.revision);
}

/** Returns the revision of the write. @type {Commit} */
export async function commit(plan, steps) {
	if (plan.folders && !plan.isPlain) {
		try {
			const byFolder = Boolean(plan.source && plan.folders.length);
			const result = await commitFolders(plan, steps, byFolder).catch(error => {
				// A few changes fit even if their folder is too large for a copy.
				if (error.status === 413 && byFolder && steps.length <= STEPS_MAX) return commitFolders(plan, steps, false);
				throw error;
			});
			if (result) return result.revision;
		} catch (error) {
			// Apart from a typed TTL, the member refuses only steps that its feature level lacks.
			if (error.status !== 400 || /the ttl /.test(error.text)) throw error;
			plan.isPlain = true;
		}
	}
	return commitPlain(plan, steps);
}
