// The layout of a treemap.

/**
 * Divides an area into boxes that are proportional to the weights, and nearly square.
 * The weights must be positive, and should be descending.
 * @type {Layout}
 */
export function layout(weights, width, height) {
	const scale = width * height / weights.reduce((a, b) => a + b, 0);
	const areas = weights.map(weight => weight * scale);
	/** @type {Box[]} */
	const boxes = [];
	for (let x = 0, y = 0; areas.length;) {
		// Each strip lies along the shorter side of the remaining area.
		const isColumn = width - x >= height - y;
		const side = isColumn ? height - y : width - x;
		const thickness = (count = 0) => areas.slice(0, count).reduce((a, b) => a + b) / side;
		const worstRatio = (count = 0) =>
			Math.max(...areas.slice(0, count).map(area => Math.abs(Math.log(area / thickness(count) ** 2))));
		let count = 1;
		while (count < areas.length && worstRatio(count + 1) <= worstRatio(count)) count++;
		const across = thickness(count);
		let offset = 0;
		for (const area of areas.splice(0, count)) {
			const along = area / across;
			boxes.push(isColumn
				? { x, y: y + offset, width: across, height: along }
				: { x: x + offset, y, width: along, height: across });
			offset += along;
		}
		if (isColumn) x += across;
		else y += across;
	}
	return boxes;
}
