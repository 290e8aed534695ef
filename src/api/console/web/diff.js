// Differences between values.
import { excerpt, kindOf, size, toHex, toText } from "./format.js";

const LOOKAHEAD_LINES = 50;
/** Numbers of equal characters that stay on each side of a difference. */
const [SUMMARY_CONTEXT, DIFF_CONTEXT] = [16, 120];
const SUMMARY_CHARACTERS_MAX = 72;
const SUMMARY_BYTES = 6;
/** Longer lines get no marks, which would slow down each redraw. */
const MARKED_CHARACTERS_MAX = 100_000;
/** Matches a short word, or else one character. */
const WORDS = /(?<![\p{L}\p{N}\p{M}])[\p{L}\p{N}\p{M}]{1,32}(?![\p{L}\p{N}\p{M}])|./gsu;

/** Returns the lines to skip on each side until both match again. @type {NextMatch} */
function nextMatch(a, b, i, j) {
	for (let distance = 1; distance < LOOKAHEAD_LINES; distance++) {
		for (let skip = 0; skip <= distance; skip++) {
			if (a[i + skip] === b[j + distance - skip]) return [skip, distance - skip];
		}
	}
	return [1, 1];
}

/** Compares two values in linear time. Each line of the result starts with "+", "-" or a space. */
export function diff(before = "", after = "") {
	const texts = [before, after].map(toText);
	const [a, b] = (texts.includes(null) ? [before, after].map(toHex) : texts).map(text => text ? text.split("\n") : []);
	const lines = [];
	for (let i = 0, j = 0; i < a.length || j < b.length;) {
		const isEqual = a[i] === b[j];
		const [removed, added] = isEqual ? [1, 1] : nextMatch(a, b, i, j);
		lines.push(...a.slice(i, i + removed).map(line => `${isEqual ? " " : "-"} ${line}`));
		if (!isEqual) lines.push(...b.slice(j, j + added).map(line => `+ ${line}`));
		i += removed;
		j += added;
	}
	return lines;
}

/** Returns the numbers of equal items at the start and at the end. They do not overlap. @type {CommonEnds} */
function commonEnds(a, b) {
	const length = Math.min(a.length, b.length);
	let [start, end] = [0, 0];
	while (start < length && a[start] === b[start]) start++;
	while (start + end < length && a[a.length - 1 - end] === b[b.length - 1 - end]) end++;
	return [start, end];
}

/** Replaces the text outside of a range with ellipses, without splitting a character. @type {Clip} */
function clip(text, from, to) {
	const part = text.slice(from, to).replace(/^\p{Cs}|\p{Cs}$/gu, "");
	return `${from ? "…" : ""}${part}${to < text.length ? "…" : ""}`;
}

/** Omits the long start and the long end that two lines share. @type {Focus} */
function focus(lines, context, lengthMax = Infinity) {
	const [start, end] = commonEnds(lines[0], lines[1]).map(count => count > 1.5 * context ? count - context : 0);
	return lines.map(line => clip(line, start, Math.min(line.length - end, start + lengthMax)));
}

/** Replaces unchanged lines and parts of lines that are far from any change with an ellipsis. @param {string[]} all */
export function collapse(all) {
	const lines = [...all];
	for (let i = 1; i < all.length; i++) {
		const isOnePair = all[i - 1][0] === "-" && all[i][0] === "+" && all[i - 2]?.[0] !== "-" && all[i + 1]?.[0] !== "+";
		if (!isOnePair) continue;
		const [removed, added] = focus([all[i - 1].slice(2), all[i].slice(2)], DIFF_CONTEXT);
		lines.splice(i - 1, 2, `- ${removed}`, `+ ${added}`);
	}
	const isNear = lines.map((_, i) => lines.slice(Math.max(0, i - 5), i + 6).some(line => line[0] !== " "));
	return lines.flatMap((line, i) => isNear[i] ? line : isNear[i - 1] === false ? [] : "  …")
		.map(line => line.replace(/^( .{120}).+/u, "$1…"));
}

/** Splits two texts into their common start, their difference and their common end. @param {string[]} texts */
function splitAtDifference(texts) {
	const sides = texts.map(text => text.match(WORDS) ?? []);
	const [start, end] = commonEnds(sides[0], sides[1]);
	return sides.map(words => {
		const last = words.length - end;
		return [words.slice(0, start), words.slice(start, last), words.slice(last)].map(part => part.join(""));
	});
}

/** Compares two lines from comma to comma, so that each changed field gets its own mark. @param {string[]} lines */
function markPair(lines) {
	const [a, b] = lines.map(line => line.slice(2).split(/(?<=,)/));
	const sides = lines.map(line => [line.slice(0, 2)]);
	/** @param {string[]} texts */
	const add = (...texts) => splitAtDifference(texts).forEach(([start, changed, end], side) => {
		const parts = sides[side];
		parts[parts.length - 1] += changed ? start : start + end;
		if (changed) parts.push(changed, end);
	});
	for (let i = 0, j = 0; i < a.length || j < b.length;) {
		const [removed, added] = a[i] === b[j] ? [1, 1] : nextMatch(a, b, i, j);
		if (removed === added) for (let k = 0; k < added; k++) add(a[i + k] ?? "", b[j + k] ?? "");
		else add(a.slice(i, i + removed).join(""), b.slice(j, j + added).join(""));
		i += removed;
		j += added;
	}
	return sides;
}

/** Shortens the unchanged text between two marks. @param {string[]} parts */
const shortenGaps = parts => parts.map((part, i) =>
	i % 2 || !i || i === parts.length - 1 || part.length < 3 * DIFF_CONTEXT
		? part
		: clip(part, 0, DIFF_CONTEXT) + clip(part, part.length - DIFF_CONTEXT, part.length).slice(1));

/**
 * Splits each line of a difference into parts. The parts with odd indexes have changed. Removed lines are compared
 * only with an equal number of added lines.
 * @param {string[]} lines
 */
export function mark(lines) {
	const marked = lines.map(line => [line]);
	for (const { index, 1: removed, 2: added } of lines.map(line => line[0]).join("").matchAll(/(-+)(\+*)/g)) {
		for (let i = index; removed.length === added.length && i < index + removed.length; i++) {
			const pair = [lines[i], lines[i + added.length]];
			if (pair.some(line => line.length > MARKED_CHARACTERS_MAX)) continue;
			const sides = markPair(pair);
			const hasCommonText = sides[0].some((part, k) => k % 2 === 0 && part.slice(k ? 0 : 2).trim());
			if (hasCommonText) [marked[i], marked[i + added.length]] = sides.map(shortenGaps);
		}
	}
	return marked;
}

/** @param {Bytes} value */
const overview = value => excerpt(value) || (value ? "(only whitespace)" : "(empty)");

/** Returns the lines that are not blank, with the whitespace that a row would show. @param {string} text */
const visibleLines = text => text.trim().replace(/[^\S\n]+/g, " ").split(/ ?\n\s*/);

/** Compares the first bytes that differ. @param {Bytes[]} values */
function binarySummary(values) {
	const [start] = commonEnds(values[0], values[1]);
	return values.map(value => {
		const hex = toHex(value.slice(start, start + SUMMARY_BYTES)).trim();
		return `binary, ${size(value.length)}: ${start ? "…" : ""}${hex}${start + SUMMARY_BYTES < value.length ? "…" : ""}`;
	});
}

/**
 * Describes a change by its first difference. A value is undefined if the key is missing, or if it is compacted.
 * Returns the old and the new side, or one text if there is nothing to compare.
 * @type {Summary}
 */
export function summary(before, after) {
	if (after === undefined) return [before === undefined ? "" : `was: ${overview(before)}`];
	if (before === undefined || before === after) return [overview(after)];
	const values = [before, after];
	const [oldKind, kind] = values.map(kindOf);
	if (kind && kind === oldKind) return [excerpt(before), size(after.length)];
	if (kind || oldKind) return values.map(overview);
	const [oldText, text] = values.map(toText);
	if (oldText === null && text === null) return binarySummary(values);
	if (!oldText?.trim() || !text?.trim()) return values.map(overview);
	const sides = [oldText, text].map(visibleLines);
	const [start, end] = commonEnds(sides[0], sides[1]);
	const lines = sides.map(side => start + end < side.length ? side[start] : "");
	if (!lines.some(Boolean)) return [`only whitespace changed: ${overview(after)}`];
	return focus(lines, SUMMARY_CONTEXT, SUMMARY_CHARACTERS_MAX).map(line => line || "(no line)");
}
