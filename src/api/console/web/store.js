// Reads of keys, folders and permissions. Revision 0 is the current revision.
import { read, readLines, session, tolerate, writable } from "./api.js";
import { kindOf, toBytes, toQuery, toUrl } from "./format.js";
import { canWrite } from "./state.js";
import { childOf, covers, fitsPath, prefixEnd, range } from "./tree.js";

export const PAGE_NAMES = 1000;
/** One transaction can change any number of keys, so a read of times ends after this many events. */
const STAMP_EVENTS_MAX = 1000;

/** @type {KeyUrl} */
export const keyUrl = (key, query, isFolder = false) => fitsPath(key, isFolder)
	? `/kv/${toUrl(key)}${toQuery(query)}`
	: `/kv${toQuery({ [isFolder ? "prefix" : "key"]: key, ...query })}`;

/** @type {ToEntry} */
export const toEntry = ({ key = "", key64 = "", value = "", value64 = "", ...rest }) =>
	({ ...rest, key: atob(key64) || toBytes(key), value: atob(value64) || toBytes(value) });

/** Returns null if the key does not exist. @param {Bytes} key */
export const readKey = (key, revision = 0) => read(keyUrl(key, { meta: true, revision })).then(toEntry, tolerate(404));

/** Reads a key, and its decoded form if it is an object of Kubernetes. `value` stays as stored. @type {ReadDecoded} */
export async function readDecoded(key, revision = 0, secrets = false) {
	const entry = await readKey(key, revision);
	if (!entry || !kindOf(entry.value)) return entry;
	const decoded = await read(keyUrl(key, { decode: true, secrets, revision })).catch(error => {
		if (error.status !== 422) return tolerate(404)(error);
		entry.decode_error = error.message;
	});
	return { ...entry, ...decoded?.kind ? { object: decoded } : { encrypted: decoded?.encrypted } };
}

/** The user's permissions to write, as far as `loadGrants` needs them. @type {Grant[]} */
let grants = [];

/** Lets `mayWrite` decide about missing and unread keys. The folder must have been read. @param {Bytes} folder */
export async function loadGrants(folder) {
	if (!canWrite()) return;
	grants = writable.get(keyUrl(folder, {}, true))
		? [{ type: "WRITE", start: folder, end: prefixEnd(folder) }]
		: (await readUser(session.user)).grants.filter(({ type }) => type !== "READ");
}

/** Returns true if the user may write a key or a whole folder. A folder must have been read. @param {Bytes} key */
export const mayWrite = (key, isFolder = false) =>
	canWrite() && (writable.get(keyUrl(key, {}, isFolder)) ?? (!isFolder && grants.some(grant => covers(grant, key))));

export const mayWriteSomewhere = () => canWrite() && grants.length > 0;

/** Returns the current size of a folder and of its largest children. @type {ReadUsage} */
export async function readUsage(folder, limit) {
	/** @type {Usage} */
	const usage = await read(keyUrl(folder, { usage: true, limit }, true));
	for (const child of usage.children) child.name = atob(child.name64 ?? "") || toBytes(child.name);
	return usage;
}

/** Returns the latest put or deletion of a key without its value, if the history has one. @type {ReadLatest} */
export const readLatest = key =>
	read(keyUrl(key, { history: true, limit: 1, values: "false" })).then(page => page.history[0], tolerate(404));

/** Returns the times and authors of a folder's changes by revision. May end before `last`. @type {ReadStamps} */
export async function readStamps(folder, first, last) {
	const url = keyUrl(folder, { watch: true, stale: true, since: String(first - 1), values: "false" }, true);
	const events = await readLines(url, ({ revision }, count) => revision >= last || count === STAMP_EVENTS_MAX);
	return new Map(events.filter(event => ["put", "delete"].includes(event.type))
		.map(({ revision, time, user }) => [revision, { time, user }]));
}

/** @type {ReadPage} */
export async function readPage(folder, query) {
	/** @type {Page} */
	const page = await read(keyUrl(folder, query, true));
	return { ...page, keys: page.keys.map(toEntry) };
}

/** Returns the remaining and the granted seconds of a lease. `ttl` is negative if it has ended. @param {string} ID */
export async function readTimeToLive(ID, withKeys = false) {
	/** @type {TimeToLive} */
	const { TTL = 0, grantedTTL, keys = [] } = await read("/v3/lease/timetolive", { ID, keys: withKeys });
	return { ID, ttl: Number(TTL), granted: Number(grantedTTL), keys: keys.map(atob).sort() };
}

/** @type {ReadRanges} */
export async function readRanges(ranges) {
	/** @type {TxnResponse} */
	const { responses = [] } = await read("/v3/kv/txn", { success: ranges.map(request_range => ({ request_range })) });
	return responses.map(response => response.response_range);
}

/** Lists one level of a folder, starting at the name `from`. @type {ReadLevel} */
export async function readLevel(folder, revision = 0, from = "") {
	if (from) return scanLevel(folder, { revision, from });
	const { keys, folders = [], folders64 = [], next } =
		await readPage(folder, { delimiter: "/", values: "false", revision });
	const rows = [
		...[...folders.map(toBytes), ...folders64.map(atob)].map(name => childOf(folder, name)),
		...keys.map(({ key, revision }) => ({ key, revision, parent: folder })),
	];
	// Folders come first only in a complete list, because later pages may contain more of them.
	return { rows: next ? rows.sort((a, b) => a.key < b.key ? -1 : 1) : rows, more: Boolean(next) };
}

/**
 * Lists one level with ranges. Unlike pages of /kv, ranges can start at any name and run backward.
 * @type {ScanLevel}
 */
export async function scanLevel(folder, { revision = 0, from = folder, to = prefixEnd(folder), backward = false }) {
	const wanted = backward ? PAGE_NAMES / 2 : PAGE_NAMES;
	/** @type {Row[]} */
	const rows = [];
	let more = true;
	for (let requests = 0, limit = wanted; more && rows.length < wanted && requests < wanted / 8; requests++) {
		const sort_order = backward ? "DESCEND" : "NONE";
		const page = await read("/v3/kv/range", { ...range(from, to), keys_only: true, limit, revision, sort_order });
		const known = rows.length;
		for (const kv of page.kvs ?? []) {
			const row = childOf(folder, atob(kv.key));
			if (row.key !== rows.at(-1)?.key) rows.push({ ...row, revision: Number(kv.mod_revision) });
			if (backward) to = row.key;
			else from = row.isFolder ? prefixEnd(row.key) : `${row.key}\0`;
		}
		more = Boolean(page.more);
		// Keys inside subfolders are discarded, so the next limit depends on the number of names found.
		limit = Math.min(wanted - rows.length, 32 * (rows.length - known));
	}
	return { rows, more };
}

/** @type {ReadGrants} */
export async function readGrants(role) {
	if (role === "root") return [{ type: "READWRITE", start: "", end: "\0" }];
	/** @type {Role} */
	const { perm = [] } = await read("/v3/auth/role/get", { role });
	return perm.map(({ permType = "READ", key = "", range_end = "" }) =>
		({ type: permType, start: key === "AA==" && range_end ? "" : atob(key), end: atob(range_end) }));
}

/** @type {ReadUser} */
export async function readUser(name) {
	// A token or a certificate does not tell its name, for which an empty one stands.
	const { roles = [] } = await read("/v3/auth/user/get", { name }).catch(tolerate(403))
		?? await read("/v3/auth/user/get", {});
	return { name, roles, grants: (await Promise.all(roles.map(readGrants))).flat() };
}
