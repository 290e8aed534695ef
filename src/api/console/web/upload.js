// Parses the file of an upload: a download, an object of names and values, or the output of `revgate export`.
import { label, toBytes } from "./format.js";

/** PowerShell saves the output of a command as UTF-16. @param {Uint8Array} bytes */
function decode(bytes) {
	try {
		return new TextDecoder({ 255: "utf-16le", 254: "utf-16be" }[bytes[0]], { fatal: true }).decode(bytes);
	} catch {
		throw new Error("Save the file as UTF-8.");
	}
}

/** Returns the JSON values of a text. Each may span several lines, as after `jq`. @param {string} text */
function parseValues(text) {
	const values = [];
	let [start, depth, cause] = [0, 0, "it is empty or incomplete"];
	for (const { 0: token, index } of text.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"?|[{}[\]]/g)) {
		if ("{[".includes(token)) depth++;
		if (!"}]".includes(token) || --depth) continue;
		try {
			values.push(JSON.parse(text.slice(start, index + 1).trim()));
		} catch (error) {
			cause = String(error);
			break;
		}
		start = index + 1;
	}
	const rest = text.slice(start).trimStart();
	// `copy` on Windows appends Ctrl+Z.
	if (values.length && ["", "\x1a"].includes(rest)) return values;
	throw new Error(`The text from line ${text.slice(0, -rest.length).split("\n").length} on is not JSON: ${cause}.`);
}

/** @param {Record<string, unknown> | null} item @param {string} name */
function bytesOf(item, name) {
	const [text, base64] = [item?.[name], item?.[`${name}64`]];
	if (typeof base64 === "string") return atob(base64);
	if (typeof text === "string") return toBytes(text);
	throw new Error("Each name and each value must be a string.");
}

/** @type {ParseUpload} */
export function parseUpload(folder, bytes) {
	const values = parseValues(decode(bytes));
	let items = values.flat();
	// An export has full names. It differs from a download by its lines, or by its revisions.
	const isExport = values.length > 1 || items.some(item => typeof item?.revision === "number");
	if (!isExport && !Array.isArray(values[0])) items = Object.entries(values[0]).map(([key, value]) => ({ key, value }));
	let count = 0;
	return items.flatMap(item => {
		if (item?.error || (item?.count ?? count) !== count) throw new Error("The export is incomplete. Export again.");
		count = item?.count === undefined ? count + 1 : 0;
		if (!count) return [];
		const key = (isExport ? "" : folder) + bytesOf(item, "key");
		if (!key.startsWith(folder)) throw new Error(`${label(key)} is not in ${label(folder)}. Open the exported folder.`);
		return { key, value: bytesOf(item, "value"), revision: 0, lease: item.lease };
	});
}
