// Differences between values.
import { excerpt, kindOf, size, toHex, toText } from "./format.js";

const LOOKAHEAD_LINES = 50;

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

/** Replaces lines that are far from any change, and long ends, with an ellipsis. @param {string[]} lines */
export function collapse(lines) {
	const isNear = lines.map((_, i) => lines.slice(Math.max(0, i - 5), i + 6).some(line => line[0] !== " "));
	return lines.flatMap((line, i) => isNear[i] ? line : isNear[i - 1] === false ? [] : "  …")
		.map(line => line.replace(/^( .{120}).+/u, "$1…"));
}

/** Describes a change by the first line that differs. */
export function summary(before = "", after = "") {
	if (!before || !after || before === after) return excerpt(after || before);
	const values = [before, after];
	const kind = kindOf(after) || kindOf(before) || values.map(toText).includes(null) && "binary";
	if (kind) return `${kind}, ${size(before.length)} → ${size(after.length)}`;
	const [a, b] = values.map(value => value.split("\n"));
	const i = [...a, null].findIndex((line, i) => line !== b[i]);
	const lines = [a[i] ?? "", b[i] ?? ""];
	let same = 0;
	while (lines[0][same] && lines[0][same] === lines[1][same]) same++;
	// Omits a long common start, without splitting a character.
	return lines.map(line => excerpt(same > 40 ? line.slice(same - 20).replace(/^[\x80-\xbf]*/, "...") : line))
		.join(" → ");
}
