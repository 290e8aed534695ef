// Reads a text as it appears on the screen, from the positions of its characters.

/** Runs in the page. Returns the characters that no box cuts off, with their positions. */
function shownCharacters(root) {
  const characters = [];
  const range = document.createRange();
  for (const nodes = document.createTreeWalker(root, NodeFilter.SHOW_TEXT); nodes.nextNode();) {
    const node = nodes.currentNode;
    const frames = [];
    for (let parent = node.parentElement; parent; parent = parent.parentElement) {
      if (getComputedStyle(parent).overflowX !== "visible") frames.push(parent.getBoundingClientRect());
    }
    for (let at = 0; at < node.length; at++) {
      range.setStart(node, at);
      range.setEnd(node, at + 1);
      const { left, right, top, bottom, width } = range.getBoundingClientRect();
      const isInside = frames.every(frame => left >= frame.left - 1 && right <= frame.right + 1);
      if (width && isInside) characters.push({ text: node.data[at], left, middle: (top + bottom) / 2 });
    }
  }
  return characters;
}

/** Returns the visible characters of an element, line by line from left to right, without whitespace. */
export async function shownText(locator) {
  const characters = await locator.evaluate(shownCharacters);
  characters.sort((a, b) => Math.abs(a.middle - b.middle) > 8 ? a.middle - b.middle : a.left - b.left);
  return characters.map(({ text }) => text).join("").replace(/\s/g, "");
}
