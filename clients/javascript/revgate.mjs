// @ts-check
// A client of revgate for browsers and Node.js 20, in one file. clients/javascript/README.md describes each call.
//
//     const client = new Client("http://localhost:2379");
//     await client.put("settings/color", "blue");
//     for await (const state of client.mirror("settings/")) console.log(state.keys);

/**
 * @typedef {string | Uint8Array} Value Text, or bytes if the value is not UTF-8.
 * @typedef {{key: string, value: Value, revision: number, created: number, version: number, lease?: string}} Entry
 * @typedef {{ifRevision?: number, ttl?: number}} PutOptions With `ifRevision: 0`, the key must not exist.
 * @typedef {{key: string} & ({revision: number} | {value: Value} | {exists: boolean})} Condition
 * @typedef {{put: string, value: Value, ttl?: number, lease?: string} | {add: string, value: number, ttl?: number}
 *   | {delete: string} | {get: string}} Step
 * @typedef {{revision: number, results: (Partial<Entry & {keys: Entry[], deleted: number}> | null)[]}} Committed
 *
 * @typedef {object} State
 * @property {ReadonlyMap<string, Value>} keys The folder at `revision`. Both maps change when you take the next state.
 * @property {ReadonlyMap<string, number>} revisions The revision of each key, for `ifRevision`.
 * @property {number} revision 0 until the folder was read.
 * @property {string | null} stale Why the store may have moved on, or null if the state is current.
 *
 * @typedef {{name: string, password: string}} Login
 * @typedef {{status?: number, code: string, detail: string, revision?: number, failed?: Partial<Entry>[]}} Problem
 */

const IS_BROWSER = !globalThis.process?.versions?.node;
/** The server confirms a watch every second. After this silence, the connection counts as lost. */
const SILENCE_MS = 4000;
/** Chromium delays a handshake by up to 5 s if many are pending or have failed. */
const HANDSHAKE_MS = 10_000;
/** A WebSocket has no flow control. With this many unread messages, the mirror closes it and resumes later. */
const UNREAD_MAX = 10_000;
/** After this silence, a read precedes a write. A browser cannot tell a refused connection from a broken one. */
const PROBE_AFTER_MS = IS_BROWSER ? 0 : 20;
/** A waiter repeats its request at this interval, and so leaves a frozen member. Its claim keeps its place. */
const LOCK_REQUEST_MS = 5000;
/** A lock that is released within this time needs no watch. */
const LOCK_WATCH_AFTER_MS = 200;

export class RevgateError extends Error {
  /** @param {Problem} problem */
  constructor({ status = 0, code, detail, revision, failed }) {
    super(status ? `status ${status}: ${detail} (${code})` : detail);
    /** The HTTP status, or 0 without a response. */
    this.status = status;
    this.code = code;
    this.detail = detail;
    /** The current revision of the key, if `ifRevision` did not hold. */
    this.revision = revision;
    /** The keys whose conditions did not hold in a transaction. */
    this.failed = failed;
  }
}

/** The call has failed, and has written nothing. */
export class Refused extends RevgateError {
  name = "Refused";
}

/** The write may or may not have happened. */
export class OutcomeUnknown extends RevgateError {
  name = "OutcomeUnknown";
}

export class Client {
  #cluster;

  /**
   * @param {string | string[]} endpoints URL of a proxy, or those of the members, also separated by commas.
   * @param {{user?: string, password?: string, token?: string, tokenFile?: string, timeout?: number}} options
   */
  constructor(endpoints, { timeout = 10, ...credentials } = {}) {
    const timeoutMs = milliseconds("timeout", timeout);
    this.#cluster = new Cluster(parseEndpoints(endpoints), tokensFor(credentials, timeoutMs), timeoutMs);
  }

  /** @param {string} key @returns {Promise<Entry | undefined>} */
  async get(key) {
    return this.#cluster.get(key);
  }

  /** Returns the revision. @param {string} key @param {Value} value @param {PutOptions} options */
  async put(key, value, { ifRevision, ttl, ...unknown } = {}) {
    rejectOptions(unknown);
    return (await this.#cluster.put(key, value, { ifRevision, ttl })).revision;
  }

  /** Returns true if the key existed. @param {string} key @param {{ifRevision?: number}} options */
  async delete(key, { ifRevision, ...unknown } = {}) {
    rejectOptions(unknown);
    return (await this.#cluster.send("DELETE", pathOf("/kv", { key }), { ifRevision })).deleted > 0;
  }

  /**
   * Replaces a value with the result of `change`, which runs again after each conflict. Keeps the lease without `ttl`.
   * @param {string} key @param {(old: Value | undefined) => Value | Promise<Value>} change
   * @param {{ttl?: number}} options @returns {Promise<Entry>}
   */
  async update(key, change, { ttl, ...unknown } = {}) {
    rejectOptions(unknown);
    return this.#repeatAfter("changed", async () => {
      const old = await this.get(key);
      const value = await change(old?.value);
      const kept = ttl === undefined ? old?.lease : undefined;
      const options = { ifRevision: old?.revision ?? 0, ttl, lease: kept };
      const { revision, lease = kept } = await this.#cluster.put(key, value, options);
      const [created, version] = old ? [old.created, old.version + 1] : [revision, 1];
      return { key, value, revision, created, version, ...(lease && { lease }) };
    });
  }

  /** @param {string} prefix @returns {Promise<{entries: Entry[], revision: number}>} */
  async list(prefix) {
    return this.#repeatAfter("compacted", async () => {
      const pages = [await this.#cluster.send("GET", pathOf("/kv", { prefix }))];
      while (pages.at(-1).next) pages.push(await this.#cluster.send("GET", `/kv${pages.at(-1).next}`));
      return { entries: pages.flatMap((page) => page.keys), revision: pages[0].revision };
    });
  }

  /** @param {Step[]} steps @param {Condition[]} conditions @returns {Promise<Committed>} */
  async transaction(steps, conditions = []) {
    const written = steps.filter((step) => !("get" in step)).map(keyOf);
    const isGuarded = conditions.some((guard) => "revision" in guard && guard.revision && written.includes(guard.key));
    const body = JSON.stringify({ if: conditions.map(encodeValue), do: steps.map(encodeValue) });
    return this.#cluster.send("POST", "/kv", { body, isRead: written.length === 0, isRepeatable: isGuarded });
  }

  /**
   * Returns the sum, as a bigint if a number would round it. `ttl` applies only if the call creates the key.
   * @param {string} key @param {number | bigint} amount @param {{ttl?: number}} options
   */
  async add(key, amount = 1, { ttl, ...unknown } = {}) {
    rejectOptions(unknown);
    if (typeof amount !== "bigint" && !Number.isSafeInteger(amount)) throw new TypeError("amount must be an integer");
    /** @type {bigint} */
    const sum = await this.#cluster.send("POST", pathOf("/kv", { key, add: amount, ttl }), { parse: BigInt });
    return Number.isSafeInteger(Number(sum)) ? Number(sum) : sum;
  }

  /**
   * Yields a state after each change, and whenever the state becomes stale or current. Throws if access is refused.
   * @param {string} prefix @param {{signal?: AbortSignal}} options @returns {AsyncGenerator<State>}
   */
  mirror(prefix, { signal, ...unknown } = {}) {
    rejectOptions(unknown);
    return follow(this.#cluster.endpoints(), prefix, this.#cluster.tokens, { signal, socket: IS_BROWSER, isFinal });
  }

  /** Writes a key, and keeps it alive. @param {string} key @param {Value} value @param {{ttl?: number}} options */
  async hold(key, value, { ttl = 10, ...unknown } = {}) {
    rejectOptions(unknown);
    return hold(this.#cluster, key, value, milliseconds("ttl", ttl));
  }

  /**
   * Acquires a lock. Waits for `wait` seconds, by default without a limit, or until `signal` aborts.
   * @param {string} name @param {{holder?: string, ttl?: number, wait?: number, signal?: AbortSignal}} options
   */
  async lock(name, { holder = "", ttl = 10, wait = Infinity, signal, ...unknown } = {}) {
    rejectOptions(unknown);
    const waitMs = wait === 0 || wait === Infinity ? wait : milliseconds("wait", wait);
    return keepLock(this, this.#cluster, await acquire(this.#cluster, name, { holder, ttl, waitMs, signal }));
  }

  /** @template T @param {string} code @param {() => Promise<T>} action */
  async #repeatAfter(code, action) {
    const deadline = now() + this.#cluster.timeoutMs;
    for (let failures = 0; ; failures++) {
      try {
        return await action();
      } catch (error) {
        if (!isRefused(error, code) || now() >= deadline) throw error;
      }
      await backOff(5, failures, 500);
    }
  }
}

/**
 * Like `Client.mirror`, but retries after every error, and calls `login` whenever the server asks for a login.
 * @param {string | string[]} endpoints A ws:// or wss:// endpoint selects a WebSocket, as the option `socket` does.
 * @param {string} folder
 * @param {{login?: () => Login | Promise<Login>, signal?: AbortSignal, socket?: boolean}} options
 * @returns {AsyncGenerator<State>}
 */
export async function* mirror(endpoints, folder, { login, signal, socket } = {}) {
  const urls = [endpoints].flat().map((url) => url.replace(/\/$/, ""));
  if ((socket || urls.some((url) => /^wss?:/.test(url))) && !globalThis.WebSocket) {
    throw new Error("WebSocket is missing: use Node.js 22, or start Node.js 20 with --experimental-websocket");
  }
  const tokens = new Tokens(login && (async (url) => logIn(url, await login(), SILENCE_MS, signal)), "");
  yield* follow(urls, folder, tokens, { signal, socket });
}

/** The current token. Concurrent calls share one login. */
class Tokens {
  /** @param {(url: string) => Promise<string>} [obtain] @param {string} [first] */
  constructor(obtain, first) {
    this.obtain = obtain;
    this.current = first === undefined ? undefined : Promise.resolve(first);
  }

  /** @param {string} url */
  get(url) {
    if (!this.current && this.obtain) {
      this.current = this.obtain(url);
      this.current.catch(() => {
        this.current = undefined;
      });
    }
    return this.current ?? Promise.resolve("");
  }

  /** Discards a token that the server has refused. Returns true if another may work. @param {Promise<string>} token */
  discard(token) {
    if (this.obtain && this.current === token) this.current = undefined;
    return Boolean(this.obtain);
  }
}

/** @param {{user?: string, password?: string, token?: string, tokenFile?: string}} options @param {number} timeoutMs */
function tokensFor({ user, password, token, tokenFile, ...unknown }, timeoutMs) {
  rejectOptions(unknown);
  const given = [password, token, tokenFile].filter((option) => option !== undefined);
  if (given.length > 1 || (user === undefined) !== (password === undefined)) {
    throw new TypeError("give either user and password, or token, or tokenFile");
  }
  if (tokenFile !== undefined && IS_BROWSER) throw new TypeError("tokenFile needs Node.js");
  if (tokenFile !== undefined) return new Tokens(() => readToken(tokenFile));
  if (user === undefined || password === undefined) return new Tokens(undefined, checkToken(token ?? ""));
  return new Tokens((url) => logIn(url, { name: user, password }, timeoutMs));
}

/** @param {string} url @param {Login} login @param {number} timeoutMs @param {AbortSignal} [signal] */
async function logIn(url, login, timeoutMs, signal) {
  const address = `${url.replace(/^ws(s?):/, "http$1:")}/v3/auth/authenticate`;
  const request = { method: "POST", body: JSON.stringify(login) };
  try {
    return checkToken((await within(timeoutMs, signal, (limit) => exchange(address, "", limit, request))).token);
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    if (error.detail.includes("authentication is not enabled")) return "";
    if (error.status === 429) throw new Refused({ ...error, code: "unavailable" });
    throw error.status === 400 ? new Refused({ ...error, status: 401, code: "unauthenticated" }) : error;
  }
}

/** @param {string} path */
async function readToken(path) {
  // Bundlers for browsers would try to resolve a literal name.
  const module = ["node:fs", "promises"].join("/");
  const { readFile } = await import(/* webpackIgnore: true */ /* @vite-ignore */ module);
  const text = await readFile(path, "utf8").catch((/** @type {Error} */ error) => {
    throw new Refused({ code: "unauthenticated", detail: `cannot read the token file: ${error.message}` });
  });
  return checkToken(text);
}

/** The errors of fetch and WebSocket would quote a malformed token. @param {string} token */
function checkToken(token) {
  if (/^[\w.-]*$/.test(token.trim())) return token.trim();
  throw new Refused({ code: "unauthenticated", detail: "the token contains a character that no token has" });
}

/** Sends each request to the member that has responded last, and repeats it on the next one if that is safe. */
class Cluster {
  #current = 0;
  #heardAt = -Infinity;

  /** @param {string[]} urls @param {Tokens} tokens @param {number} timeoutMs */
  constructor(urls, tokens, timeoutMs) {
    this.urls = urls;
    this.tokens = tokens;
    this.timeoutMs = timeoutMs;
  }

  /** Returns the URLs, beginning with the current one. */
  endpoints() {
    return [...this.urls.slice(this.#current), ...this.urls.slice(0, this.#current)];
  }

  /** @param {string} key @param {Parameters<Cluster["run"]>[1]} [limits] @returns {Promise<Entry | undefined>} */
  get(key, limits) {
    return this.send("GET", pathOf("/kv", { key, meta: true }), limits).catch(ignore("not_found"));
  }

  /**
   * @param {string} key @param {Value} value @param {PutOptions & {lease?: string}} options
   * @returns {Promise<{revision: number, lease?: string}>}
   */
  put(key, value, { ifRevision, ttl, lease }) {
    return this.send("PUT", pathOf("/kv", { key, ttl, lease }), { body: checkValue(value), ifRevision });
  }

  /**
   * @param {string} method @param {string} path
   * @param {Parameters<Cluster["run"]>[1] & {body?: Value, ifRevision?: number, parse?: (text: string) => unknown}} options
   */
  send(method, path, { body, ifRevision, parse, ...limits } = {}) {
    const rules = { isRead: method === "GET", isRepeatable: Number(ifRevision) > 0, ...limits };
    const request = { method, body, ifRevision, parse };
    return this.run((url, token, signal) => exchange(url + path, token, signal, request), rules);
  }

  /**
   * Runs attempts until one succeeds or is refused. A write `isRepeatable` if it can take effect at most once.
   * @template T @param {(url: string, token: string, signal: AbortSignal) => Promise<T>} attempt
   * @param {{isRead?: boolean, isRepeatable?: boolean, signal?: AbortSignal, timeoutMs?: number, shareMs?: number}} [rules]
   */
  async run(attempt, { isRead, isRepeatable, signal, timeoutMs = this.timeoutMs, shareMs } = {}) {
    const deadline = now() + timeoutMs;
    // A frozen member gets only a share of the time, so that the others can still respond.
    const share = shareMs ?? timeoutMs / Math.min(this.urls.length, 3);
    const allowance = () => Math.min(share, deadline - now());
    let [mayHaveWritten, logins] = [false, 0];
    for (let failures = 0; ; failures++) {
      const index = this.#current;
      const url = this.urls[index];
      const login = this.tokens.get(url);
      let [token, isSent] = [/** @type {string | undefined} */ (undefined), false];
      try {
        const bearer = await within(allowance(), signal, () => login);
        token = bearer;
        if (!isRead && now() - this.#heardAt >= PROBE_AFTER_MS) {
          await within(allowance(), signal, (limit) => probe(url, bearer, limit));
        }
        isSent = !isRead;
        // A write that begins just before the deadline gets a moment to end, or its outcome would be unknown.
        const writeMs = Math.max(isRepeatable ? allowance() : deadline - now(), Math.min(share, 1000));
        const result = await within(isRead ? allowance() : writeMs, signal, (limit) => attempt(url, bearer, limit));
        if (index === this.#current) this.#heardAt = now();
        return result;
      } catch (cause) {
        signal?.throwIfAborted();
        const error = classify(cause, url);
        mayHaveWritten ||= isSent && error instanceof OutcomeUnknown;
        if (error.status === 401 && token !== undefined && this.tokens.discard(login) && logins++ < 2) continue;
        const failure = mayHaveWritten ? new OutcomeUnknown(error) : new Refused(error);
        if (!isTemporary(error)) throw failure;
        this.#leave(index, login, token);
        if (mayHaveWritten && !isRepeatable) throw failure;
        if (failures + 1 >= this.urls.length) await backOff(25, failures, Math.min(500, deadline - now()), signal);
        if (now() >= deadline) throw failure;
      }
    }
  }

  /** Moves on from a member that has failed. @param {number} index @param {Promise<string>} login @param {string} [token] */
  #leave(index, login, token) {
    if (index !== this.#current) return;
    [this.#current, this.#heardAt] = [(index + 1) % this.urls.length, -Infinity];
    if (token === undefined) this.tokens.discard(login);
  }
}

/** Fails unless a member is alive and has a quorum. @param {string} url @param {string} token @param {AbortSignal} signal */
async function probe(url, token, signal) {
  await exchange(`${url}/revision`, token, signal, { parse: String }).catch((error) => {
    if (!(error instanceof Refused) || isTemporary(error) || error.status === 401) throw error;
  });
}

/**
 * Sends one request, and returns the parsed body of a successful response.
 * @param {string} address @param {string} token @param {AbortSignal} signal
 * @param {{method?: string, body?: Value, ifRevision?: number, parse?: (text: string) => any}} request
 */
async function exchange(address, token, signal, { method, body, ifRevision, parse = parseJson }) {
  const headers = new Headers(token ? { Authorization: token } : {});
  if (ifRevision !== undefined) headers.set("If-Match", String(ifRevision));
  // Without "omit", status 401 would open the browser's password dialog.
  const policy = /** @type {const} */ ({ credentials: "omit", redirect: "manual", cache: "no-store" });
  const response = await fetch(address, { method, headers, body: /** @type {BodyInit} */ (body), signal, ...policy });
  const text = await response.text();
  if (!response.ok) throw errorOf(response.status, text);
  return parse(text);
}

/** Returns the error for a response, which may come from a proxy. @param {number} status @param {string} text */
function errorOf(status, text) {
  if (status === 423) return new Refused({ status, code: "locked", detail: `the lock is held: ${text}` });
  if (status < 400) return new Refused({ status, code: "redirect", detail: "the client follows no redirect" });
  const code = { 401: "unauthenticated", 403: "forbidden" }[status] ?? "unexpected";
  let problem = { status, code, detail: text.trim().slice(0, 300) };
  try {
    const body = parseJson(text);
    if (body.status === status && body.code && body.detail) problem = body;
  } catch {
    // The text is the detail.
  }
  const isCertain = status < 500 || ["unavailable", "no_space", "quota_exceeded"].includes(problem.code);
  return isCertain ? new Refused(problem) : new OutcomeUnknown(problem);
}

/** Turns the failure of a connection into an error of this client. @param {any} error @param {string} url */
function classify(error, url) {
  if (error instanceof RevgateError) return error;
  const cause = error.cause?.errors?.[0] ?? error.cause ?? error;
  const hint = IS_BROWSER && error instanceof TypeError ? " (a page of another origin needs --cors)" : "";
  const problem = { code: "unreachable", detail: `${url}: ${cause.message}${hint}` };
  return ["connect", "getaddrinfo"].includes(cause.syscall) ? new Refused(problem) : new OutcomeUnknown(problem);
}

/**
 * Follows a folder by the contract of docs/watches.md.
 * @param {string[]} urls @param {string} prefix @param {Tokens} tokens
 * @param {{signal?: AbortSignal, socket?: boolean, isFinal?: (error: unknown) => boolean}} options
 * @returns {AsyncGenerator<State>}
 */
async function* follow(urls, prefix, tokens, { signal, socket, isFinal }) {
  const [keys, revisions] = [new Map(), new Map()];
  const state = (/** @type {string | null} */ stale) => ({ keys, revisions, revision, stale });
  let [revision, time, member, failures, isNewToken] = [0, "", 0, 0, false];
  while (!signal?.aborted) {
    // Only the time tells a revision from the same number in a restored store. Without one, the folder is read again.
    const since = { since: time ? revision : undefined, since_time: time };
    const url = urls[member % urls.length];
    const address = url + pathOf("/kv", { prefix, watch: true, initial: true, progress: "1s", ...since });
    const login = tokens.get(url);
    let [pending, isCurrent, stale] = [/** @type {any[]} */ ([]), false, "the server has ended the watch"];
    let token;
    try {
      token = await within(Infinity, signal, () => login);
      const usesSocket = socket || /^wss?:/.test(url);
      const omitsCookies = Boolean(isFinal || tokens.obtain);
      const watch = usesSocket ? messages(connect(address, token), signal) : lines(address, token, omitsCookies, signal);
      for await (const line of watch) {
        isNewToken = false;
        if (line.type === "reset") {
          [pending, isCurrent] = [[], false];
          yield state("changes are missing: reading the folder again");
        }
        pending.push(line);
        if (line.more) continue;
        if (line.type === "synced") for (const map of [keys, revisions]) map.clear();
        for (const change of pending.splice(0)) apply(keys, revisions, change);
        [revision, time] = [line.revision, line.time ?? ""];
        const isNews = line.type === "progress" ? !isCurrent : isCurrent;
        if (line.type === "progress") [isCurrent, failures] = [true, 0];
        if (isNews) yield state(null);
      }
    } catch (error) {
      const status = error instanceof RevgateError ? error.status : 0;
      if (status === 410) time = "";
      isNewToken = status === 401 && token !== undefined && tokens.discard(login) && !isNewToken;
      if (isNewToken && !isCurrent) continue;
      if (!isNewToken && isFinal?.(error)) throw error;
      stale = String(error instanceof Error ? (error.cause ?? error.message) : error);
    }
    if (signal?.aborted) return;
    yield state(stale);
    member++;
    await backOff(250, failures++, 4000, signal);
  }
}

/** @param {Map<string, Value>} keys @param {Map<string, number>} revisions @param {Entry & {type: string}} change */
function apply(keys, revisions, { type, key, value = "", revision }) {
  if (type === "delete") for (const map of [keys, revisions]) map.delete(key);
  if (type !== "put") return;
  keys.set(key, value);
  revisions.set(key, revision);
}

/**
 * Yields the lines of a streamed response.
 * @param {string} address @param {string} token @param {boolean} omitsCookies @param {AbortSignal} [signal]
 */
async function* lines(address, token, omitsCookies, signal) {
  const connection = new AbortController();
  const headers = new Headers(token ? { Authorization: token } : {});
  const credentials = omitsCookies ? "omit" : "same-origin";
  const close = () => connection.abort();
  /** @type {<T>(step: Promise<T>) => Promise<T>} */
  const inTime = (step) => within(SILENCE_MS, connection.signal, () => step);
  signal?.addEventListener("abort", close);
  try {
    const response = await inTime(fetch(address, { headers, credentials, signal: connection.signal }));
    if (!response.ok || !response.body) throw errorOf(response.status, await inTime(response.text()));
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ; ) {
      const { value, done } = await inTime(reader.read());
      if (done) return;
      const texts = (rest + value).split("\n");
      rest = texts.pop() ?? "";
      for (const text of texts) yield parseLine(text);
    }
  } finally {
    signal?.removeEventListener("abort", close);
    close();
  }
}

/** @param {string} address @param {string} token @param {Value} [first] A message to send when the socket is open. */
function connect(address, token, first) {
  const url = new URL(address, globalThis.location?.href).href.replace(/^http/, "ws");
  const socket = new WebSocket(url, token ? ["Bearer", token] : []);
  if (first !== undefined) socket.addEventListener("open", () => socket.send(first));
  return socket;
}

/** Yields the messages of a WebSocket, and throws the reason of its end. @param {WebSocket} socket @param {AbortSignal} [signal] */
async function* messages(socket, signal, silenceMs = SILENCE_MS) {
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
    for (;;) {
      signal?.throwIfAborted();
      const text = unread.shift();
      if (text !== undefined) yield parseLine(text);
      else if (reason) throw new Error(reason);
      else {
        const timer = startTimer(close, socket.readyState === WebSocket.CONNECTING ? HANDSHAKE_MS : silenceMs);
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

/**
 * @typedef {object} Held
 * @property {(value: Value) => Promise<void>} set Writes another value.
 * @property {() => Promise<void>} release Deletes the key, unless another client has written it since.
 * @property {AbortSignal} signal Aborts when the renewals end: after `release`, or when access is refused.
 */

/** @param {Cluster} cluster @param {string} key @param {Value} value @param {number} ttlMs @returns {Promise<Held>} */
async function hold(cluster, key, value, ttlMs) {
  const [end, ttl] = [new AbortController(), ttlMs / 1000];
  const limits = { signal: end.signal, timeoutMs: Math.min(ttlMs / 2, cluster.timeoutMs) };
  const socket = IS_BROWSER ? new HoldingSocket(cluster, key, ttl) : undefined;
  /** The last write that has succeeded. @type {{revision: number, lease?: string}} */
  let own = { revision: 0 };
  /** The values of later writes whose outcome is unknown. @type {Set<string>} */
  const doubtful = new Set();
  let queue = Promise.resolve();
  /** Runs one action at a time, so that none overtakes the release. @param {() => Promise<void>} action */
  const enqueue = (action) => {
    const result = queue.then(action);
    queue = result.catch(() => {});
    return result;
  };

  /** @param {Value} next @param {number} [ifRevision] */
  async function write(next, ifRevision) {
    end.signal.throwIfAborted();
    try {
      own = await (socket ? socket.write(checkValue(next)) : cluster.put(key, next, { ttl, ifRevision }));
      value = next;
      doubtful.clear();
    } catch (error) {
      if (error instanceof OutcomeUnknown) doubtful.add(toBase64(next));
      throw error;
    }
  }

  /** Reads the key, and recognizes an own write whose response was lost. @param {typeof limits} [rules] */
  async function read(rules) {
    const entry = await cluster.get(key, rules);
    if (entry?.lease && doubtful.delete(toBase64(entry.value))) [own, value] = [entry, entry.value];
    return entry;
  }

  /** A key of another client stays untouched. When it has ended, this one is written again. */
  async function refresh() {
    if (socket?.isOpen) return;
    const entry = await read(limits);
    if (!entry) await write(value, 0);
    else if (socket && entry.revision === own.revision) await write(value);
    else if (!socket && entry.lease === own.lease) await renew(cluster, entry, limits);
  }

  async function keep() {
    for (let pauseMs = ttlMs / 3; !end.signal.aborted; ) {
      await (socket?.isOpen ? socket.ended() : sleep(pauseMs, end.signal));
      pauseMs = ttlMs / 3;
      await enqueue(refresh).catch((error) => {
        if (isFinal(error)) end.abort(error);
        pauseMs = ttlMs / 20;
      });
    }
  }

  async function remove() {
    try {
      if (doubtful.size > 0) await read();
      await deleteOwn(cluster, { key, revision: own.revision });
    } finally {
      socket?.close();
    }
  }

  await write(value);
  keep();
  /** @type {Promise<void> | undefined} */
  let released;
  return {
    signal: end.signal,
    set: (next) => enqueue(() => write(next)),
    release() {
      end.abort(new Refused({ code: "released", detail: `the key ${key} was released` }));
      released ??= enqueue(remove);
      return released;
    },
  };
}

/** A key that the member renews. It needs no timer, which a background tab would delay, and ends with its tab. */
class HoldingSocket {
  /** @type {{socket: WebSocket, reports: AsyncGenerator<Entry>, next?: Promise<void>} | undefined} */
  #link;
  #revision = 0;

  /** @param {Cluster} cluster @param {string} key @param {number} ttl */
  constructor(cluster, key, ttl) {
    this.cluster = cluster;
    this.path = pathOf("/kv", { key, hold: true, ttl, claim: newClaim() });
    this.silenceMs = (Math.max(ttl, 2) * 1000 * 2) / 3;
  }

  get isOpen() {
    return Boolean(this.#link);
  }

  /** The claim makes a repetition safe: it disables the earlier socket. @param {Value} value */
  async write(value) {
    const attempt = async (/** @type {string} */ url, /** @type {string} */ token, /** @type {AbortSignal} */ signal) => {
      signal.addEventListener("abort", () => this.close());
      if (this.#link) this.#link.socket.send(value);
      else {
        const socket = connect(url + this.path, token, value);
        this.#link = { socket, reports: messages(socket, undefined, this.silenceMs) };
      }
      for (const before = this.#revision; this.#revision === before; ) await this.#report();
      return { revision: this.#revision };
    };
    return this.cluster.run(attempt, { isRepeatable: true, shareMs: HANDSHAKE_MS });
  }

  async ended() {
    while (this.#link) await this.#report().catch(() => {});
  }

  close() {
    this.#link?.socket.close();
    this.#link = undefined;
  }

  /** Waits for the next message. `write` and `ended` wait for the same one. */
  async #report() {
    const link = this.#link;
    if (!link) throw new Error("the WebSocket was closed");
    link.next ??= link.reports.next().then(
      ({ value }) => {
        link.next = undefined;
        if (this.#link === link) this.#revision = value.revision;
      },
      (error) => {
        if (this.#link === link) this.#link = undefined;
        throw isRefused(error, "lost") ? new Error(error.detail) : error;
      },
    );
    await link.next;
  }
}

/**
 * @typedef {object} Lock
 * @property {string} key
 * @property {number} revision
 * @property {AbortSignal} signal Aborts as soon as the lock may be lost, and after `release`.
 * @property {(key: string, value: Value, options?: PutOptions) => Promise<number>} put Writes only while the lock is held.
 * @property {Client["transaction"]} transaction Commits only while the lock is held.
 * @property {() => Promise<void>} release
 */

/**
 * Waits for a lock. Its TTL has begun after `sentAt`.
 * @param {Cluster} cluster @param {string} name
 * @param {{holder: string, ttl: number, waitMs: number, signal?: AbortSignal}} options
 * @returns {Promise<{key: string, revision: number, ttl: number, sentAt: number}>}
 */
async function acquire(cluster, name, { holder, ttl, waitMs, signal }) {
  signal?.throwIfAborted();
  const [claim, deadline, body] = [newClaim(), now() + waitMs, checkValue(holder)];
  const path = (/** @type {number} */ ms) => pathOf("/lock", { name, ttl, claim, wait: `${Math.ceil(ms)}ms` });
  const rules = { body, signal, isRepeatable: true, timeoutMs: LOCK_REQUEST_MS, shareMs: LOCK_REQUEST_MS };
  let [mayHaveKey, hasWaited] = [false, false];
  path(milliseconds("ttl", ttl));
  try {
    for (;;) {
      await cluster.run(probe, { isRead: true, signal });
      const sentAt = now();
      try {
        const lock = await cluster.send("PUT", path(Math.min(Math.max(deadline - sentAt, 0), 60_000)), rules);
        if (hasWaited || now() - sentAt < (lock.ttl * 1000) / 3) return { ...lock, sentAt };
        // The start of the TTL is unknown after a long wait. The same request restarts it.
        [mayHaveKey, hasWaited] = [true, true];
      } catch (error) {
        if (!(error instanceof RevgateError)) throw error;
        if (error.code === "locked") throw new Refused(error);
        mayHaveKey ||= error instanceof OutcomeUnknown;
        const isFinalStatus = error.status > 0 && error.status < 500 && ![404, 409].includes(error.status);
        const isOver = isFinalStatus || !(isTemporary(error) || ["replaced", "not_found"].includes(error.code));
        if (isOver || now() >= deadline + cluster.timeoutMs) throw error;
      }
    }
  } catch (error) {
    if (!signal?.aborted) throw mayHaveKey && error instanceof Refused && error.status !== 423 ? new OutcomeUnknown(error) : error;
    // A request without a wait leaves the queue, or returns the lock if it was granted meanwhile.
    const leave = cluster.send("PUT", path(0), { body, isRepeatable: true });
    await leave.then((lock) => deleteOwn(cluster, lock)).catch(() => {});
    throw signal.reason;
  }
}

/** @param {Client} client @param {Cluster} cluster @param {Awaited<ReturnType<typeof acquire>>} lock @returns {Lock} */
function keepLock(client, cluster, { key, revision, ttl, sentAt }) {
  const end = new AbortController();
  const { signal } = end;
  const lose = (/** @type {string} */ why) => end.abort(new Refused({ code: "lost", detail: `the lock ${key} ${why}` }));
  const expire = () => lose("may have expired: no renewal has succeeded in time");
  // The last tenth of the TTL allows for a late timer, and for clocks that run at different rates.
  const safeMs = ttl * 900;
  let deadline = sentAt + safeMs;

  async function watchDeadline() {
    while (!signal.aborted && now() < deadline) await sleep(deadline - now(), signal);
    expire();
  }

  async function keepRenewing() {
    for (let began = sentAt; !signal.aborted; ) {
      await sleep(began + safeMs / 3 - now(), signal);
      began = now();
      await renew(cluster, { key, revision }, { signal, timeoutMs: deadline - began, shareMs: safeMs / 4 });
      deadline = began + safeMs;
    }
  }

  async function watchKey() {
    await sleep(LOCK_WATCH_AFTER_MS, signal);
    for await (const state of client.mirror(key, { signal })) {
      if (state.revision >= revision && state.revisions.get(key) !== revision) lose("was deleted or overwritten");
    }
  }

  /** @type {Client["transaction"]} */
  const transaction = (steps, conditions = []) =>
    client.transaction(steps, [...conditions, { key, revision }]).catch((error) => {
      if (error.failed?.some((/** @type {Entry} */ entry) => entry.key === key)) lose("was deleted or overwritten");
      throw error;
    });

  watchDeadline();
  for (const task of [keepRenewing, watchKey]) task().catch((error) => lose(`may be lost: ${error.message}`));
  return {
    key,
    revision,
    get signal() {
      // A busy event loop or a background tab delays the timer.
      if (now() >= deadline) expire();
      return signal;
    },
    transaction,
    async put(name, value, { ifRevision, ttl, ...unknown } = {}) {
      rejectOptions(unknown);
      const conditions = ifRevision === undefined ? [] : [{ key: name, revision: ifRevision }];
      return (await transaction([{ put: name, value: checkValue(value), ttl }], conditions)).revision;
    },
    async release() {
      end.abort(new Refused({ code: "released", detail: `the lock ${key} was released` }));
      await deleteOwn(cluster, { key, revision });
    },
  };
}

/** @param {Cluster} cluster @param {{key: string, revision: number}} own @param {Parameters<Cluster["run"]>[1]} limits */
function renew(cluster, { key, revision }, limits) {
  // A renewal changes no data, so the rules of reads apply.
  return cluster.send("POST", pathOf("/kv", { key, renew: true }), { ...limits, ifRevision: revision, isRead: true });
}

/** Deletes a key, unless it has ended or changed. @param {Cluster} cluster @param {{key: string, revision: number}} own */
async function deleteOwn(cluster, { key, revision }) {
  await cluster.send("DELETE", pathOf("/kv", { key }), { ifRevision: revision }).catch((error) => {
    if (error.code !== "changed") throw error;
  });
}

/** @param {string | string[]} endpoints */
function parseEndpoints(endpoints) {
  const texts = [endpoints].flat().flatMap((text) => String(text).split(","));
  const urls = texts.map((text) => text.trim()).map((text) => (/^(\w+:\/)?\//.test(text) ? text : `http://${text}`));
  const base = globalThis.location?.href;
  if (urls.length === 0 || !endpoints || urls.some((url) => /[@?#]/.test(url) || !URL.canParse(url, base))) {
    throw new TypeError("endpoints must be URLs without a password or a query, such as http://localhost:2379");
  }
  return urls.map((url) => new URL(url, base).href.replace(/^ws/, "http").replace(/\/+$/, ""));
}

/** Names go into the query, where no proxy rewrites them. @param {string} path @param {Record<string, unknown>} query */
function pathOf(path, query) {
  const [[subject, name]] = Object.entries(query);
  if (typeof name !== "string") throw new TypeError(`${subject} must be a string`);
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  return `${path}?${given.map(([field, value]) => `${field}=${encodeURIComponent(String(value))}`).join("&")}`;
}

/** Parses JSON. A value that is not UTF-8 becomes bytes, and such a name `base64:` and its base64. @param {string} text */
function parseJson(text) {
  if (!text.includes('64":')) return JSON.parse(text);
  return JSON.parse(text, (_, item) => {
    if (!item?.key64 && !item?.value64) return item;
    const { key64, value64, ...entry } = item;
    if (key64) entry.key = `base64:${key64}`;
    if (value64) entry.value = Uint8Array.from(atob(value64), (byte) => byte.charCodeAt(0));
    return entry;
  });
}

/** @param {string} text */
function parseLine(text) {
  const line = parseJson(text);
  if (line.type === "error") throw errorOf(line.status, text);
  return line;
}

/** @param {Step | Condition} item */
function encodeValue(item) {
  if (!("value" in item && item.value instanceof Uint8Array)) return item;
  return { ...item, value: undefined, value64: toBase64(item.value) };
}

/** @param {Value} value */
function toBase64(value) {
  const bytes = typeof value === "string" ? new TextEncoder().encode(value) : value;
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

/** @param {Value} value */
function checkValue(value) {
  if (typeof value === "string" || value instanceof Uint8Array) return value;
  throw new TypeError("a value must be a string or a Uint8Array");
}

/** A misspelled condition must not turn into an unconditional write. @param {object} unknown */
function rejectOptions(unknown) {
  for (const name of Object.keys(unknown)) throw new TypeError(`unknown option: ${name}`);
}

/** @param {string} name @param {number} seconds */
function milliseconds(name, seconds) {
  if (Number.isFinite(seconds) && seconds > 0) return seconds * 1000;
  throw new TypeError(`${name} must be a positive number of seconds`);
}

/** @type {(step: Record<string, unknown>) => unknown} */
const keyOf = (step) => step.put ?? step.add ?? step.delete;
/** @type {(error: unknown, ...codes: string[]) => boolean} */
const isRefused = (error, ...codes) => error instanceof Refused && codes.includes(error.code);
/** @type {(error: unknown) => boolean} */
const isTemporary = (error) => error instanceof OutcomeUnknown || isRefused(error, "unreachable", "unavailable");
/** @type {(error: unknown) => boolean} */
const isFinal = (error) => isRefused(error, "unauthenticated", "forbidden", "bad_request");
/** @type {(code: string) => (error: unknown) => Promise<never> | undefined} */
const ignore = (code) => (error) => (isRefused(error, code) ? undefined : Promise.reject(error));
const now = () => performance.now();
/** `crypto.randomUUID` is missing on pages without TLS. */
const newClaim = () => crypto.getRandomValues(new Uint32Array(4)).join("-");
/** A longer delay would overflow, and fire at once. @type {(action: () => void, ms: number) => any} */
const startTimer = (action, ms) => setTimeout(action, Math.min(Math.max(Math.ceil(ms), 0), 2 ** 31 - 1));
/** Resolves early if the signal aborts. @type {(ms: number, signal?: AbortSignal) => Promise<void>} */
const sleep = (ms, signal) => within(ms, signal, () => new Promise(() => {})).catch(() => {});
/** @type {(firstMs: number, failures: number, maxMs: number, signal?: AbortSignal) => Promise<void>} */
const backOff = (firstMs, failures, maxMs, signal) => sleep(Math.random() * Math.min(firstMs * 2 ** failures, maxMs), signal);

/**
 * Runs an action. After `ms`, or when `signal` aborts, aborts the action and fails without waiting for it.
 * @template T @param {number} ms @param {AbortSignal | undefined} signal @param {(signal: AbortSignal) => Promise<T>} action
 * @returns {Promise<T>}
 */
async function within(ms, signal, action) {
  signal?.throwIfAborted();
  const limit = new AbortController();
  const abort = () => limit.abort(signal?.reason);
  const timer = startTimer(() => limit.abort(new Error("the server is silent")), ms);
  signal?.addEventListener("abort", abort);
  try {
    return await new Promise((resolve, reject) => {
      limit.signal.addEventListener("abort", () => reject(limit.signal.reason));
      action(limit.signal).then(resolve, reject);
    });
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
}
