// The only module that sends requests. Holds the token and the watch connection.
import { app, redraw, reload } from "./state.js";

/** Above this rate, the watch pauses and then skips ahead, so that the page stays responsive. */
const WATCH_BYTES_PER_SECOND = 1e7;
const FLOOD_BACKLOG_REVISIONS = 20;

/** @type {Session} */
export const session = { user: sessionStorage.user ?? "", token: sessionStorage.token ?? "" };

/** The reads of the current view as curl commands, by URL. @type {Map<string, string>} */
export const commands = new Map();
let view = new AbortController();

/** Aborts all reads, so that a late response cannot reach the next view. Writes continue. */
export function abortReads() {
	view.abort(new DOMException("You left the view.", "AbortError"));
	view = new AbortController();
	commands.clear();
}

/** Sends a request once. Errors have the `status` of the response. @type {Send} */
async function send(url, init) {
	// On plain HTTP, status 401 would otherwise open the browser's own password dialog.
	const credentials = isSecureContext ? "same-origin" : "omit";
	const response = await fetch(url, { ...init, credentials, cache: "no-store" }).catch(error => {
		throw init.signal?.aborted ? error : new Error("The member did not respond.");
	});
	if (response.ok) return response.headers.get("content-type")?.includes("json") ? response.json() : null;
	const text = await response.text();
	const { detail, message = text } = text.startsWith("{") ? JSON.parse(text) : {};
	const reason = (detail ?? message).replace("etcdserver: ", "")
		.replace(/^mvcc: .*compacted.*/, "A compaction has removed this part of the history.");
	throw Object.assign(new Error(reason), { status: response.status });
}

/** Sends a request, and repeats it after a login if necessary. @type {Send} */
export async function request(url, init) {
	for (;;) {
		const { token } = session;
		try {
			return await send(url, { ...init, headers: { ...init.headers, ...token && { Authorization: token } } });
		} catch (error) {
			if (error.status !== 401) throw error;
			if (token === session.token) await session.prompt?.();
		}
	}
}

/** @param {object} body */
const post = body => ({ method: "POST", body: JSON.stringify(body) });

/** @type {Curl} */
export function curl(url, body) {
	const authorization = session.token && '-H "Authorization: $TOKEN" ';
	const data = body ? ` -d '${JSON.stringify(body).replaceAll("'", "'\\''")}'` : "";
	return `curl ${authorization}'${location.origin}${url}'${data}`;
}

/** @type {Read} */
export function read(url, body) {
	if (commands.size < 8 && !commands.has(url)) commands.set(url, curl(url, body));
	return request(url, { ...body && post(body), signal: view.signal });
}

/** @param {string} url */
export const write = (url, body = {}) => request(url, post(body));

/** Returns an error handler that turns one status into null. @type {Tolerate} */
export const tolerate = status => error => {
	if (error.status !== status) throw error;
	return null;
};

/** @type {LogIn} */
export async function logIn(user, password) {
	const { token } = await send("/v3/auth/authenticate", post({ name: user, password }));
	for (const target of [session, sessionStorage]) Object.assign(target, { user, token });
}

/** Reads the current revision. Sends no token, so that an idle login still expires. */
export async function ping() {
	const status = await send("/v3/auth/status", { ...post({}), signal: AbortSignal.timeout(8000) }).catch(() => null);
	app.isOnline = status !== null;
	if (status) app.revision = Number(status.header.revision);
	redraw();
}

/** @type {Connection} */
let connection = null;

/** Makes `watch` the only watch of the tab. Resumes it if its connection was lost. @param {Watch | null} watch */
export function follow(watch) {
	if (connection?.watch === watch) return;
	connection?.socket.close();
	connection = watch && { watch, socket: connect(watch) };
}

/** @param {Watch} watch */
function connect(watch) {
	const url = `${location.origin.replace("http", "ws")}/v3/watch`;
	const socket = new WebSocket(url, session.token ? ["Bearer", session.token] : []);
	if (watch.isFlooded) watch.after = Math.max(watch.after, (watch.until || app.revision) - FLOOD_BACKLOG_REVISIONS);
	const create_request = { ...watch.request, start_revision: watch.after && watch.after + 1, fragment: true };
	let traffic = { since: 0, bytes: 0 };
	socket.onopen = () => socket.send(JSON.stringify({ create_request }));
	socket.onmessage = ({ data, timeStamp }) => {
		if (timeStamp - traffic.since > 1000) traffic = { since: timeStamp, bytes: 0 };
		traffic.bytes += data.length;
		watch.isFlooded = traffic.bytes > WATCH_BYTES_PER_SECOND;
		const { result } = JSON.parse(data);
		if (result) receive(watch, result);
		if (!result || result.canceled || watch.isFlooded) socket.close();
	};
	socket.onclose = () => setTimeout(() => {
		if (connection?.socket !== socket) return;
		connection = null;
		reload();
	}, 1000);
	return socket;
}

/** @type {Receive} */
function receive(watch, { header, events = [], fragment, compact_revision }) {
	app.revision = Math.max(app.revision, Number(header.revision ?? 0));
	if (compact_revision) watch.after = watch.compacted = Number(compact_revision) - 1;
	const last = events.at(-1);
	if (last) {
		// An incomplete revision is requested again, unless it has caused the flood.
		watch.after = Number(last.kv.mod_revision) - (fragment && !watch.isFlooded ? 1 : 0);
		watch.onEvents(events);
	}
	// The first response causes a reload too, which covers changes between the last read and the start of the watch.
	reload();
}
