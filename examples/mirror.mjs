// @ts-check
// Mirrors a folder of revgate, in a browser or in Node.js 20. The contract is in docs/watches.md.
//
//     for await (const state of mirror("http://localhost:2379", "settings/")) console.log(state);

/** The server confirms the state at this interval. After a longer silence, the connection counts as lost. */
const PROGRESS = "1s";
const SILENCE_MS = 4000;
const PAUSE_MS_MIN = 250;
const PAUSE_MS_MAX = 4000;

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
 *
 * @typedef {{type: string, revision: number, time?: string, more?: boolean,
 *   key?: string, key64?: string, value?: string, value64?: string}} Line
 */

/**
 * Yields a state after each change, and whenever the state becomes stale or current. Retries after every error.
 * @param {string | string[]} endpoints URL of a proxy, or those of the members.
 * @param {string} folder
 * @param {Options} options
 * @returns {AsyncGenerator<State>}
 */
export async function* mirror(endpoints, folder, { login, signal } = {}) {
  const urls = [endpoints].flat().map((url) => url.replace(/\/$/, ""));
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
      for await (const line of lines(urls[attempt % urls.length] ?? "", path, session)) {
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
 * @param {Options & {token: string}} session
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
      const body = JSON.stringify(await session.login());
      response = await inTime(fetch(`${url}/v3/auth/authenticate`, { ...init, method: "POST", body }));
      if (response.ok) {
        session.token = (await inTime(response.json())).token;
        response = await watch();
      }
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
