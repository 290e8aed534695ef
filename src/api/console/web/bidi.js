// Keeps right-to-left text in its place. Browsers would swap such a segment of a path with its neighbour.
// Elements isolate the parts, because control characters would become part of a copied name.
import { html } from "./vendor/lit-html.js";
import { label } from "./format.js";

/** Matches the scripts that run from right to left, and the characters that change the direction. */
const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}\p{Bidi_C}]/u;
const VALUE_SEPARATOR = /("|: |\n)/;

/** @type {Isolate} */
function isolate(text, separator) {
	if (typeof text !== "string" || !RIGHT_TO_LEFT.test(text)) return text;
	return text.split(separator).map(part => RIGHT_TO_LEFT.test(part) ? html`<bdi dir="ltr">${part}</bdi>` : part);
}

/** Shows a text that contains names. The segments of each path run from left to right. @param {unknown} text */
export const withNames = text => isolate(text, /(\/)/);

/** @param {Bytes} key */
export const nameView = key => withNames(label(key));

/** Shows a part of a value. The names and strings of JSON and YAML run from left to right. @param {unknown} text */
export const valueText = text => isolate(text, VALUE_SEPARATOR);

/** Like `valueText`, and marks the parts with odd indexes. @param {string[]} parts */
export function markedText(parts) {
	/** @type {(text: string, index: number) => unknown} */
	const view = (text, i) => i % 2 && text ? html`<mark>${text}</mark>` : text;
	if (!parts.some(part => RIGHT_TO_LEFT.test(part))) return parts.map(view);
	// A mark must stay inside its isolated string, or the words of the string would swap places.
	/** @type {[string, number][][]} */
	const segments = [[]];
	for (const [i, part] of parts.entries()) {
		const [first, ...rest] = part.split(VALUE_SEPARATOR);
		segments[segments.length - 1].push([first, i]);
		for (const text of rest) segments.push([[text, i]]);
	}
	return segments.map(pieces => {
		const content = pieces.map(piece => view(...piece));
		return pieces.some(([text]) => RIGHT_TO_LEFT.test(text)) ? html`<bdi dir="ltr">${content}</bdi>` : content;
	});
}

/** Like `withNames`, for titles and tooltips, which cannot contain elements. @param {string} text */
export const titleText = text =>
	text.replace(/[^/]+/g, part => RIGHT_TO_LEFT.test(part) ? `\u2066${part}\u2069` : part);
