// Objects of Kubernetes for display. The member decodes them. Writes never use these texts.
import { summary } from "./diff.js";
import { label, toBytes } from "./format.js";

/** Quotes each text that YAML could read as something else. @param {unknown} value */
function scalar(value) {
	if (typeof value !== "string") return typeof value === "object" ? JSON.stringify(value) : String(value);
	const isSpecial = /: |[: ]$|^(y|n|yes|no|on|off|true|false|null)$/i.test(value);
	return /^[a-z/(][\w ./:@=,()+-]*$/i.test(value) && !isSpecial ? value : JSON.stringify(value);
}

/** @param {any} value */
const isNested = value => typeof value === "object" && Object.keys(value ?? {}).length > 0;

/** @type {YamlLines} */
function lines(value) {
	// A block keeps the differences of an embedded file short.
	if (typeof value === "string" && /^\S.*\n/.test(value) && !/\n\n$|[^\n\P{C}]|[\u2028\u2029]/u.test(value)) {
		return [value.endsWith("\n") ? "|" : "|-", ...value.replace(/\n$/, "").split("\n")];
	}
	if (!isNested(value)) return [scalar(value)];
	if (Array.isArray(value)) return value.flatMap(item => lines(item).map((line, i) => `${i ? " " : "-"} ${line}`));
	return Object.keys(value).filter(name => value[name] !== undefined).sort().flatMap(name => {
		const inner = lines(value[name]);
		const first = `${scalar(name)}:${isNested(value[name]) ? "" : ` ${inner.shift()}`}`;
		return [first, ...Array.isArray(value[name]) ? inner : inner.map(line => `  ${line}`)];
	});
}

/** Returns YAML as bytes. @param {object} object */
export const toYaml = object => toBytes(lines(object).join("\n"));

/** Returns the bytes to display. Like kubectl, it omits the managed fields. @param {Entry | null} [entry] */
export function shownValue(entry) {
	const { object, encrypted, decode_error, value = "", revision } = entry ?? {};
	if (encrypted) return toBytes(`(revision ${revision}, encrypted with ${encrypted})`);
	if (!object) return decode_error ? toBytes(`(revision ${revision} cannot be decoded: ${decode_error})`) : value;
	const metadata = object.metadata?.managedFields ? { ...object.metadata, managedFields: undefined } : object.metadata;
	return toYaml({ ...object, metadata });
}

/** Summaries by the newer entry, because a history is drawn more often than it is read. */
const summaries = new WeakMap();

/** Describes a change. Prefers the fields outside of `metadata`, which changes with every write. @type {ChangeText} */
export function changeText(before, after) {
	if (!after.object) return summary(before && !before.deleted ? shownValue(before) : undefined, shownValue(after));
	if (!before?.object) return [label(toBytes(String(after.object.kind)))];
	if (!summaries.has(after)) {
		const [a, b] = [before, after].map(({ object }) => toYaml({ ...object, metadata: undefined }));
		const sides = a === b ? summary(shownValue(before), shownValue(after)) : summary(a, b);
		// The name of a field appears only once.
		const [name] = sides[0].match(/^\S+: /) ?? [];
		if (name && sides[1]?.startsWith(name)) sides[1] = sides[1].slice(name.length);
		summaries.set(after, sides);
	}
	return summaries.get(after);
}

/** Returns the program that wrote an entry, or "". See `last_manager` in the member. @type {ManagerOf} */
export function managerOf(entry, before) {
	const [a, b] = [before?.object, entry?.object];
	const fields = b?.metadata?.managedFields;
	if (!Array.isArray(fields) || !a && fields.some(field => field?.subresource === "scale")) return "";
	const part = !!a
		&& (a.spec?.replicas !== b.spec?.replicas ? "scale" : scalar(a.status) !== scalar(b.status) && "status");
	const old = new Set([a?.metadata?.managedFields].flat().map(scalar));
	const ranks = fields
		.map(field => [field?.subresource === part, scalar(field?.time ?? ""), !old.has(scalar(field))].join());
	const manager = fields[ranks.lastIndexOf([...ranks].sort().pop() ?? "")]?.manager;
	return typeof manager === "string" ? label(toBytes(manager)) : "";
}
