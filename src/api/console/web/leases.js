// The Leases screen. Lease IDs have 64 bits, so they are never converted to numbers.
import { read, session, tolerate, write } from "./api.js";
import { nameView, valueText } from "./bidi.js";
import { stalePreview } from "./commit.js";
import { duration, excerpt, leaseHex, leaseText, number, plural } from "./format.js";
import { canWrite, reload } from "./state.js";
import { loadGrants, mayWrite, readPage, readTimeToLive, readUser } from "./store.js";
import { folderOf, range } from "./tree.js";
import { button, code, curlButton, dialog, html, keyLink, limited, listView, notify, when } from "./ui.js";

export const isPolled = true;
/** @type {LeasesData} */
let data;
let limit = 100;

/** After a wait, /lock changes the lease of its key. @type {IsLockKey} */
const isLockKey = (key, lease, version = "2") =>
	key.endsWith(`/${leaseHex(lease)}`) || version === "2" && /\/[\da-f]{12,16}$/.test(key);

/** @type {ReadLease} */
const readLease = ({ ID }) => readTimeToLive(ID, true);

/** Returns the queue of a lock. The first key is the holder's. @param {Bytes} folder */
async function readQueue(folder) {
	const request = { ...range(folder), limit: 100, sort_target: "CREATE", sort_order: "ASCEND" };
	/** @type {RangeResponse | null} */
	const found = await read("/v3/kv/range", request).catch(tolerate(403));
	const queue = found?.kvs
		?.filter(kv => folderOf(atob(kv.key)) === folder && isLockKey(atob(kv.key), kv.lease, kv.version)) ?? [];
	// Next to other keys, a key with the name 0 is more likely an item of a list.
	return queue.length === found?.kvs?.length ? queue : queue.filter(kv => kv.lease);
}

/** Finds the leases of a user who may not list all, through the keys that the user may read. */
async function readOwnKeys() {
	const grants = (await readUser(session.user)).grants.filter(({ type }) => type !== "WRITE");
	/** @type {RangeResponse[]} */
	const pages = await Promise.all(grants.slice(0, limit).map(({ start, end }) =>
		read("/v3/kv/range", { ...range(start, end), keys_only: true, limit: 100 * limit })));
	const kvs = pages.flatMap(page => page.kvs ?? []);
	const leases = [...new Set(kvs.flatMap(kv => kv.lease ?? []))].map(ID => ({ ID }));
	const next = grants.length > limit || pages.some(page => page.more);
	return { leases, keys: kvs.map(kv => ({ key: atob(kv.key) })), next };
}

export async function load() {
	// Locks of /lock may have no lease. Their keys end with /0.
	const page = await readPage("", { contains: "/0", values: "false" }).catch(tolerate(403));
	const own = page ? null : await readOwnKeys();
	await loadGrants("");
	const unleased = own ?? page;
	/** @type {LeaseList} */
	const { leases: ids = [] } = await read("/v3/lease/leases", {}).catch(tolerate(403)) ?? own;
	ids.sort((a, b) => a.ID < b.ID ? -1 : 1);
	const found = await Promise.all(ids.slice(0, limit).map(id => readLease(id).catch(tolerate(403))));
	const leases = found.flatMap(lease => lease && lease.ttl >= 0 ? lease : []);
	const folders = [...new Set([...leases, { ID: "0", keys: unleased?.keys.map(({ key }) => key) ?? [] }]
		.flatMap(({ ID, keys }) => keys.filter(key => isLockKey(key, ID)).map(folderOf)))];
	const locks = await Promise.all(folders.slice(0, limit).sort().map(readQueue));
	const more = Math.max(ids.length, folders.length) > limit;
	data = { leases, locks: locks.filter(queue => queue.length), more, isPartial: !!unleased?.next };
}

/** @param {Lease} lease */
async function revoke(lease) {
	const { ID, keys } = await readLease(lease);
	dialog({
		title: `Revoke lease ${ID}`,
		body: html`<p>This deletes ${plural(keys.length)}, and cannot be undone.</p>
			${when(keys.length, code(limited(keys, key => [nameView(key), "\n"])))}`,
		confirm: "Revoke",
		kind: "danger",
		async submit() {
			if (JSON.stringify((await readLease(lease)).keys) !== JSON.stringify(keys)) throw stalePreview();
			await write("/v3/lease/revoke", { ID });
			notify("Revoked the lease.");
		},
	});
}

/** @param {KeyValue} kv */
const clientName = ({ value = "", lease }) => valueText(excerpt(atob(value))) || leaseText(lease);

/** @param {KeyValue[]} queue */
const lockView = ([holder, ...waiting]) => html`<li>
	<div><b>${nameView(folderOf(atob(holder.key)).slice(0, -1))}</b><p>${keyLink(atob(holder.key))}</p></div>
	<div>held by <b>${clientName(holder)}</b><p>since revision ${number(Number(holder.create_revision))}</p></div>
	<div>${waiting.length} waiting<p>${listView(waiting.map(clientName))}</p></div>
</li>`;

/** The keys of locks and etcdctl have the ID in hexadecimal. @param {Lease} lease */
const leaseView = lease => html`<li>
	<div><b>${lease.ID}</b><p>hex ${leaseHex(lease.ID)} · ${plural(lease.keys.length)}</p></div>
	<div>${lease.keys.slice(0, 5).map(key => html`<div>${keyLink(key)}</div>`)}${when(lease.keys[5], "…")}</div>
	<label>${duration(lease.ttl)} of ${duration(lease.granted)}
		<meter max=${lease.granted} value=${lease.ttl}></meter></label>
	${when(canWrite() && lease.keys.every(key => mayWrite(key)), button("Revoke", () => revoke(lease), "quiet bad"))}
</li>`;

function showMore() {
	limit += 100;
	reload();
}

export const view = () => data && html`<div class="page">
	<div class="bar"><h1>Locks and elections</h1>${curlButton()}</div>
	<ul class="card table" data-empty="No locks found.">${data.locks.map(lockView)}</ul>
	${when(data.isPartial, html`<p>Some locks may be missing: not all keys were searched.</p>`)}
	${when(data.more, html`<p>Both lists cover only ${limit} leases. ${button("Show more", showMore)}</p>`)}
	<h2>Leases</h2>
	<ul class="card table" data-empty="No leases.">${data.leases.map(leaseView)}</ul>
</div>`;
