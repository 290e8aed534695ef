/** Returns the points of a graph of 100 × 20 units. The newest value is on the right. @param {number[]} values */
export function points(values) {
	const max = Math.max(...values) || 1;
	return values.map((value, i) => `${100 * i / (values.length - 1 || 1)},${19 - 18 * value / max}`).join(" ");
}
