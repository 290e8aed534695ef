// Restores and deletes one key, and loads the actions on several keys when they are first used.
import { label, number } from "./format.js";
import { preview } from "./preview.js";
import { readDecoded, readLatest } from "./store.js";
import { html, importScript, stampView } from "./ui.js";

/** @returns {Promise<typeof import("./folders.js")>} */
export const folderActions = () => importScript("folders");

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
	await preview({ verb, subject, plan: { all: [step] }, undo: undoKey(key), warning: warning || "" });
}

/** @type {(key: Bytes) => Undo} */
const undoKey = key => before => restoreKey(key, before, true);

/** @param {Entry} from */
export const deleteKey = from => preview({
	verb: "Delete", subject: label(from.key), plan: { all: [{ key: from.key, from }] }, undo: undoKey(from.key),
});
