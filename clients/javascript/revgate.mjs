// @ts-check
// Mirrors a folder of revgate, in a browser or in Node.js 20. The contract is in docs/watches.md.
//
//     for await (const state of mirror("http://localhost:2379", "settings/")) console.log(state);
//
// A browser opens at most six HTTP/1.1 streams to a server. For more folders, use WebSockets: "ws://localhost:2379".

/** The server confirms the state at this interval. After a longer silence, the connection counts as lost. */
const PROGRESS = "1s";
const SILENCE_MS = 4000;
const PAUSE_MS_MIN = 250;
const PAUSE_MS_MAX = 4000;
/** Chromium delays a handshake by up to 5 s if many are pending or have failed. */
const HANDSHAKE_MS = 10_000;
/** A WebSocket has no flow control. With this many unread messages, the mirror closes it and resumes later. */
const UNREAD_MAX = 10_000;

/**
 * @typedef {object} State
 * @property {ReadonlyMap<string, string | Uint8Array>} keys The folder at `revision`. The map changes when you take the
 *   next state. Values that are not UTF-8 are bytes, and such names are `base64:` and their base64.
 * @property {number} revision 0 until the folder was read.
 * @property {string | null} stale Why the store may have moved on, or null if the state is current.
 *
 * @typedef {{name: string, password: string}} Login
 * @typedef {object} Options
 * @property {() => Login | Promise<Login>} [login] Called whenever the server asks for a login.
 * @property {AbortSignal} [signal] Ends the loop.
 * @property {boolean} [socket] True to use a WebSocket, as a ws:// or wss:// endpoint does.
 *
 * @typedef {Options & {token: string}} Session
 *
 * @typedef {{type: string, revision: number, time?: string, more?: boolean, status?: number,
 *   key?: string, key64?: string, value?: string, value64?: string}} Line
 */

/**
 * Yields a state after each change, and whenever the state becomes stale or current. Retries after every error.
 * @param {string | string[]} endpoints URL of a proxy, or those of the members.
 * @param {string} folder
 * @param {Options} options
 * @returns {AsyncGenerator<State>}
 */
export async function* mirror(endpoints, folder, { login, signal, socket } = {}) {
  const urls = [endpoints].flat().map((url) => url.replace(/\/$/, ""));
  const usesSocket = (/** @type {string} */ url) => socket || /^wss?:/.test(url);
  if (urls.some(usesSocket) && !globalThis.WebSocket) {
    throw new Error("WebSocket is missing: use Node.js 22, or start Node.js 20 with --experimental-websocket");
  }
  /** @type {Map<string, string | Uint8Array>} */
  const keys = new Map();
  const session = { login, signal, token: "" };
  let [revision, time, pause] = [0, "", PAUSE_MS_MIN];
  for (let attempt = 0; !signal?.aborted; attempt++) {
    // Only the time tells a revision from the same number in a restored store. Without one, the folder is read again.
    const since = `${time && `&since=${revision}`}&since_time=${encodeURIComponent(time)}`;
    const path = `/kv?prefix=${encodeURIComponent(folder)}&watch&initial&progress=${PROGRESS}${since}`;
    /** @type {Line[]} */
    let pending = [];
    let [isCurrent, stale] = [false, "the server has ended the watch"];
    try {
      const url = urls[attempt % urls.length] ?? "";
      for await (const line of (usesSocket(url) ? messages : lines)(url, path, session)) {
        if (line.type === "error") {
          if (line.status === 410) time = "";
          throw new Error(`status ${line.status}: ${JSON.stringify(line)}`);
        }
        if (line.type === "reset") {
          [pending, isCurrent] = [[], false];
          yield { keys, revision, stale: "changes are missing: reading the folder again" };
        }
        pending.push(line);
        if (line.more) continue;
        if (line.type === "synced") keys.clear();
        for (const change of pending.splice(0)) apply(keys, change);
        [revision, time] = [line.revision, line.time ?? ""];
        const isNews = line.type === "progress" ? !isCurrent : isCurrent;
        if (line.type === "progress") [isCurrent, pause] = [true, PAUSE_MS_MIN];
        if (isNews) yield { keys, revision, stale: null };
      }
    } catch (error) {
      stale = String(error instanceof Error ? (error.cause ?? error.message) : error);
    }
    if (signal?.aborted) return;
    yield { keys, revision, stale };
    await new Promise((resolve) => setTimeout(resolve, pause * Math.random()));
    pause = Math.min(2 * pause, PAUSE_MS_MAX);
  }
}

/** @param {Map<string, string | Uint8Array>} keys @param {Line} change */
function apply(keys, { type, key64, key = `base64:${key64}`, value, value64 = "" }) {
  if (type === "put") keys.set(key, value ?? Uint8Array.from(atob(value64), (byte) => byte.charCodeAt(0)));
  if (type === "delete") keys.delete(key);
}

/**
 * Yields the lines of one connection. Logs in if the server asks for it.
 * @param {string} url
 * @param {string} path
 * @param {Session} session
 * @returns {AsyncGenerator<Line>}
 */
async function* lines(url, path, session) {
  const connection = new AbortController();
  const close = () => connection.abort(new Error("the server is silent"));
  /** @type {<T>(step: Promise<T>) => Promise<T>} */
  const inTime = (step) => {
    const timer = setTimeout(close, SILENCE_MS);
    return step.finally(() => clearTimeout(timer));
  };
  /** @type {RequestInit} */
  const init = { signal: connection.signal };
  // Status 401 must not open the browser's own password dialog.
  if (session.login) init.credentials = "omit";
  const watch = () => inTime(fetch(url + path, { ...init, headers: session.token ? { Authorization: session.token } : {} }));
  session.signal?.addEventListener("abort", close);
  try {
    let response = await watch();
    if (response.status === 401 && session.login) {
      await logIn(url, session);
      response = await watch();
    }
    if (!response.ok || !response.body) throw new Error(`status ${response.status}: ${await inTime(response.text())}`);
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ; ) {
      const { value, done } = await inTime(reader.read());
      if (done) return;
      const texts = (rest + value).split("\n");
      rest = texts.pop() ?? "";
      for (const text of texts) yield JSON.parse(text);
    }
  } finally {
    session.signal?.removeEventListener("abort", close);
    close();
  }
}

/**
 * Yields the messages of a watch over a WebSocket. Logs in if the first message asks for it.
 * @param {string} url
 * @param {string} path
 * @param {Session} session
 * @returns {AsyncGenerator<Line>}
 */
async function* messages(url, path, session) {
  const address = new URL(url + path, globalThis.location?.href).href.replace(/^http/, "ws");
  let [isFirst, needsLogin] = [true, false];
  for await (const line of receive(address, session)) {
    needsLogin = isFirst && line.status === 401 && Boolean(session.login);
    if (needsLogin) break;
    isFirst = false;
    yield line;
  }
  if (!needsLogin) return;
  await logIn(url.replace(/^ws(s?):/, "http$1:"), session);
  yield* receive(address, session);
}

/**
 * Yields the messages of one WebSocket, and then throws the reason of its end.
 * @param {string} address
 * @param {Session} session
 * @returns {AsyncGenerator<Line>}
 */
async function* receive(address, { token, signal }) {
  signal?.throwIfAborted();
  const socket = new WebSocket(address, token ? ["Bearer", token] : []);
  /** @type {string[]} */
  const unread = [];
  let [reason, wake] = ["", () => {}];
  const end = (/** @type {string} */ cause) => {
    if (reason) return;
    reason = cause;
    socket.close();
    wake();
  };
  const close = () => end("the server is silent");
  socket.onopen = () => wake();
  socket.onerror = () => end("the WebSocket has failed: the server is unreachable, or refuses this origin");
  socket.onclose = ({ code }) => end(`the WebSocket was closed with code ${code}`);
  socket.onmessage = ({ data }) => {
    if (reason) return;
    // A revision must arrive completely, or a large one would never be applied.
    if (unread.push(data) >= UNREAD_MAX && !data.includes('"more":true')) end("the consumer is too slow");
    wake();
  };
  signal?.addEventListener("abort", close);
  try {
    while (!signal?.aborted) {
      const text = unread.shift();
      if (text !== undefined) yield JSON.parse(text);
      else if (reason) throw new Error(reason);
      else {
        const timer = setTimeout(close, socket.readyState === WebSocket.CONNECTING ? HANDSHAKE_MS : SILENCE_MS);
        await new Promise((resolve) => {
          wake = () => resolve(null);
        });
        clearTimeout(timer);
      }
    }
  } finally {
    signal?.removeEventListener("abort", close);
    close();
  }
}

/** Replaces the token of a session. @param {string} url @param {Session} session */
async function logIn(url, session) {
  const body = JSON.stringify(await session.login?.());
  session.signal?.throwIfAborted();
  const request = new AbortController();
  const close = () => request.abort(new Error("the server is silent"));
  const timer = setTimeout(close, SILENCE_MS);
  session.signal?.addEventListener("abort", close);
  try {
    const { signal } = request;
    const response = await fetch(`${url}/v3/auth/authenticate`, { method: "POST", body, credentials: "omit", signal });
    if (!response.ok) throw new Error(`status ${response.status}: ${await response.text()}`);
    session.token = (await response.json()).token;
  } finally {
    clearTimeout(timer);
    session.signal?.removeEventListener("abort", close);
  }
}
