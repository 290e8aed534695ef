// Keeps right-to-left text in its place. Browsers would swap such a segment of a path with its neighbour.
// Elements isolate the parts, because control characters would become part of a copied name.
import { html } from "./vendor/lit-html.js";
import { label } from "./format.js";

/** Matches the scripts that run from right to left, and the characters that change the direction. */
const RIGHT_TO_LEFT = /[\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\u{10800}-\u{10fff}\u{1e800}-\u{1efff}\p{Bidi_C}]/u;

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
export const valueText = text => isolate(text, /("|: |\n)/);

/** Like `withNames`, for titles and tooltips, which cannot contain elements. @param {string} text */
export const titleText = text =>
	text.replace(/[^/]+/g, part => RIGHT_TO_LEFT.test(part) ? `\u2066${part}\u2069` : part);
