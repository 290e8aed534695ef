// Keys as folders and ranges.

/** Returns the folder that contains a key. @param {Bytes} key */
export const folderOf = key => key.slice(0, key.lastIndexOf("/") + 1);

/** Returns the deepest folder that contains a key and `folder`. @type {(key: Bytes, folder?: Bytes) => Bytes} */
export function commonFolder(key, folder = folderOf(key)) {
	while (!key.startsWith(folder)) folder = folderOf(folder.slice(0, -1));
	return folder;
}

/** Returns the subfolder that contains a key, or else the key. @type {ChildOf} */
export function childOf(folder, key) {
	const end = key.indexOf("/", folder.length) + 1;
	return { key: end ? key.slice(0, end) : key, isFolder: end > 0, parent: folder };
}

/** Returns the end of the range with a prefix. A zero byte means no end. @param {Bytes} prefix */
export function prefixEnd(prefix) {
	return prefix.replace(/(?<!\xff)\xff+$/, "")
		.replace(/.$/s, byte => String.fromCharCode(byte.charCodeAt(0) + 1)) || "\0";
}

/** Returns a range for requests to /v3, by default that of a prefix. @param {Bytes} start */
export const range = (start, end = prefixEnd(start)) => ({ key: btoa(start || "\0"), range_end: btoa(end) });

/** Returns true if a name survives in a URL path. Proxies merge slashes. @type {FitsPath} */
export const fitsPath = (name, isFolder) => isFolder === (folderOf(name) === name)
	&& !/(^|\/)(\/|\.\.?(\/|$))/.test(name);

/** @type {Covers} */
export const covers = ({ start, end }, key) => end ? start <= key && (end === "\0" || key < end) : start === key;
