// The open key: its value, history or editor.
import { curl, read, tolerate } from "./api.js";
import { nameView, valueText } from "./bidi.js";
import { dropUnchangedDrafts, editorView } from "./edit.js";
import { indent, isJson, label, leaseText, number, size, toArray, toHex, toText } from "./format.js";
import { changeText, managerOf, shownValue } from "./objects.js";
import { here, redraw, reload, route } from "./state.js";
import { keyUrl, mayWrite, mayWriteSomewhere, readDecoded, toEntry } from "./store.js";
import {
	button, code, dialog, diffView, download, empty, find, html, notify, problem, stampView, summaryView, when,
} from "./ui.js";
import { deleteKey, folderActions, restoreKey } from "./writes.js";

// Requiring the closing quote would take quadratic time.
const TOKENS = /("(?:\\.|[^"\\\n])*"?:?|[\w./:-]+)/;

/** @type {OpenKey | null} */
let open = null;
/** Choices for the display. They end when another key is opened. @type {Shows} */
let shows = { stored: false, secrets: false };

/** @param {Route} previous */
export function enter({ revision }) {
	if (open?.key !== route.key) shows = { stored: false, secrets: false };
	if (open?.key !== route.key || revision !== route.revision || route.mode === "edit") open = null;
	dropUnchangedDrafts();
}

export async function load({ key, mode, revision } = route) {
	if (!key) return;
	const { secrets } = shows;
	const entry = await readDecoded(key, revision, secrets);
	const url = keyUrl(key, { history: true, decode: true, secrets });
	/** @type {KeyHistory} */
	const past = mode === "history" ? await read(url).catch(tolerate(404)) : null;
	const versions = past?.history.map(toEntry).filter(version => !revision || version.revision <= revision);
	const text = toText(entry?.value ?? "");
	open = { key, entry, text, versions: versions ?? [], more: past?.more, oldest: past?.compact_revision, secrets };
}

/** Returns the curl command that reads the open key or its history, if a key is open. */
export function commands({ key, mode, revision } = route) {
	const decode = Boolean(open?.entry?.object) && !shows.stored;
	const query = mode === "history" ? { history: true } : { revision };
	return key ? [curl(keyUrl(key, { ...query, decode, secrets: decode && shows.secrets }))] : [];
}

/** `trim` removes a byte order mark. @param {string} text */
const canIndent = text => isJson(text.trim());

/** Highlights the names and literals of JSON or YAML. @param {string} text */
const highlight = text => (canIndent(text) ? indent(text) : text).split(TOKENS).map(token => {
	if (token.endsWith(":")) return html`<b>${valueText(token)}</b>`;
	return /^(".*|-?[\d.]+|true|false|null)$/.test(token) ? html`<i>${valueText(token)}</i>` : valueText(token);
});

/** @param {string} text */
async function copy(text) {
	// The clipboard API needs HTTPS or localhost.
	if (navigator.clipboard) return navigator.clipboard.writeText(text).then(() => notify("Copied."));
	shows.formatted = false;
	redraw();
	const yaml = find(".detail pre");
	if (yaml) getSelection()?.selectAllChildren(yaml);
	else find("textarea")?.select();
	notify("Press Ctrl+C to copy.");
}

function toggleSecrets() {
	shows.secrets = !open?.secrets;
	reload();
}

/** @param {Entry} entry */
const secretsButton = ({ object }) =>
	when(object?.kind === "Secret", button(open?.secrets ? "Hide data" : "Show data", toggleSecrets));

/** @param {Entry} entry */
const encryptedView = ({ encrypted }) =>
	html`<p>The API server has encrypted this value with ${encrypted}. The store cannot read it.</p>`;

/** @type {(name: Bytes, isMove: boolean) => Promise<void>} */
const promptCopy = async (name, isMove) => (await folderActions()).promptCopy({ name, isFolder: false, isMove });

/** @param {OpenKey} open */
function valueView({ key, entry, text }) {
	if (!entry) {
		return empty("This key does not exist", "A deleted key can be restored from its history, until that is compacted.");
	}
	const yaml = entry.object && !shows.stored ? toText(shownValue(entry)) : null;
	const shown = yaml ?? text ?? toHex(entry.value.slice(0, 2 ** 16));
	const canFormat = !yaml && text && text.length < 1e5 && (/\.ya?ml$/.test(key) || /^\s*[{[]/.test(text));
	const isFormatted = canFormat && (shows.formatted ?? (!entry.object && canIndent(text)));
	return html`
		${when(entry.encrypted, encryptedView(entry))}
		${problem(entry.decode_error && `Cannot decode this object: ${entry.decode_error}`)}
		${(yaml ? yaml.length < 1e5 : isFormatted)
			? code(highlight(shown))
			: html`<textarea aria-label="Value" readonly .value=${shown}></textarea>`}
		${when(text === null && !yaml, html`<p>Binary value. Up to 64 KiB are shown in hexadecimal.</p>`)}
		<div class="bar">
			${when(canFormat, button(isFormatted ? "Original" : "Format", () => shows.formatted = !isFormatted))}
			${when(yaml, secretsButton(entry))}
			${when(entry.object, button(yaml ? "Stored value" : "As YAML", () => shows.stored = !shows.stored))}
			${button("Copy", () => copy(yaml ?? text ?? toHex(entry.value)))}
			${button("Download", () => download(label(key), toArray(entry.value)))}
			${when(mayWriteSomewhere(), button("Copy to…", () => promptCopy(key, false)))}
			${when(mayWrite(key), button("Rename…", () => promptCopy(key, true)))}
			${when(mayWrite(key), button("Delete", () => deleteKey(entry), "quiet bad end"))}
		</div>`;
}

/** @param {Entry} version */
async function compareWithCurrent(version) {
	const body = diffView(shownValue(version), shownValue(await readDecoded(version.key, 0, shows.secrets)));
	dialog({ title: `From revision ${number(version.revision)} to current`, body });
}

/** @param {OpenKey} open */
function olderText({ versions, more, oldest = 0 }) {
	if (more) return "Older versions are listed in Changes.";
	if (oldest > 1) return `The history before revision ${number(oldest)} is compacted.`;
	if (versions.length) return "";
	return `The key has no versions${when(route.revision, " up to this revision")}, or a compaction has removed them.`;
}

/** Compares a version with the previous one, if the history has it. @type {VersionDiff} */
function versionDiff(previous, version) {
	if (previous || version.version === 1) return diffView(shownValue(previous), shownValue(version));
	const note = open?.more ? "The previous version is not in this list." : "The previous version is compacted.";
	return [when(!version.deleted, diffView("", shownValue(version))), html`<p>${note}</p>`];
}

/** @param {OpenKey} open */
function historyView(open) {
	const { key, versions } = open;
	const selected = versions.find(version => version.revision === route.version) ?? versions[0];
	return html`<ol class="versions">${versions.map((version, i) => html`<li>
		<a href=${here({ version: version.revision })} aria-current=${version === selected} data-row=${version.revision}>
			<b>${number(version.revision)}</b>
			<span class="summary">${version.deleted ? "deleted" : [when(version.version === 1, "created: "),
				summaryView(changeText(versions[i + 1], version))]}</span>
			${stampView(version, managerOf(version, versions[i + 1]))}
		</a>
		${version === selected ? html`${versionDiff(versions[i + 1], version)}<div class="bar">
			${secretsButton(version.deleted && versions[i + 1] || version)}
			${when(i || route.revision, button("Compare with current", () => compareWithCurrent(version)))}
			${when(mayWrite(key), i
				? button("Restore this version…", () => restoreKey(key, version.revision), "primary")
				: button("Undo this change…", () => restoreKey(key, version.revision - 1, true)))}
		</div>` : ""}
	</li>`)}</ol><p>${olderText(open)}</p>`;
}

/** @param {Entry} entry */
const facts = ({ revision, version, value, lease, time, user }) => html`<p>revision ${number(revision)} ·
	version ${version} · ${size(value.length)} · ${leaseText(lease)}
	${when(time || user, ["· ", stampView({ time, user })])}</p>`;

const tab = (text = "", mode = "") =>
	html`<a href=${here({ mode, version: 0 })} aria-current=${route.mode === mode}>${text}</a>`;

/** @param {OpenKey} open */
function contentView(open) {
	if (route.mode === "edit" && mayWrite(open.key)) return editorView(open.entry);
	return html`<nav aria-label="Key">${tab("Value")}${tab("History", "history")}</nav>
		${route.mode === "history" ? historyView(open) : valueView(open)}`;
}

export function view({ key, mode } = route) {
	if (!key && !(mode === "new" && mayWrite(route.folder, true))) return "";
	return html`<section class="detail">
		<div class="bar">
			<h1>${nameView(key) || "New key"}</h1>
			${when(key && mayWrite(key) && mode !== "edit",
				html`<a class="button" href=${here({ mode: "edit" })}>Edit</a>`)}
			<a class="button quiet" href=${here({ key: "", mode: "", version: 0 })} aria-label="Close key">✕</a>
		</div>
		${open?.entry && facts(open.entry)}
		${key ? open && contentView(open) : editorView(null)}
	</section>`;
}
