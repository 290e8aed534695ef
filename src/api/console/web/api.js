// The only module that sends requests. Holds the token and the watch connection.
import { reword } from "./errors.js";
import { toText } from "./format.js";
import { app, base, redraw, reload } from "./state.js";

/** Above this rate, the watch pauses and then skips ahead, so that the page stays responsive. */
const WATCH_BYTES_PER_SECOND = 1e7;
const FLOOD_BACKLOG_REVISIONS = 20;
/** A connection that takes longer counts as failed. */
const CONNECT_MS_MAX = 8000;
const SECOND_PROBE_MS_MAX = 2000;
const WRITE_MS_MAX = 30_000;
/** Time for the first attempt of a write. It doubles after each timeout, because the upload may be slow. */
const ATTEMPT_MS = 5000;
const RETRY_MS = 500;
/** The store records a result for 10 minutes. A later attempt could arrive after that time. */
const KEY_MS_MAX = 540_000;

/** @type {Session} */
export const session = { user: sessionStorage.user ?? "", token: sessionStorage.token ?? "" };

/** The reads of the current view as curl commands, by URL. @type {Map<string, string>} */
export const commands = new Map();
/** True for the URLs that the user may write, according to their latest `Allow` header. @type {Map<string, boolean>} */
export const writable = new Map();
/** True once the page holds data that was read for its user. */
let hasData = false;
let view = new AbortController();
/** The time at which a view that is still connecting becomes stale. */
let connectDeadline = 0;

export const startConnecting = () => connectDeadline = Date.now() + CONNECT_MS_MAX;

/** Keeps the 64-bit numbers of Kubernetes' objects exact, if the browser provides their text. @type {Reviver} */
const exact = (_, value, { source = "" } = {}) => /^-?\d{16,}$/.test(source) ? BigInt(source) : value;

/** Aborts all reads, so that a late response cannot reach the next view. Writes continue. */
export function abortReads() {
	view.abort(new DOMException("You left the view.", "AbortError"));
	view = new AbortController();
	commands.clear();
}

/** Sends a request once. Errors have `status`, `code`, the `failed` keys and the `oldest` revision. @type {Send} */
async function send(url, init) {
	// On plain HTTP, status 401 would otherwise open the browser's own password dialog.
	const credentials = isSecureContext ? "same-origin" : "omit";
	const response = await fetch(base + url, { ...init, credentials, cache: "no-store" }).catch(error => {
		throw init.signal?.aborted ? error : new Error("The member did not respond.");
	});
	// Other errors say nothing about permissions.
	if (!init.method && (response.ok || response.status === 403)) {
		const resource = url.replace(/^(\/kv\?[^&]*|[^?]*).*/, "$1");
		const isAllowed = response.headers.get("allow")?.includes("DELETE") ?? writable.get(resource) ?? true;
		writable.set(resource, response.ok && isAllowed);
	}
	const type = response.headers.get("content-type") ?? "";
	if (response.ok && type.includes("ndjson")) return response.body;
	if (response.ok && !type.includes("json")) return null;
	const text = await response.text();
	if (response.ok) return JSON.parse(text, /[?&]decode/.test(url) ? exact : undefined);
	const problem = text.startsWith("{") ? JSON.parse(text) : {};
	const { detail = text, message = detail, code, failed, compact_revision: oldest } = problem;
	throw Object.assign(new Error(reword(message)), { status: response.status, code, failed, oldest, text: message });
}

/** Sends a request, and repeats it after a login if necessary. @type {SendWithLogin} */
export async function request(url, init, transmit = send) {
	for (;;) {
		const { token } = session;
		try {
			const headers = { ...init.headers, ...token && { Authorization: token } };
			const response = await transmit(url, { ...init, headers });
			hasData = true;
			return response;
		} catch (error) {
			if (error.status !== 401) throw error;
			if (token !== session.token) continue;
			connectDeadline = Infinity;
			if (hasData) setLocked(true);
			await session.prompt?.();
			startConnecting();
		}
	}
}

/** The last write of keys, until its outcome is known. The same write goes on with its key. @type {Unsettled} */
let unsettled = null;

/** Sends a write of /kv with an idempotency key, and repeats it until the timeout. @type {Send} */
export function writeOnce(url, init) {
	const id = JSON.stringify([url, init.headers, String(init.body)]);
	if (unsettled?.id !== id || Date.now() > unsettled.expiry) {
		// `crypto.randomUUID` is missing on pages without TLS.
		unsettled = { id, key: crypto.getRandomValues(new Uint32Array(4)).join("-"), expiry: Date.now() + KEY_MS_MAX };
	}
	const own = unsettled;
	const settle = () => unsettled = unsettled === own ? null : unsettled;
	// A member of version 1.2 ignores the header, but refuses this parameter.
	const keyedUrl = `${url}${url.includes("?") ? "&" : "?"}idempotency_ttl=10m`;
	return request(url, init, async (_, plain) => {
		if (!own.isSent) own.expiry = Date.now() + KEY_MS_MAX;
		const deadline = Math.min(Date.now() + WRITE_MS_MAX, own.expiry);
		const headers = { ...plain.headers, "Idempotency-Key": own.key };
		let reason = "";
		for (let ms = ATTEMPT_MS, left; (left = deadline - Date.now()) > 0;) {
			try {
				const result = await send(keyedUrl, { ...plain, headers, signal: AbortSignal.timeout(Math.min(ms, left)) });
				if (!result?.revision) throw new Error("The response is not one of the member.");
				settle();
				return result;
			} catch (error) {
				const { status, code, message, name } = error;
				if (status === 401) throw error;
				const isUnsupported = code === "idempotency_unsupported"
					|| code === "bad_request" && /idempotency_ttl|idempotency-key/.test(message);
				const isRecorded = ["changed", "not_found"].includes(code);
				if (isUnsupported || isRecorded) settle();
				if (isUnsupported && !own.mayHaveWritten) return send(url, plain);
				const isFinal = status < 500 || status === 507;
				// An earlier attempt had the same size, so it has written nothing either.
				const isTooLarge = message.includes("max-request-bytes");
				if (isRecorded || isTooLarge || isFinal && !own.isSent) throw error;
				reason = name === "TimeoutError" ? "The member did not respond." : message;
				if (isFinal) break;
				// Even before a 503, the browser may have sent the request once more.
				own.isSent = true;
				own.mayHaveWritten ||= code !== "unavailable";
				if (name === "TimeoutError") ms *= 2;
			}
			await new Promise(resolve => setTimeout(resolve, RETRY_MS));
		}
		const advice = unsettled === own && Date.now() < own.expiry ? " Confirm again: it takes effect only once." : "";
		throw new Error(`The write may or may not have happened.${advice} ${reason}`);
	});
}

/** @param {object} body */
const post = body => ({ method: "POST", body: JSON.stringify(body) });

/** Quotes a text for the shell. @param {string} text */
const quote = text => `'${text.replaceAll("'", "'\\''")}'`;

/** @type {Curl} */
export function curl(url, body, options = "") {
	const authorization = session.token && '-H "Authorization: $TOKEN" ';
	const data = body ? ` -d ${quote(JSON.stringify(body))}` : "";
	return `curl ${options}${authorization}${quote(location.origin + base + url)}${data}`;
}

/** Returns the command that sets the variable `TOKEN`, which the other commands use after a login. */
export function curlLogin() {
	const body = quote(JSON.stringify({ name: session.user, password: "PASSWORD" }));
	return `TOKEN=$(curl -s ${quote(`${location.origin}${base}/v3/auth/authenticate`)} -d ${body} | jq -r .token)`;
}

/** Returns the command for a PUT. Bytes that a terminal would change are in base64. @type {CurlPut} */
export function curlPut(url, headers, value) {
	const options = Object.entries(headers).map(([name, text]) => `-H ${quote(`${name}: ${text}`)}`);
	const command = `${curl(url)} -X PUT ${options.join(" ")}`;
	const text = toText(value);
	if (text !== null && !/[^\n\P{C}]/u.test(text)) return `${command} --data-raw ${quote(text)}`;
	return `echo ${btoa(value)} | base64 -d | ${command} --data-binary @-`;
}

/** @type {Read} */
export function read(url, body) {
	if (commands.size < 8 && !commands.has(url)) commands.set(url, curl(url, body));
	return request(url, { ...body && post(body), signal: view.signal });
}

/** Reads a stream of JSON lines until `isLast` accepts one. @type {ReadLines} */
export async function readLines(url, isLast) {
	const body = await request(url, { signal: view.signal });
	const reader = body.pipeThrough(new TextDecoderStream()).getReader();
	/** @type {object[]} */
	const items = [];
	for (let rest = ""; ;) {
		const { value, done } = await reader.read();
		if (done) throw new Error("The member has ended the response early.");
		const lines = (rest + value).split("\n");
		rest = lines.pop() ?? "";
		for (const line of lines) {
			const item = JSON.parse(line);
			if (isLast(item, items.push(item))) return reader.cancel().then(() => items);
		}
	}
}

/** @param {string} url */
export const write = (url, body = {}) => request(url, post(body));

/** Returns an error handler that turns one status into null. @type {Tolerate} */
export const tolerate = status => error => {
	if (error.status !== status) throw error;
	return null;
};

/** Hides the page until its user has logged in again, or shows it. @param {boolean} isLocked */
function setLocked(isLocked) {
	session.isLocked = isLocked || session.hasEnded;
	document.documentElement.classList.toggle("locked", Boolean(session.isLocked));
	if (isLocked) follow(null);
	else reload();
}

/** Loads the page again, which drops all views, drafts and waiting writes. @param {object} [login] The next login. */
function endSession(login) {
	Object.assign(session, { token: "", hasEnded: true });
	setLocked(true);
	sessionStorage.clear();
	Object.assign(sessionStorage, login);
	location.reload();
	return new Promise(() => {});
}

/** Tells the other tabs the name of the user who has logged in, or an empty name after a logout. */
const tabs = new BroadcastChannel(`login ${base}`);
tabs.onmessage = ({ data: user }) => {
	if (!session.user || user === session.user) return;
	if (!user) return endSession();
	session.token = sessionStorage.token = "";
	setLocked(true);
	session.prompt?.();
};

// The Back button can restore a page from memory after a later page of this tab has changed the login.
addEventListener("pageshow", () => (sessionStorage.token ?? "") === session.token || endSession({ ...sessionStorage }));

export function logOut() {
	tabs.postMessage("");
	return endSession();
}

/** @type {LogIn} */
export async function logIn(user, password) {
	const { token } = await send("/v3/auth/authenticate", post({ name: user, password }));
	tabs.postMessage(user);
	// root may see everything that was read without a login.
	if (hasData && user !== (session.user || "root")) return endSession({ user, token });
	for (const target of [session, sessionStorage]) Object.assign(target, { user, token });
	setLocked(false);
}

/** Sends no token, so that an idle login still expires. Returns the response or the error. @param {number} ms */
const probe = ms =>
	send("/v3/auth/status?require_leader", { ...post({}), signal: AbortSignal.timeout(ms) }).catch(error => error);

/** Reads the current revision, and the state of the member. */
export async function ping() {
	let result = await probe(CONNECT_MS_MAX);
	// A request hangs if the quorum is lost after its arrival. The member refuses the next one at once.
	if (result?.name === "TimeoutError") result = await probe(SECOND_PROBE_MS_MAX);
	app.isOnline = Boolean(result?.header);
	app.lacksLeader = result?.text === "etcdserver: no leader";
	if (app.isOnline) app.revision = Number(result.header.revision);
	if (session.isLocked && app.isOnline && !result.enabled) setLocked(false);
	redraw();
}

/** @type {Connection} */
let connection = null;

/** Tells if a view with this watch, or without one, gets the changes of the store. @type {Liveness} */
export function liveness(watch) {
	if (app.error || watch?.isLost) return "stale";
	if (watch ? connection?.watch === watch && connection.isConfirmed : app.isLoaded) return "live";
	return Date.now() < connectDeadline ? "connecting" : "stale";
}

/** Makes `watch` the only watch of the tab. Resumes it if its connection was lost. @param {Watch | null} watch */
export function follow(watch) {
	if (connection?.watch === watch) return;
	connection?.socket.close();
	if (watch) startConnecting();
	connection = watch && { watch, socket: connect(watch) };
}

/** @param {Watch} watch */
function connect(watch) {
	const url = `${location.origin.replace("http", "ws")}${base}/v3/watch?require_leader`;
	const socket = new WebSocket(url, session.token ? ["Bearer", session.token] : []);
	if (watch.isFlooded) watch.after = Math.max(watch.after, (watch.until || app.revision) - FLOOD_BACKLOG_REVISIONS);
	const create_request = { ...watch.request, start_revision: watch.after && watch.after + 1, fragment: true };
	watch.hasCaughtUp = false;
	let traffic = { since: 0, bytes: 0 };
	socket.onopen = () => socket.send(JSON.stringify({ create_request }));
	socket.onmessage = ({ data, timeStamp }) => {
		if (timeStamp - traffic.since > 1000) traffic = { since: timeStamp, bytes: 0 };
		traffic.bytes += data.length;
		watch.isFlooded = traffic.bytes > WATCH_BYTES_PER_SECOND;
		const { result } = JSON.parse(data);
		if (connection?.socket !== socket) return;
		if (result) receive(watch, result);
		if (result?.compact_revision) {
			// The connection has not failed. The next load resumes the watch after the compaction.
			startConnecting();
			follow(null);
		} else if (!result || result.canceled || watch.isFlooded) {
			watch.isLost = true;
			socket.close();
		} else {
			watch.isLost = false;
			connection.isConfirmed = true;
			// The member answers when it has sent all earlier changes.
			if (result.created && watch.after) socket.send(JSON.stringify({ progress_request: {} }));
		}
	};
	socket.onclose = () => {
		if (connection?.socket === socket) watch.isLost = true;
		redraw();
		setTimeout(() => {
			if (connection?.socket !== socket) return;
			connection = null;
			reload();
		}, 1000);
	};
	return socket;
}

/** @type {Receive} */
function receive(watch, { header, events = [], fragment, created, canceled, cancel_reason, compact_revision }) {
	app.revision = Math.max(app.revision, Number(header.revision ?? 0));
	const [, jumpedFrom] = cancel_reason?.match(/^a restore has skipped the revisions after (\d+)/) ?? [];
	if (jumpedFrom) [watch.jumpedFrom, watch.after] = [Number(jumpedFrom), Number(compact_revision)];
	else if (compact_revision) watch.after = watch.compacted = Number(compact_revision) - 1;
	const last = events.at(-1);
	watch.hasCaughtUp ||= !last && !created && !canceled;
	if (last) {
		// An incomplete revision is requested again, unless it has caused the flood.
		watch.after = Number(last.kv.mod_revision) - (fragment && !watch.isFlooded ? 1 : 0);
		watch.onEvents(events);
	}
	// The first response causes a reload too, which covers changes between the last read and the start of the watch.
	reload();
}
