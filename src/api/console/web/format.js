// Conversions between bytes, text and numbers.
// Keys and values are `Bytes`: strings with one character per byte. They hold any data, and sort as in the store.

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const BOM = "\ufeff";

/** @param {Bytes} bytes */
export const toArray = bytes => new Uint8Array(bytes.length).map((_, i) => bytes.charCodeAt(i));

/** Encodes text as UTF-8. @param {string} text */
export const toBytes = text => unescape(encodeURIComponent(text.toWellFormed()));

/** Decodes UTF-8. Returns null for binary data. @param {Bytes} bytes */
export function toText(bytes) {
	try {
		return /[\0-\b\x0e-\x1f]/.test(bytes) ? null : decoder.decode(toArray(bytes));
	} catch {
		return null;
	}
}

/** @param {Bytes} byte */
const hexByte = byte => byte.charCodeAt(0).toString(16).padStart(2, "0");

/** @param {Bytes} bytes */
export const toHex = bytes => bytes.replace(/.{1,16}/gs, line => `${[...line].map(hexByte).join(" ")}\n`);

/** @param {Bytes} bytes */
export const toUrl = bytes => bytes.replace(/[^\w./~-]/g, byte => `%${hexByte(byte)}`);

/** Returns a query without the empty parameters. @param {Query} parameters */
export function toQuery(parameters) {
	const pairs = Object.entries(parameters).filter(([, value]) => value)
		.map(([name, value]) => value === true ? name : `${name}=${toUrl(String(value)).replaceAll("%3a", ":")}`);
	return pairs.length ? `?${pairs.join("&")}` : "";
}

/** Returns a key for display. Binary and invisible characters are escaped. @param {Bytes} key */
export function label(key) {
	const text = toText(key);
	return text === null || /\p{C}/u.test(text) ? key.replace(/[^ -~]/g, byte => `\\x${hexByte(byte)}`) : text;
}

/** Returns the kind of an object of Kubernetes, or "" for another value. @param {Bytes} value */
export function kindOf(value) {
	const [, provider] = value.match(/^k8s:enc:(\w+):/) ?? [];
	if (provider) return `encrypted (${provider})`;
	if (value.startsWith("\0k8s")) return "compressed object";
	if (/^(k8s\0|\xd9\xd9\xf7)/.test(value)) return value.match(/^k8s\0\n.\n.[\w./-]+\x12.(\w+)/s)?.[1] ?? "object";
	const { apiVersion, kind } = value[0] === "{" && value.includes('"apiVersion"') && isJson(value) && JSON.parse(value);
	return typeof apiVersion === "string" && typeof kind === "string" ? label(kind.slice(0, 100)) : "";
}

/** Returns the start of a value as one line, or only the kind of an object of Kubernetes. @param {Bytes} value */
export function excerpt(value) {
	const kind = kindOf(value);
	if (kind) return `${kind}, ${size(value.length)}`;
	const [start] = value.match(/^.{0,100}[\x80-\xbf]{0,3}/s) ?? [""];
	const text = toText(start)?.replace(/\s+/g, " ").trim();
	return text?.concat(start === value ? "" : "…") ?? `binary, ${size(value.length)}`;
}

/**
 * Converts a value for a text area, which turns all line endings into LF.
 * Uses hexadecimal if the value cannot be recovered from the text.
 * @type {ToEditable}
 */
export function toEditable(value) {
	const text = toText(value) ?? "";
	const bom = text.startsWith(BOM) ? BOM : "";
	const newline = text.includes("\r\n") ? "\r\n" : "\n";
	const editable = { text: text.slice(bom.length).replace(/\r\n?/g, "\n"), bom, newline };
	return fromEditable(editable) === value ? editable : { text: toHex(value), isHex: true };
}

/** @param {Editable} editable */
export function fromEditable({ text, isHex, bom = "", newline = "\n" }) {
	if (!isHex) return toBytes(bom + text.replaceAll("\n", newline));
	const digits = text.replace(/\s/g, "");
	if (digits.length % 2 || /[^\da-f]/i.test(digits)) throw new Error("Enter two hexadecimal digits for each byte.");
	return digits.replace(/../g, pair => String.fromCharCode(parseInt(pair, 16)));
}

/** @param {string} text */
export function isJson(text) {
	try {
		JSON.parse(text);
		return true;
	} catch {
		return false;
	}
}

/** Indents JSON without parsing it, which would round 64-bit numbers. @param {string} json */
export function indent(json) {
	let depth = 0;
	const newline = (step = 0) => "\n" + "  ".repeat(Math.min(depth += step, 40));
	return json.replace(/"(?:\\.|[^"\\])*"|\{\s*\}|\[\s*\]|[{}[\],:\s]/g, token => {
		if (token[0] === '"') return token;
		if ("{[".includes(token)) return token + newline(1);
		if ("}]".includes(token)) return newline(-1) + token;
		if (token === ",") return token + newline();
		return token === ":" ? ": " : token.replace(/\s/g, "");
	});
}

/** @param {number} value */
export const number = value => value.toFixed().replace(/\B(?=(\d{3})+$)/g, ",");

/** @param {number} count */
export const plural = (count, noun = "key") => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

/** Formats a value in the largest unit that fits. @type {Scaled} */
function scaled(value, units) {
	const [[unit, factor]] = Object.entries(units).filter(([, factor], i) => !i || factor <= value).slice(-1);
	return `${Number((value / factor).toFixed(value < factor ? 2 : 1))} ${unit}`;
}

export const size = (bytes = 0) => scaled(bytes, { B: 1, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30 });
export const duration = (seconds = 0) => scaled(seconds, { ms: 0.001, s: 1, min: 60, h: 3600, d: 86400 });
export const leaseHex = (id = "0") => BigInt(id).toString(16);
export const leaseText = (id = "") => id ? `lease ${id}` : "no lease";
