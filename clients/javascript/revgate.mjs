// @ts-check
// A client of revgate for browsers and Node.js 26, in one file. clients/javascript/README.md describes each call.
//
//     const client = new Client("http://localhost:2379");
//     await client.put("settings/color", "blue");
//     for await (const state of client.mirror("settings/")) console.log(state.keys);

/**
 * @typedef {string | Uint8Array} Value Text, or bytes if the value is not UTF-8.
 * @typedef {string | string[]} Names
 * @typedef {{key: string, value: Value, revision: number, created: number, version: number, lease?: string}} Entry
 * @typedef {{keys?: Names, match?: Names}} Selection Single keys beside the prefixes, and patterns for the names after a prefix.
 * @typedef {{revision?: number, stale?: boolean}} ReadOptions With `stale`, a member responds without asking the leader.
 * @typedef {{replace?: boolean, revision?: number, leases?: "keep" | "drop" | "drop_ended", except?: string[]}} CopyOptions
 * @typedef {{revision: number, created: number, updated: number, deleted: number}} Copied The counts are keys of the destination.
 * @typedef {{ca?: Value | Value[], cert?: Value, key?: Value}} Tls The contents of PEM files.
 * @typedef {{idempotencyKey?: string}} WriteOptions Calls with the same key take effect once, and get the same result.
 * @typedef {WriteOptions & {ifRevision?: number, ttl?: number}} PutOptions With `ifRevision: 0`, the key must not exist.
 * @typedef {{key: string} & ({revision: number} | {value: Value} | {exists: boolean} | {unchanged_since: number})} Condition
 * @typedef {{put: string, value: Value, ttl?: number, lease?: string} | {delete: string} | {get: string}
 *   | {add: string, value: number | bigint, ttl?: number} | {move: string, to: string, replace?: boolean}
 *   | ({copy: string, to: string} & CopyOptions)} Step
 * @typedef {{revision: number, results: (Partial<Entry & {keys: Entry[], updated: number, deleted: number, omitted: true}> | null)[]}} Committed
 *
 * @typedef {({type: "put"} & Entry) | ({type: "delete", key: string, revision: number} & Partial<Entry>)} Version
 * @typedef {Version & {time?: string, user?: string, prev?: Entry, more: boolean}} Change With `more`, the revision has further changes.
 *
 * @typedef {object} State
 * @property {ReadonlyMap<string, Value>} keys The folder at `revision`. Both maps change when you take the next state.
 * @property {ReadonlyMap<string, number>} revisions The revision of each key, for `ifRevision`.
 * @property {number} revision 0 until the folder was read.
 * @property {string | null} stale Why the store may have moved on, or null if the state is current.
 *
 * @typedef {{name: string, password: string}} Login
 * @typedef {{status?: number, code: string, detail: string, failed?: Partial<Entry>[]}} Problem
 */

const IS_BROWSER = !globalThis.process?.versions?.node;
/** The server confirms a watch every second. After this silence, the connection counts as lost. */
const SILENCE_MS = 4000;
/** Chromium delays a handshake by up to 5 s if many are pending or have failed. */
const HANDSHAKE_MS = 10_000;
/** A mirror or a watch checks its connection at this interval. */
const TICK_MS = 250;
/** Without a tick or a message for this time, the program was blocked or paused. A background tab has only the messages. */
const STALL_MS = IS_BROWSER ? 2000 : 2 * TICK_MS;
/** A mirror holds a state back for at most this time while it catches up, and then sets `stale`. */
const CATCH_UP_MS = 1000;
/** If this much text has waited for a mirror, more may wait on the way. A browser delivers one message at a time. */
const BACKLOG_CHARS = IS_BROWSER ? 1 : 16 << 10;
/** With this much unread text, a watch closes its connection and resumes later, because a WebSocket has no flow control. */
const UNREAD_CHARS_MAX = 4 << 20;
/** No response or line of a member is this long. */
const TEXT_CHARS_MAX = 256 << 20;
/** Node.js closes a connection that is idle for this time, before a NAT or a proxy forgets it. */
const IDLE_MS = 5000;
/** The server's limit for a page of a list. */
const PAGE_KEYS_MAX = 10_000;
/** After this silence, a read precedes a write without a key, so that a dead member does not make the outcome unknown. */
const PROBE_AFTER_MS = 20;
/** Time for the first attempt of a request that can be repeated, however long the timeout is. */
const ATTEMPT_MS_MAX = 5000;
/** The longest time for which the store records the result of an idempotency key. */
const RECORD_MS_MAX = 600_000;
/** The record of a generated key outlives the timeout by this time, so that the caller can go on. */
const RECORD_EXTRA_MS = 60_000;
/** No attempt begins this close to the end of its record, because it could arrive after that end. */
const RECORD_MARGIN_MS = 15_000;
/** A client remembers this many keys whose outcomes are unknown. */
const UNSETTLED_MAX = 10_000;
/** A waiter repeats its request at this interval, and so leaves a frozen member. Its claim keeps its place. */
const LOCK_REQUEST_MS = 5000;
/** Further requests wait in a queue. A browser has six connections for a host, and delays many pending handshakes. */
const REQUESTS_MAX = IS_BROWSER ? 4 : 16;
/** With this code, a close frame deletes no held key, and gives up no place in the queue of a lock. */
const CLOSE_KEEPING = 4307;
const EXPIRED = { code: "expired", detail: "the store may have forgotten the idempotency key, so the write is not repeated" };
const SOCKET_FAILED = "the WebSocket has failed: the server is unreachable, or refuses this origin";
const FOREIGN_RESPONSE = "the response is not one of revgate's API";
const SILENT = "the server is silent";
const BEHIND = "the mirror is catching up";
/** The reason with which a stream leaves a sound connection. */
const RECONNECT = Symbol("reconnect");

export class RevgateError extends Error {
  /** @param {Problem} problem */
  constructor({ status = 0, code, detail, failed }) {
    super(status ? `status ${status}: ${detail} (${code})` : detail);
    /** The HTTP status, or 0 without a response. */
    this.status = status;
    this.code = code;
    this.detail = detail;
    /** The keys whose conditions did not hold, with their current revisions. */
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
  /**
   * The option with which the same call learns the outcome. It is missing if a repetition could write twice.
   * @type {string | undefined}
   */
  idempotencyKey;
}

export class Client {
  #cluster;
  #updates;

  /**
   * @param {string | string[]} endpoints URL of a proxy, or those of the members, also separated by commas.
   * @param {{user?: string, password?: string, token?: string, tokenFile?: string, timeout?: number, tls?: Tls}} options
   */
  constructor(endpoints, options = {}) {
    const { timeout = 10, tls } = checkOptions(options, "user", "password", "token", "tokenFile", "timeout", "tls");
    const timeoutMs = milliseconds("timeout", timeout);
    const urls = parseEndpoints(endpoints);
    const network = new Network(urls, tls);
    this.#cluster = new Cluster(urls, network, tokensFor(options, network, timeoutMs), timeoutMs);
    this.#updates = new Updates(this.#cluster);
  }

  /**
   * Returns a token that the store accepts, for the option `token` of a later client. It is empty without a login.
   * @returns {Promise<string>}
   */
  async token() {
    return (await this.#cluster.queued(this.#cluster.probe, { isRead: true })).token;
  }

  /** @param {string} key @param {ReadOptions} options @returns {Promise<Entry | undefined>} */
  async get(key, options = {}) {
    return this.#cluster.get(key, readQuery(checkOptions(options, "revision", "stale")));
  }

  /** Returns the revision. @param {string} key @param {Value} value @param {PutOptions} options */
  async put(key, value, options = {}) {
    const { ifRevision, ttl, idempotencyKey } = checkOptions(options, "ifRevision", "ttl", "idempotencyKey");
    return (await this.#cluster.write(key, checkValue(value), { ifRevision, ttl }, { idempotencyKey })).revision;
  }

  /** Returns true if the key existed. @param {string} key @param {WriteOptions & {ifRevision?: number}} options */
  async delete(key, options = {}) {
    const { ifRevision, idempotencyKey } = checkOptions(options, "ifRevision", "idempotencyKey");
    return (await this.#cluster.write(key, undefined, { ifRevision }, { idempotencyKey })).existed;
  }

  /**
   * Replaces a value with the result of `change`, which runs again after each conflict. Keeps the lease without `ttl`.
   * @param {string} key @param {(old: Value | undefined) => Value | Promise<Value>} change
   * @param {{ttl?: number}} options @returns {Promise<Entry>}
   */
  async update(key, change, options = {}) {
    const { ttl } = checkOptions(options, "ttl");
    return this.#updates.run(checkKey(key), change, ttl);
  }

  /**
   * Returns the entries at one revision. With `limit`, the result has `next` if more may follow: pass it to the next call.
   * @param {Names} prefix @param {Selection & ReadOptions & {limit?: number, next?: string}} options
   * @returns {Promise<{entries: Entry[], revision: number, next?: string}>}
   */
  async list(prefix, options = {}) {
    const { revision, limit, next } = checkOptions(options, "keys", "match", "revision", "limit", "next", "stale");
    const path = selectionPath(prefix, options) + readQuery(options);
    const read = () => readPages(this.#cluster, path, "keys", limit, next === undefined ? next : checkName("next", next));
    const { items, ...position } = await (revision || next ? read() : this.#repeatAfterCompaction(read));
    return { entries: items, ...position };
  }

  /**
   * Returns the versions and deletions of a key that are not compacted, newest first.
   * @param {string} key @param {{limit?: number}} options @returns {Promise<Change[]>}
   */
  async history(key, options = {}) {
    const { limit } = checkOptions(options, "limit");
    const path = pathOf("/kv", { key, history: true });
    try {
      const { items } = await this.#repeatAfterCompaction(() => readPages(this.#cluster, path, "history", limit));
      return items.map(({ deleted, ...version }) => ({ type: deleted ? "delete" : "put", ...version, more: false }));
    } catch (error) {
      if (isRefused(error, "not_found")) return [];
      throw error;
    }
  }

  /**
   * Copies a key, or a folder with its slash, in one revision.
   * @param {string} source @param {string} to @param {CopyOptions & WriteOptions & {conditions?: Condition[]}} options
   */
  async copy(source, to, options = {}) {
    const { replace, revision, leases, except } = checkOptions(options, "replace", "revision", "leases", "except", "conditions", "idempotencyKey");
    if (revision !== undefined) checkInteger("revision", revision, 1);
    if (except !== undefined && !Array.isArray(except)) throw new TypeError("except must be an array of names");
    return this.#transfer({ copy: checkName("source", source), to, replace, revision, leases, except }, options);
  }

  /**
   * Renames a key, or a folder with its slash, in one revision.
   * @param {string} source @param {string} to @param {WriteOptions & {replace?: boolean, conditions?: Condition[]}} options
   */
  async move(source, to, options = {}) {
    const { replace } = checkOptions(options, "replace", "conditions", "idempotencyKey");
    return this.#transfer({ move: checkName("source", source), to, replace }, options);
  }

  /** @param {Step[]} steps @param {Condition[]} conditions @param {WriteOptions} options @returns {Promise<Committed>} */
  async transaction(steps, conditions = [], options = {}) {
    return this.#cluster.commit(steps, conditions, checkOptions(options, "idempotencyKey"));
  }

  /**
   * Returns the sum, as a bigint if a number would round it. `ttl` applies only if the call creates the key.
   * @param {string} key @param {number | bigint} amount @param {WriteOptions & {ttl?: number}} options
   */
  async add(key, amount = 1, options = {}) {
    const { ttl, idempotencyKey } = checkOptions(options, "ttl", "idempotencyKey");
    const step = { add: checkKey(key), value: checkAmount(amount), ttl };
    const sum = BigInt(String((await this.#cluster.commit([step], [], { idempotencyKey })).results[0]?.value));
    return Number.isSafeInteger(Number(sum)) ? Number(sum) : sum;
  }

  /**
   * Yields the newest state whenever it has changed, or has become stale or current. Throws if access is refused.
   * The state has the `keys`, and those keys of each prefix whose further name fits a pattern in `match`, if given.
   * @param {Names} prefix @param {Selection & {signal?: AbortSignal}} options @returns {AsyncGenerator<State>}
   */
  mirror(prefix, options = {}) {
    const { signal } = checkOptions(options, "keys", "match", "signal");
    return new Feed(new Mirror(this.#cluster, selectionPath(prefix, options), { isStrict: true }), signal);
  }

  /**
   * Yields every change after `since`, once and in order. Throws if access is refused, or if changes are lost.
   * @param {Names} prefix @param {Selection & {since?: number, prev?: boolean, stale?: boolean, signal?: AbortSignal}} options
   * @returns {AsyncGenerator<Change>}
   */
  watch(prefix, options = {}) {
    const { since, prev, stale, signal } = checkOptions(options, "keys", "match", "since", "prev", "stale", "signal");
    if (since !== undefined) checkInteger("since", since, 0);
    const path = selectionPath(prefix, options) + switchQuery("prev", prev);
    return new Feed(new Watch(this.#cluster, path, since, switchQuery("stale", stale)), signal);
  }

  /** Writes a key, and keeps it alive. @param {string} key @param {Value} value @param {{ttl?: number}} options */
  async hold(key, value, options = {}) {
    const { ttl = 10 } = checkOptions(options, "ttl");
    return hold(this.#cluster, checkKey(key), value, milliseconds("ttl", ttl));
  }

  /**
   * Acquires a lock. Waits for `wait` seconds, by default without a limit, or until `signal` aborts.
   * @param {string} name @param {{holder?: string, ttl?: number, wait?: number, signal?: AbortSignal}} options
   */
  async lock(name, options = {}) {
    const { holder = "", ttl = 10, wait = Infinity, signal } = checkOptions(options, "holder", "ttl", "wait", "signal");
    milliseconds("ttl", ttl);
    const waitMs = wait === 0 || wait === Infinity ? wait : milliseconds("wait", wait);
    return keepLock(this.#cluster, await acquire(this.#cluster, name, { holder, ttl, waitMs, signal }));
  }

  /**
   * @param {Step & {to: string}} step @param {WriteOptions & {conditions?: Condition[]}} options
   * @returns {Promise<Copied>}
   */
  async #transfer(step, { conditions = [], idempotencyKey }) {
    checkName("to", step.to);
    const { revision, results } = await this.#cluster.commit([step], conditions, { idempotencyKey });
    const { created = 0, updated = 0, deleted = 0 } = results[0] ?? {};
    return { revision, created, updated, deleted };
  }

  /** @template T @param {() => Promise<T>} read */
  async #repeatAfterCompaction(read) {
    const deadline = now() + this.#cluster.timeoutMs;
    for (let failures = 0; ; failures++) {
      try {
        return await read();
      } catch (error) {
        if (!isRefused(error, "compacted") || now() >= deadline) throw error;
      }
      await backOff(5, failures, 500);
    }
  }
}

/**
 * Like `Client.mirror`, but retries after every error, and calls `login` whenever the server asks for a login.
 * @param {string | string[]} endpoints A ws:// or wss:// endpoint selects a WebSocket, as the option `socket` does.
 * @param {Names} folder
 * @param {Selection & {login?: () => Login | Promise<Login>, signal?: AbortSignal, socket?: boolean, tls?: Tls}} options
 * @returns {AsyncGenerator<State>}
 */
export function mirror(endpoints, folder, { keys, match, login, signal, socket = false, tls } = {}) {
  const urls = [endpoints].flat().map((url) => url.replace(/\/$/, ""));
  const network = new Network(urls, tls);
  const tokens = new Tokens(login && (async (url) => logIn(network, url, await login(), SILENCE_MS, signal)), "");
  const access = { endpoints: () => urls, network, tokens };
  return new Feed(new Mirror(access, selectionPath(folder, { keys, match }), { socket }), signal);
}

/**
 * Reads up to `limit` items of a list or a history. `next` is the token of a page.
 * @param {Cluster} cluster @param {string} path @param {"keys" | "history"} field @param {number} [limit] @param {string} [next]
 * @returns {Promise<{items: any[], revision: number, next?: string}>}
 */
async function readPages(cluster, path, field, limit, next) {
  const wanted = limit === undefined ? Infinity : checkInteger("limit", limit, 1);
  const items = [];
  for (;;) {
    const position = next ? `&continue=${encodeURIComponent(next)}` : "";
    const page = await cluster.send(`${path}&limit=${Math.min(wanted - items.length, PAGE_KEYS_MAX)}${position}`, { field });
    items.push(...page[field]);
    next = new URLSearchParams(page.next).get("continue") ?? undefined;
    if (!next) return { items, revision: page.revision };
    if (items.length >= wanted) return { items, revision: page.revision, next };
  }
}

/**
 * @typedef {object} Turns The updates of one key.
 * @property {Promise<void>} last Resolves at the end of the last turn in the queue.
 * @property {number} calls
 * @property {number} attemptedAt The start of the last attempt.
 * @property {number} advancedAt The end of the last turn without a conflict or an outage.
 * @property {RevgateError} [failure] The last conflict or outage since then.
 */

/** Runs the updates of a client. Those of one key take turns, or all but one would conflict in each round. */
class Updates {
  /** @type {Map<string, Turns>} */
  #keys = new Map();
  #cluster;

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster;
  }

  /** @param {string} key @param {(old: Value | undefined) => Value | Promise<Value>} change @param {number} [ttl] */
  async run(key, change, ttl) {
    const turns = this.#keys.get(key) ?? { last: Promise.resolve(), calls: 0, attemptedAt: 0, advancedAt: 0 };
    this.#keys.set(key, turns);
    turns.calls++;
    try {
      return await this.#repeat(turns, (endTurn, seen) => this.#attempt(key, change, ttl, endTurn, seen));
    } finally {
      if (--turns.calls === 0) this.#keys.delete(key);
    }
  }

  /** @param {Turns} turns @param {(endTurn: () => void, seen?: Partial<Entry>) => Promise<Entry>} attempt */
  async #repeat(turns, attempt) {
    let deadline = now() + this.#cluster.timeoutMs;
    for (let conflicts = 0; ; conflicts++) {
      const queuedAt = now();
      const endTurn = await takeTurn(turns);
      // The wait does not count for as long as other updates have made progress.
      deadline += Math.max(turns.advancedAt - queuedAt, 0);
      const { failure } = turns;
      if (failure && now() >= deadline) {
        endTurn(failure);
        throw new Refused(failure);
      }
      // A conflict shows the current entry. Without a read, this attempt gets ahead of a client that would win each round.
      const seen = queuedAt < turns.attemptedAt ? failure?.failed?.[0] : undefined;
      turns.attemptedAt = now();
      try {
        return await attempt(endTurn, seen);
      } catch (error) {
        const isConflict = isRefused(error, "changed");
        if (error instanceof RevgateError && (isConflict || isTemporary(error))) endTurn(error);
        if (!isConflict || now() >= deadline) throw error;
      } finally {
        endTurn();
      }
      await backOff(5, conflicts, 500);
    }
  }

  /**
   * @param {string} key @param {(old: Value | undefined) => Value | Promise<Value>} change @param {number | undefined} ttl
   * @param {() => void} endTurn @param {Partial<Entry>} [seen] @returns {Promise<Entry>}
   */
  async #attempt(key, change, ttl, endTurn, seen) {
    const old = seen?.value === undefined ? await this.#cluster.get(key) : /** @type {Entry} */ (seen);
    const changed = change(old?.value);
    // A `change` that hangs must not stop the other updates. The condition keeps its late write safe.
    const timer = startTimer(endTurn, this.#cluster.timeoutMs);
    const value = checkValue(await Promise.resolve(changed).finally(() => clearTimeout(timer)));
    const guarded = { ifRevision: old?.revision ?? 0, ttl, lease: ttl === undefined ? old?.lease : undefined };
    const { revision, lease } = await this.#cluster.write(key, value, guarded);
    const [created, version] = old ? [old.created, old.version + 1] : [revision, 1];
    return { key, value, revision, created, version, ...(lease && { lease }) };
  }
}

/**
 * Waits for the earlier turns. Returns a function whose first call ends this turn.
 * @param {Turns} turns @returns {Promise<(failure?: RevgateError) => void>}
 */
async function takeTurn(turns) {
  const earlier = turns.last;
  /** @type {(() => void) | undefined} */
  let pass;
  turns.last = new Promise((resolve) => {
    pass = resolve;
  });
  await earlier;
  return (failure) => {
    if (!pass) return;
    turns.failure = failure;
    if (!failure) turns.advancedAt = now();
    pass();
    pass = undefined;
  };
}

/** The current token. Concurrent calls share one login. */
class Tokens {
  /** True for a token file, which may be replaced a moment after its token has expired. */
  mayRecover = false;
  /** The result of `current`, once it has one. It saves each request a timer. @type {string | undefined} */
  known;

  /** @param {(url: string) => Promise<string>} [obtain] @param {string} [first] */
  constructor(obtain, first) {
    this.obtain = obtain;
    this.current = first === undefined ? undefined : Promise.resolve(first);
    this.known = first;
  }

  /** @param {string} url */
  get(url) {
    if (!this.current && this.obtain) {
      const token = this.obtain(url);
      this.current = token;
      const remember = (/** @type {string} */ text) => {
        if (this.current === token) this.known = text;
      };
      token.then(remember, () => this.discard(token));
    }
    return this.current ?? Promise.resolve("");
  }

  /** Discards a token that the server has refused. Returns true if another may work. @param {Promise<string>} token */
  discard(token) {
    if (this.obtain && this.current === token) [this.current, this.known] = [undefined, undefined];
    return Boolean(this.obtain);
  }

  /** Returns true if an error ends work that has been running, such as renewals. @param {unknown} error */
  isFinal(error) {
    return isDenied(error) && !(this.mayRecover && isRefused(error, "unauthenticated"));
  }
}

/**
 * @param {{user?: string, password?: string, token?: string, tokenFile?: string}} options @param {Network} network
 * @param {number} timeoutMs
 */
function tokensFor({ user, password, token, tokenFile }, network, timeoutMs) {
  const given = [password, token, tokenFile].filter((option) => option !== undefined);
  if (given.length > 1 || (user === undefined) !== (password === undefined)) {
    throw new TypeError("give either user and password, or token, or tokenFile");
  }
  if (tokenFile !== undefined && IS_BROWSER) throw new TypeError("tokenFile needs Node.js");
  if (tokenFile !== undefined) return Object.assign(new Tokens(() => readToken(tokenFile)), { mayRecover: true });
  if (user === undefined || password === undefined) return new Tokens(undefined, checkToken(token ?? ""));
  return new Tokens((url) => logIn(network, url, { name: user, password: String(password) }, timeoutMs));
}

/** @param {Network} network @param {string} url @param {Login} login @param {number} timeoutMs @param {AbortSignal} [signal] */
async function logIn(network, url, login, timeoutMs, signal) {
  const request = { method: "POST", body: JSON.stringify(login), field: "token" };
  try {
    const { token } = await within(timeoutMs, signal, (limit) => network.exchange(httpUrl(url), "/v3/auth/authenticate", "", limit, request));
    return checkToken(token);
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    if (error.detail.includes("authentication is not enabled")) return "";
    if (error.status === 429) throw new Refused({ ...error, status: 503, code: "unavailable" });
    throw error.status === 400 ? new Refused({ ...error, status: 401, code: "unauthenticated" }) : error;
  }
}

/** @param {string} path */
async function readToken(path) {
  const { readFile } = process.getBuiltinModule("node:fs/promises");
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

/** Runs a limited number of actions at a time, in the order of their arrival. */
class Queue {
  #free;
  /** @type {((_?: unknown) => void)[]} */
  #waiting = [];
  #heardAt = 0;

  /** @param {number} width */
  constructor(width) {
    this.#free = width;
  }

  /**
   * Refuses an action that has waited while no member has responded for `waitMs`.
   * @template T @param {() => Promise<T>} action
   */
  async run(action, waitMs = Infinity) {
    const began = now();
    if (this.#free > 0) this.#free--;
    else await new Promise((resolve) => this.#waiting.push(resolve));
    try {
      if (now() - Math.max(began, this.#heardAt) > waitMs) {
        throw new Refused({ code: "unreachable", detail: "earlier calls have failed until the timeout" });
      }
      const outcome = await action();
      this.#heardAt = now();
      return outcome;
    } catch (error) {
      if (error instanceof Refused && !isTemporary(error)) this.#heardAt = now();
      throw error;
    } finally {
      const next = this.#waiting.shift();
      if (next) next();
      else this.#free++;
    }
  }
}

/**
 * @typedef {object} HttpRequest
 * @property {string} [method]
 * @property {Record<string, string>} headers
 * @property {string} [body]
 * @property {boolean} [allowsCookies] True for a watch without a login of its own, which a cookie may authorize.
 * @property {(text: string) => void} [onText] Gets the body of a successful response in parts. It must not throw.
 *
 * @typedef {{status: number, text: string}} HttpResponse
 * @typedef {{method?: string, body?: string, ifRevision?: number, idempotencyKey?: string, field?: string}} Exchange
 */

/** HTTP and WebSockets of a page. The browser manages the connections. */
class BrowserTransport {
  /** @param {string} url @param {string} path @param {HttpRequest} request @param {Limit} limit @returns {Promise<HttpResponse>} */
  async send(url, path, { method, headers, body, allowsCookies, onText }, { signal }) {
    // "no-store" would cost a preflight for each write.
    const cache = method === "POST" ? "default" : "no-store";
    // Without "omit", status 401 would open the browser's password dialog.
    const credentials = allowsCookies ? "same-origin" : "omit";
    const redirect = onText ? "follow" : "manual";
    const response = await fetch(url + path, { method, headers, body, signal, cache, credentials, redirect });
    if (!onText || !response.ok || !response.body) return { status: response.status, text: await response.text() };
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let part = await reader.read(); !part.done; part = await reader.read()) onText(part.value);
    return { status: response.status, text: "" };
  }

  /** @param {string} url @param {string} path @param {string[]} protocols */
  openSocket(url, path, protocols) {
    return new WebSocket(new URL(url + path, location.href).href.replace(/^http/, "ws"), protocols);
  }

  /** Resolves after the messages that have arrived. A background tab would delay a timer. @returns {Promise<unknown>} */
  poll() {
    const { port1, port2 } = new MessageChannel();
    port2.postMessage(null);
    return new Promise((resolve) => {
      port1.onmessage = () => resolve(port1.close());
    });
  }
}

/**
 * HTTP/1.1 and WebSockets of Node.js. An aborted request ends its connection, which `fetch` does not do with HTTP/2.
 * Bundlers for browsers would try to resolve an import, so the modules come from `getBuiltinModule`.
 */
class NodeTransport {
  /** @type {Map<string, {agent: any, open: (path: string, method: string, headers: string[]) => any}>} */
  #pools = new Map();
  #secureContext;

  /** @param {Tls} [tls] */
  constructor(tls) {
    this.#secureContext = tls === undefined ? undefined : secureContextOf(tls);
  }

  /** @param {string} url @param {string} path @param {HttpRequest} request @param {Limit} limit @returns {Promise<HttpResponse>} */
  send(url, path, { method = "GET", headers, body = "", onText }, limit) {
    return new Promise((resolve, reject) => {
      const fields = Object.entries(headers).flat();
      if (method !== "GET") fields.push("Content-Length", String(Buffer.byteLength(body)));
      /** @type {import("node:http").ClientRequest} */
      const request = this.#pool(url).open(path, method, fields);
      limit.onAbort = () => request.destroy();
      let isUnsent = !request.reusedSocket;
      if (isUnsent) whenConnected(request, () => (isUnsent = false));
      const fail = (/** @type {any} */ error) => reject(Object.assign(error.errors?.[0] ?? error, { isUnsent }));
      request.on("error", fail).on("response", (response) => {
        const status = response.statusCode ?? 0;
        let text = "";
        const collect = (/** @type {string} */ part) => {
          limit.isReceiving = true;
          if (text.length + part.length <= TEXT_CHARS_MAX) text += part;
          else limit.abort(new Error(FOREIGN_RESPONSE));
        };
        response.setEncoding("utf8").on("data", onText && isSuccess(status) ? onText : collect);
        response.on("error", fail).on("end", () => resolve({ status, text }));
      });
      request.end(body);
    });
  }

  /**
   * Opens a WebSocket through the pool, so that it has the option `tls`, and ends with `signal` even if its peer is silent.
   * @param {string} url @param {string} path @param {string[]} protocols @param {AbortSignal} signal
   */
  openSocket(url, path, protocols, signal) {
    const pool = this.#pool(httpUrl(url));
    /** The interface `Dispatcher` of undici. @type {(options: {headers: object}, handler: any) => void} */
    const dispatch = ({ headers }, handler) => {
      if (signal.aborted) return handler.onResponseError(null, new Error(SOCKET_FAILED));
      const request = pool.open(path, "GET", [...Object.entries(headers).flat(), "Connection", "Upgrade", "Upgrade", "websocket"]);
      signal.addEventListener("abort", () => request.destroy());
      request.on("error", (/** @type {Error} */ error) => handler.onResponseError(null, error));
      request.on("response", () => request.destroy(new Error(SOCKET_FAILED)));
      request.on("upgrade", (/** @type {any} */ response, /** @type {import("node:net").Socket} */ socket, /** @type {Buffer} */ head) => {
        signal.addEventListener("abort", () => socket.destroy());
        socket.unshift(head);
        handler.onRequestUpgrade({ rawHeaders: response.rawHeaders }, response.statusCode, response.headers, socket);
      });
      request.end();
    };
    return new WebSocket(url + path, /** @type {any} */ ({ protocols, dispatcher: { dispatch } }));
  }

  /** Closes the idle connections to an endpoint. @param {string} url */
  closeIdle(url) {
    const idle = Object.values(this.#pools.get(httpUrl(url))?.agent.freeSockets ?? {}).flat();
    for (const socket of idle) socket.destroy();
  }

  /** Resolves after Node.js has polled its sockets, which it does between two turns of the event loop. */
  poll() {
    return new Promise((resolve) => setImmediate(() => setImmediate(resolve)));
  }

  /** @param {string} url */
  #pool(url) {
    const known = this.#pools.get(url);
    if (known) return known;
    const address = new URL(url);
    const { protocol, hostname: host, port } = process.getBuiltinModule("node:url").urlToHttpOptions(address);
    /** @type {any} */
    const http = process.getBuiltinModule(protocol === "https:" ? "node:https" : "node:http");
    // The global agent has `proxyEnv` if the program runs with --use-env-proxy.
    const proxyEnv = http.globalAgent.options?.proxyEnv;
    // Otherwise, each connection would create its own context.
    if (protocol === "https:") this.#secureContext ??= secureContextOf({});
    const agent = new http.Agent({ keepAlive: true, timeout: IDLE_MS, secureContext: this.#secureContext, proxyEnv });
    const [base, authority] = [address.pathname.replace(/\/$/, ""), address.host];
    /** An array of headers saves the work of `setHeader`. @type {(path: string, method: string, headers: string[]) => any} */
    const open = (path, method, headers) => http.request({ agent, host, port, method, path: base + path, headers: ["Host", authority, ...headers] });
    this.#pools.set(url, { agent, open });
    return { agent, open };
  }
}

/** Runs an action as soon as a request with a new connection may reach the server. @param {any} request @param {() => void} action */
function whenConnected(request, action) {
  request.once("socket", (/** @type {import("node:tls").TLSSocket} */ socket) => {
    if (socket.connecting) socket.once(socket.encrypted ? "secureConnect" : "connect", action);
    else action();
  });
}

/** @param {Tls} tls @returns {object} */
function secureContextOf(tls) {
  const { ca, cert, key } = checkOptions(tls, "ca", "cert", "key");
  if ((cert === undefined) !== (key === undefined)) throw new TypeError("tls needs both cert and key, or neither");
  // Node.js would ignore a file name in `ca`, and then trust no server.
  const isPem = (/** @type {Value} */ text) => Buffer.from(checkValue(text)).includes("-----BEGIN ");
  if (![ca, cert, key].flat().every((text) => text === undefined || isPem(text))) {
    throw new TypeError("ca, cert and key of tls must be the contents of PEM files, not their names");
  }
  try {
    return process.getBuiltinModule("node:tls").createSecureContext(/** @type {object} */ ({ ca, cert, key }));
  } catch (/** @type {any} */ error) {
    throw new TypeError(`cert and key of tls must be a certificate and its unencrypted key: ${error.message}`);
  }
}

/** Sends single requests to revgate's API, and opens its WebSockets. */
class Network {
  /** The endpoints whose last socket has failed. @type {Set<string>} */
  #failed = new Set();
  #transport;

  /** @param {string[]} urls @param {Tls} [tls] */
  constructor(urls, tls) {
    if (tls !== undefined && IS_BROWSER) throw new TypeError("tls needs Node.js");
    if (tls !== undefined && !urls.every((url) => httpUrl(url).startsWith("https:"))) {
      throw new TypeError("tls needs endpoints that begin with https://");
    }
    this.#transport = IS_BROWSER ? new BrowserTransport() : new NodeTransport(tls);
  }

  /**
   * Sends one request, and returns its JSON. A response without `field` does not come from revgate.
   * @param {string} url @param {string} path @param {string} token @param {Limit} limit @param {Exchange} request
   */
  async exchange(url, path, token, limit, { method, body, ifRevision, idempotencyKey, field = "revision" } = {}) {
    const headers = headersFor(token);
    if (ifRevision !== undefined) headers["If-Match"] = String(ifRevision);
    if (idempotencyKey) headers["Idempotency-Key"] = JSON.stringify(idempotencyKey);
    const { status, text } = await this.#transport.send(url, path, { method, headers, body }, limit);
    if (!isSuccess(status)) throw errorOf(status, text);
    const result = tryJson(text);
    if (result?.[field] === undefined) throw new Error(FOREIGN_RESPONSE);
    return result;
  }

  /**
   * Passes a streamed response to `onText` until its end.
   * @param {string} url @param {string} path @param {string} token @param {Limit} limit
   * @param {Pick<HttpRequest, "allowsCookies" | "onText">} request
   */
  async stream(url, path, token, limit, request) {
    const { status, text } = await this.#transport.send(url, path, { headers: headersFor(token), ...request }, limit);
    if (!isSuccess(status)) throw errorOf(status, text);
  }

  /**
   * Opens a WebSocket. Firefox delays each one longer after each failed handshake, by up to a minute. After a failure,
   * a page therefore first asks over HTTP if a member is there.
   * @param {string} url @param {string} path @param {string} token @param {Limit} limit
   */
  async connect(url, path, token, limit) {
    if (IS_BROWSER && this.#failed.has(url)) {
      await this.exchange(httpUrl(url), pathOf("/kv", { key: "-", meta: true }), token, limit).catch((error) => {
        if (!(error instanceof Refused) || isTemporary(error)) throw error;
        if (error.code === "unexpected") throw new Refused({ ...error, code: "unreachable" });
      });
    }
    limit.signal.throwIfAborted();
    const socket = this.#transport.openSocket(url, path, token ? ["Bearer", token] : [], limit.signal);
    socket.addEventListener("open", () => this.#failed.delete(url));
    // A member that breaks a socket will probably fail the next handshake.
    socket.addEventListener("error", () => this.#failed.add(url));
    return socket;
  }

  /** Makes the next request use a new connection. What has ended one connection has probably ended the idle ones. @param {string} url */
  distrust(url) {
    if (this.#transport instanceof NodeTransport) this.#transport.closeIdle(url);
  }

  /** Resolves after the runtime has delivered what has arrived on its connections. */
  poll() {
    return this.#transport.poll();
  }
}

/** The key of one write, and the life of its record in the store. */
class IdempotencyKey {
  /** @type {{wall: number, steady: number} | undefined} */
  #firstSent;

  /** @param {string} text @param {number} lifeMs */
  constructor(text, lifeMs) {
    this.text = text;
    this.lifeMs = Math.min(lifeMs, RECORD_MS_MAX);
    // A member of version 1.2 refuses this parameter, whatever it does with the header.
    this.path = `/kv?idempotency_ttl=${Math.ceil(this.lifeMs / 1000)}s`;
  }

  /** Returns true if a further attempt could write again. The steady clock may stop while the machine sleeps. */
  isExpired() {
    if (!this.#firstSent) return false;
    return Math.max(Date.now() - this.#firstSent.wall, now() - this.#firstSent.steady) > this.lifeMs - RECORD_MARGIN_MS;
  }

  /**
   * Sends a transaction once.
   * @param {Network} network @param {string} url @param {string} token @param {Limit} limit @param {string} body
   */
  async send(network, url, token, limit, body) {
    if (this.isExpired()) throw new Refused(EXPIRED);
    this.#firstSent ??= { wall: Date.now(), steady: now() };
    try {
      return await network.exchange(url, this.path, token, limit, { method: "POST", body, idempotencyKey: this.text });
    } catch (error) {
      if (!IS_BROWSER || !(error instanceof TypeError) || new URL(url).origin === location.origin) throw error;
      // The preflight of version 1.2 refuses the header, which looks like a broken connection. This request writes nothing.
      const refusal = await network.exchange(url, this.path, token, limit, { method: "POST" }).catch((cause) => cause);
      throw refusal.detail?.startsWith("There is no parameter 'idempotency_ttl'") ? refusal : error;
    }
  }
}

/**
 * @typedef {(url: string, token: string, limit: Limit) => Promise<any>} Attempt
 * @typedef {object} Rules
 * @property {boolean} [isRead]
 * @property {boolean} [hasKey] True for a write with an idempotency key.
 * @property {boolean} [isRepeatable] True for a request for a lock, or a release, which is safe to repeat without a key.
 * @property {boolean} [isUrgent] True for a renewal or a release, which passes the queue of other calls.
 * @property {boolean} [mayWait] True for a request for a lock, whose silence says nothing about the connection.
 * @property {Attempt} [prepare] Runs before each attempt, and writes nothing.
 * @property {number} [timeoutMs]
 * @property {number} [shareMs] Time for one attempt. With `prepare`, it grows after each timeout.
 * @property {AbortSignal} [signal]
 */

/** Sends each request to the member that has responded last, and repeats it on the next one if that is safe. */
class Cluster {
  #current = 0;
  #heardAt = -Infinity;
  /** True if the store has refused the last idempotency key. */
  #refusesKeys = false;
  /** The keys of the calls that have ended with an unknown outcome. @type {Map<string, IdempotencyKey>} */
  #unsettled = new Map();
  #requestQueues = { normal: new Queue(REQUESTS_MAX), urgent: new Queue(REQUESTS_MAX) };
  /** A browser can delay handshakes by seconds, which must not hold up reads and renewals. */
  #socketQueues = { normal: new Queue(REQUESTS_MAX), urgent: new Queue(REQUESTS_MAX) };

  /** @param {string[]} urls @param {Network} network @param {Tokens} tokens @param {number} timeoutMs */
  constructor(urls, network, tokens, timeoutMs) {
    this.urls = urls;
    this.network = network;
    this.tokens = tokens;
    this.timeoutMs = timeoutMs;
  }

  /** Returns the URLs, beginning with the current one. */
  endpoints() {
    return [...this.urls.slice(this.#current), ...this.urls.slice(0, this.#current)];
  }

  /** Fails unless a member is alive and has a quorum. @type {Attempt} */
  probe = async (url, token, limit) => {
    await this.network.exchange(url, "/revision", token, limit).catch((error) => {
      if (!(error instanceof Refused) || isTemporary(error) || error.status === 401) throw error;
    });
    return { url, token };
  };

  /** @param {string} key @param {string} query @param {Rules} [rules] @returns {Promise<Entry | undefined>} */
  async get(key, query = "", rules = {}) {
    try {
      const path = `/kv?key=${encodeURIComponent(checkName("key", key))}&meta=true${query}`;
      // The entries of lists and writes have neither field.
      const { time: _time, user: _user, ...entry } = await this.send(path, {}, rules);
      return entry;
    } catch (error) {
      if (!isRefused(error, "not_found")) throw error;
    }
  }

  /**
   * @param {Step[]} steps @param {Condition[]} conditions @param {WriteOptions & Rules} options
   * @returns {Promise<Committed>}
   */
  async commit(steps, conditions, { idempotencyKey, ...rules } = {}) {
    const body = JSON.stringify({ if: conditions.map(encodeItem), do: steps.map(encodeItem) });
    const request = { method: "POST", body };
    if (idempotencyKey !== undefined) {
      const given = this.#unsettled.get(idempotencyKey) ?? new IdempotencyKey(checkIdempotencyKey(idempotencyKey), Infinity);
      return this.#commitOnce(body, given, rules);
    }
    if (steps.every((step) => "get" in step)) return this.send("/kv", request, { ...rules, isRead: true });
    try {
      return await this.#commitOnce(body, new IdempotencyKey(randomText(), this.timeoutMs + RECORD_EXTRA_MS), rules);
    } catch (/** @type {any} */ error) {
      if (!isKeyUnsupported(error) || !(error instanceof Refused || rules.isRepeatable)) throw error;
    }
    // If a connection breaks, a browser silently sends an HTTP request again, but never a message.
    return IS_BROWSER ? this.overSocket("/kv?transaction", body, firstMessage, rules) : this.send("/kv", request, rules);
  }

  /** Repeats a transaction with its key. @param {string} body @param {IdempotencyKey} key @param {Rules} rules */
  async #commitOnce(body, key, rules) {
    try {
      const result = await this.queued((url, token, limit) => key.send(this.network, url, token, limit, body), { ...rules, hasKey: true });
      this.#refusesKeys = false;
      this.#unsettled.delete(key.text);
      return result;
    } catch (error) {
      if (!(error instanceof RevgateError)) throw error;
      this.#refusesKeys ||= isKeyUnsupported(error);
      if (isRecorded(error)) this.#unsettled.delete(key.text);
      if (error instanceof Refused && !this.#unsettled.has(key.text)) throw error;
      this.#unsettled.set(key.text, key);
      if (this.#unsettled.size > UNSETTLED_MAX) this.#unsettled.delete(this.#unsettled.keys().next().value ?? "");
      throw Object.assign(new OutcomeUnknown(error), { idempotencyKey: key.isExpired() ? undefined : key.text });
    }
  }

  /**
   * Writes a key, or deletes it without a value. It uses a transaction, because proxies repeat PUT and DELETE.
   * @param {string} key @param {Value | undefined} value @param {PutOptions & {lease?: string}} options
   * @param {WriteOptions & Rules} [rules] @returns {Promise<{revision: number, lease?: string, existed: boolean}>}
   */
  async write(key, value, { ifRevision, ttl, lease }, rules) {
    const [step, conditions] = singleWrite(key, value, { ifRevision, ttl, lease });
    const { revision, results } = await this.commit([step], conditions, rules);
    return { revision, lease: results[0]?.lease ?? lease, existed: Boolean(results[0]?.deleted) };
  }

  /** @param {string} path @param {Exchange} request @param {Rules} [rules] */
  send(path, request = {}, rules = {}) {
    /** @type {Attempt} */
    const attempt = (url, token, limit) => this.network.exchange(url, path, token, limit, request);
    return this.queued(attempt, { isRead: !request.method, ...rules });
  }

  /**
   * Sends one message on a new socket. If the socket does not open, nothing is sent.
   * @param {string} path @param {Value} message @param {(socket: WebSocket, signal: AbortSignal) => Promise<any>} receive
   * @param {Rules} rules
   */
  overSocket(path, message, receive, rules) {
    /** @type {WebSocket} */
    let socket;
    /** @type {Attempt} */
    const prepare = async (url, token, limit) => {
      const own = await this.network.connect(url, path, token, limit);
      socket = own;
      limit.signal.addEventListener("abort", () => own.close(CLOSE_KEEPING));
      await new Promise((resolve, reject) => {
        own.onopen = resolve;
        own.onerror = () => reject(new Error(SOCKET_FAILED));
      });
    };
    /** @type {Attempt} */
    const attempt = async (_url, _token, { signal }) => {
      socket.send(/** @type {string | Uint8Array<ArrayBuffer>} */ (message));
      return receive(socket, signal);
    };
    return this.queued(attempt, { ...rules, prepare });
  }

  /** Like `run`, as soon as few other requests are in flight. @param {Attempt} attempt @param {Rules} rules */
  queued(attempt, rules) {
    const queue = (rules.prepare ? this.#socketQueues : this.#requestQueues)[rules.isUrgent ? "urgent" : "normal"];
    const turn = () => queue.run(() => this.run(attempt, rules), this.timeoutMs);
    return rules.signal ? within(Infinity, rules.signal, turn) : turn();
  }

  /**
   * Returns the time for the first attempt. A frozen member gets only a share of the timeout, so that the others can still
   * respond. Behind one URL, a new connection may work, or lead to another member.
   * @param {number} timeoutMs @param {boolean} [hasKey]
   */
  #firstShare(timeoutMs, hasKey) {
    const perAttempt = Math.min(timeoutMs / 3, ATTEMPT_MS_MAX);
    if (hasKey) return perAttempt;
    const perMember = timeoutMs / Math.min(this.urls.length, 3);
    // A page cannot choose its connection, and cannot tell a slow response from silence.
    return IS_BROWSER ? perMember : Math.min(perMember, Math.max(perAttempt, 1000));
  }

  /** Runs attempts until one succeeds or is refused. @param {Attempt} attempt @param {Rules} rules */
  async run(attempt, { isRead, hasKey, isRepeatable = hasKey, mayWait, prepare, signal, timeoutMs = this.timeoutMs, shareMs } = {}) {
    const deadline = now() + timeoutMs;
    let share = shareMs ?? this.#firstShare(timeoutMs, hasKey);
    const allowance = () => Math.min(share, deadline - now());
    let [mayHaveWritten, mayBeResent, logins, previous] = [false, false, 0, /** @type {RevgateError | undefined} */ (undefined)];
    for (let failures = 0; ; failures++) {
      signal?.throwIfAborted();
      const index = this.#current;
      const url = this.urls[index];
      const login = this.tokens.get(url);
      const began = now();
      let [hasToken, isSent] = [false, false];
      try {
        const token = this.tokens.known ?? (await within(allowance(), signal, () => login));
        hasToken = true;
        if (prepare) await within(allowance(), signal, (limit) => prepare(url, token, limit));
        // While keys are refused, an attempt on a dead member would rule out the write without a key.
        if (hasKey ? this.#refusesKeys : !isRead && !IS_BROWSER) {
          if (!IS_BROWSER && now() - this.#heardAt < PROBE_AFTER_MS) await this.network.poll();
          else await within(allowance(), signal, (limit) => this.probe(url, token, limit));
        }
        isSent = !isRead;
        // A write that begins just before the deadline gets a moment to end, or its outcome would be unknown.
        const writeMs = Math.max(isRepeatable ? allowance() : deadline - now(), Math.min(share, 1000));
        const result = await within(isRead ? allowance() : writeMs, signal, (limit) => attempt(url, token, limit), deadline);
        if (index === this.#current) this.#heardAt = now();
        return result;
      } catch (cause) {
        signal?.throwIfAborted();
        const error = classify(cause, url);
        if (error.code === "unreachable" && !mayWait) this.network.distrust(url);
        mayHaveWritten ||= isSent && error instanceof OutcomeUnknown;
        if (error.status === 401 && hasToken && this.tokens.discard(login) && logins++ < 2) continue;
        if (hasKey && isRecorded(error)) throw error;
        // A browser may have sent the request twice, and shows only the second response.
        mayBeResent ||= Boolean(IS_BROWSER && hasKey && isSent && isTemporary(error));
        const Failure = mayHaveWritten || (mayBeResent && !isKeyUnsupported(error)) ? OutcomeUnknown : Refused;
        if (!isTemporary(error)) throw new Failure(error);
        if (index === this.#current) {
          [this.#current, this.#heardAt] = [(index + 1) % this.urls.length, -Infinity];
          // A pending login may hang on the same member.
          if (!hasToken) this.tokens.discard(login);
        }
        // All members may be slow, as for a login or a delayed handshake. A timer can fire a little early.
        const triesOthersFirst = hasKey && isSent && failures + 1 < this.urls.length;
        if ((!shareMs || prepare) && !triesOthersFirst && now() - began > 0.9 * share) share *= 2;
        if (mayHaveWritten && !isRepeatable) throw new Failure(error);
        // An attempt that the deadline has cut short says less than the one before.
        if (now() < deadline || !previous) previous = error;
        if (failures + 1 >= this.urls.length) await backOff(25, failures, Math.min(500, deadline - now()), signal);
        if (now() >= deadline) throw new Failure(previous);
      }
    }
  }
}

/** @param {WebSocket} socket @param {AbortSignal} signal */
async function firstMessage(socket, signal) {
  for await (const message of messages(socket, signal, Infinity)) return parseLine(message);
}

/** Returns the error for a response, which may come from a proxy. @param {number} status @param {string} text */
function errorOf(status, text) {
  if (status === 423) return new Refused({ status, code: "locked", detail: `the lock is held by "${text}"` });
  if (status < 400) return new Refused({ status, code: "redirect", detail: "the client follows no redirect" });
  const code = { 401: "unauthenticated", 403: "forbidden" }[status] ?? "unexpected";
  const body = tryJson(text);
  // The page of a proxy may quote the token or the password. Status 421 explains --host-whitelist.
  const message = Number.isInteger(body?.code) && [body.message, body.advice].filter(Boolean).join(": ");
  const detail = message || (status === 421 ? text : FOREIGN_RESPONSE);
  const problem = body?.status === status && body.code && body.detail ? body : { status, code, detail };
  const isCertain = status < 500 || ["unavailable", "no_space", "quota_exceeded"].includes(problem.code);
  return isCertain ? new Refused(problem) : new OutcomeUnknown(problem);
}

/** Turns the failure of a connection into an error of this client. @param {any} error @param {string} url */
function classify(error, url) {
  if (error instanceof RevgateError) return error;
  const cause = error.cause ?? error;
  const hint = IS_BROWSER && error instanceof TypeError ? " (a page of another origin needs --cors)" : "";
  const isRejected = /ALERT_.*(CERTIFICATE|UNKNOWN_CA|ACCESS_DENIED|DECRYPT_ERROR)/.test(cause.code);
  const reason = isRejected ? `the server refuses the certificate of this client (${cause.code})` : cause.message;
  const problem = { code: "unreachable", detail: `${url}: ${reason}${hint}` };
  return isRejected || error.isUnsent ? new Refused(problem) : new OutcomeUnknown(problem);
}

/**
 * The promise of a call of `next`. It notes a call of `then`, such as that of `Promise.race`.
 * @template T @extends {Promise<T>}
 */
class Wait extends Promise {
  isChained = false;
  /** True if another wait has begun in the same statement, as for `Promise.all`. Each of them wants its own item. */
  hasCompanion = false;

  static {
    // Otherwise, `await` would call `then` too, and `Promise.race` would wrap this promise.
    Wait.prototype.constructor = Promise;
  }

  /** @type {Promise<T>["then"]} */
  // biome-ignore lint/suspicious/noThenProperty: This class is a promise.
  then(onResult, onError) {
    this.isChained = true;
    return super.then(onResult, onError);
  }
}

/**
 * Resolves a wait that may have lost a race, with a result that takes its item only when the program receives it.
 * A pending race reads `then` of the result, and a finished one does not.
 * @template T @param {(result: IteratorResult<T>) => void} resolve @param {() => T} take
 */
function resolveLazily(resolve, take) {
  /** @type {T | undefined} */
  let item;
  let isResolved = false;
  const read = () => (item ??= take());
  const result = {
    done: /** @type {const} */ (false),
    get value() {
      return read();
    },
  };
  // biome-ignore lint/suspicious/noThenProperty: The value is undefined, so the result is no thenable.
  resolve(Object.defineProperty(result, "then", { get: () => void (isResolved && read()) }));
  isResolved = true;
}

/**
 * The iterator of a mirror or a watch. Unlike a generator, it ends at once, and loses no item to a wait that has timed out.
 * @template T
 */
class Feed {
  /** @type {{wait: Wait<IteratorResult<T>>, resolve: (result: IteratorResult<T>) => void, reject: (error: unknown) => void}[]} */
  #waiting = [];
  /** The last wait, until the program yields. @type {Wait<IteratorResult<T>> | undefined} */
  #newest;
  #isStarted = false;
  #isServing = false;
  #isEnded = false;
  /** The error that has ended the stream, until the program has got it. @type {{error: unknown} | undefined} */
  #failure;
  #stream;
  #signal;

  /**
   * `offer` returns a function that takes the next item, and that stays valid if the program calls it late.
   * @param {Stream & {hasNews(): boolean, offer(): () => T}} stream @param {AbortSignal} [signal]
   */
  constructor(stream, signal) {
    this.#stream = stream;
    this.#signal = signal;
    stream.onNews = () => this.#serve();
  }

  /** @returns {Promise<IteratorResult<T>>} */
  next() {
    /** @type {any} */
    const waiter = {};
    waiter.wait = new Wait((resolve, reject) => {
      waiter.resolve = resolve;
      waiter.reject = reject;
    });
    this.#noteCompanions(waiter.wait);
    this.#waiting.push(waiter);
    if (!this.#isStarted) this.#start();
    this.#stream.keepProcess(true);
    this.#serve();
    return waiter.wait;
  }

  /** @param {any} [value] @returns {Promise<IteratorResult<T>>} */
  async return(value) {
    this.#end();
    return { done: true, value };
  }

  /** @param {unknown} error @returns {Promise<never>} */
  async throw(error) {
    this.#end();
    throw error;
  }

  [Symbol.asyncIterator]() {
    return this;
  }

  async [Symbol.asyncDispose]() {
    this.#end();
  }

  /** @param {Wait<IteratorResult<T>>} wait */
  #noteCompanions(wait) {
    if (this.#newest) [this.#newest.hasCompanion, wait.hasCompanion] = [true, true];
    else queueMicrotask(() => (this.#newest = undefined));
    this.#newest = wait;
  }

  #start() {
    this.#isStarted = true;
    if (this.#isEnded || this.#signal?.aborted) return this.#end();
    this.#signal?.addEventListener("abort", this.#end);
    this.#stream.run().catch((error) => {
      this.#failure = { error };
      this.#serve();
    });
  }

  #end = () => {
    this.#isEnded = true;
    this.#signal?.removeEventListener("abort", this.#end);
    this.#stream.stop();
    this.#serve();
  };

  #canServe() {
    return this.#waiting.length > 0 && (this.#isEnded || this.#stream.hasNews() || this.#failure !== undefined);
  }

  async #serve() {
    if (this.#isServing || !this.#canServe()) return;
    this.#isServing = true;
    do {
      // This also gives the caller of `next` the time to call `then`.
      await this.#stream.catchUp();
      if (this.#canServe()) await this.#serveFirst();
    } while (this.#canServe());
    this.#isServing = false;
    this.#stream.keepProcess(this.#waiting.length > 0);
  }

  /** Settles the oldest wait. The result resolves when it is known if the program has taken the item. */
  #serveFirst() {
    const { wait, resolve, reject } = this.#waiting[0];
    this.#waiting.shift();
    if (this.#isEnded) return resolve({ done: true, value: undefined });
    if (this.#stream.hasNews()) {
      const take = this.#stream.offer();
      if (!wait.isChained || wait.hasCompanion) return resolve({ done: false, value: take() });
      resolveLazily(resolve, take);
      return wait;
    }
    reject(this.#failure?.error);
    // A race that has timed out would swallow the error, so the next wait gets it too.
    if (wait.isChained) this.#signal?.removeEventListener("abort", this.#end);
    else this.#end();
  }
}

/**
 * @typedef {{endpoints: () => string[], network: Network, tokens: Tokens}} Access
 * @typedef {{socket?: boolean, isStrict?: boolean}} StreamOptions `isStrict` ends the stream if access is denied.
 */

/** Follows a selection by the contract of docs/watches.md, on one member after the other. A subclass takes the revisions. */
class Stream {
  onNews = () => {};
  /** The last complete revision, and its time. Only the time tells it from the same number in a restored store. */
  revision = 0;
  time = "";
  /** True if this connection has had a bookmark since its start or its reset. */
  isCurrent = false;
  isEnded = false;
  usesSocket = false;
  #end = new AbortController();
  /** @type {Limit | undefined} */
  #connection;
  /** The lines of an incomplete revision. @type {any[]} */
  #lines = [];
  #heardAt = 0;
  #wasSilent = false;
  #hasBegun = false;
  #isNewToken = false;
  #failures = 0;
  /** @type {any} */
  #ticker;
  #access;
  #selection;
  #options;

  /** @param {Access} access @param {string} selection @param {StreamOptions} options */
  constructor(access, selection, options) {
    this.#access = access;
    this.#selection = selection;
    this.#options = options;
  }

  /** Runs before each connection. @param {AbortSignal} _signal */
  async prepare(_signal) {}
  /** Returns the further parameters of a new connection. */
  query() {
    return "";
  }
  /** Gets the length of each text that arrives, before its lines. @param {number} _chars */
  onReceived(_chars) {}
  /** Gets the lines of a complete revision, or a bookmark. @param {any[]} _lines */
  onRevision(_lines) {}
  onReset() {}
  /**
   * Gets the reason why a connection has ended. Returns true to stay with its member. An exception ends the stream.
   * @param {any} _error @returns {boolean | void}
   */
  onLost(_error) {}
  onTick() {}
  /** Runs before the program gets an item. @returns {Promise<void> | void} */
  catchUp() {}

  /** Connects until `stop`. Throws if the stream cannot go on. */
  async run() {
    const { signal } = this.#end;
    this.#ticker = setInterval(() => this.#tick(), TICK_MS);
    try {
      await this.prepare(signal);
      const urls = this.#access.endpoints();
      for (let member = 0; !signal.aborted; await this.prepare(signal)) {
        if (await this.#follow(urls[member % urls.length])) continue;
        member++;
        await new Promise((resolve) => startTimer(() => resolve(null), backOffMs(250, this.#failures++, 4000)).unref?.());
      }
    } finally {
      this.stop();
    }
  }

  stop() {
    this.isEnded = true;
    this.#end.abort();
    clearInterval(this.#ticker);
  }

  /** Lets the timers keep Node.js running only while the program waits for an item. @param {boolean} isAwaited */
  keepProcess(isAwaited) {
    if (isAwaited) this.#ticker?.ref?.();
    else this.#ticker?.unref?.();
  }

  /** Leaves the connection, and resumes on the same member. */
  reconnect() {
    this.#connection?.abort(RECONNECT);
  }

  /** Returns the parameters that resume after the last revision. */
  position() {
    return `&since=${this.revision}&since_time=${encodeURIComponent(this.time)}`;
  }

  /** Follows a member until the connection ends. Returns true to connect to it again at once. @param {string} url */
  async #follow(url) {
    const [{ network, tokens }, { isStrict }, { signal }] = [this.#access, this.#options, this.#end];
    const login = tokens.get(url);
    let hasToken = false;
    this.isCurrent = false;
    try {
      // The function `login` of a mirror without a client may wait for a person.
      const token = await within(isStrict ? SILENCE_MS * 2 ** this.#failures : Infinity, signal, () => login);
      hasToken = true;
      await within(Infinity, signal, (limit) => this.#read(url, token, limit));
      throw new Error("the server has ended the watch");
    } catch (/** @type {any} */ error) {
      [this.#connection, this.#lines] = [undefined, []];
      if (error === RECONNECT || signal.aborted) return true;
      if (!(error instanceof RevgateError)) network.distrust(url);
      if (!hasToken) tokens.discard(login);
      this.#isNewToken = error?.status === 401 && hasToken && tokens.discard(login) && !this.#isNewToken;
      if (this.#isNewToken && !this.isCurrent) return true;
      if (isStrict && !this.#isNewToken && (this.#hasBegun ? tokens.isFinal(error) : isDenied(error))) throw error;
      this.isCurrent = false;
      return Boolean(this.onLost(error));
    }
  }

  /** @param {string} url @param {string} token @param {Limit} limit */
  async #read(url, token, limit) {
    const [{ network, tokens }, { socket = IS_BROWSER, isStrict }] = [this.#access, this.#options];
    const path = `${this.#selection}&watch=true&progress=1s${this.query()}`;
    const onText = this.#splitter(limit);
    [this.#connection, this.#heardAt] = [limit, now()];
    this.usesSocket = socket || /^wss?:/.test(url);
    if (!this.usesSocket) {
      return network.stream(url, path, token, limit, { allowsCookies: !isStrict && !tokens.obtain, onText });
    }
    const webSocket = await network.connect(url, path, token, limit);
    if (IS_BROWSER) this.#heardAt = now() + HANDSHAKE_MS - SILENCE_MS;
    webSocket.addEventListener("open", () => onText(""));
    for await (const message of messages(webSocket, limit.signal, Infinity)) onText(`${message}\n`);
  }

  /** Returns a function that takes the text of one connection, in parts of any size. @param {Limit} limit */
  #splitter(limit) {
    let rest = "";
    return (/** @type {string} */ text) => {
      if (limit.isAborted) return;
      this.#heardAt = now();
      this.onReceived(text.length);
      try {
        let start = 0;
        for (let end = text.indexOf("\n"); end >= 0 && !limit.isAborted; end = text.indexOf("\n", start)) {
          this.#take(parseLine(rest + text.slice(start, end)));
          rest = "";
          start = end + 1;
        }
        rest += text.slice(start);
        if (rest.length > TEXT_CHARS_MAX) throw new Error(FOREIGN_RESPONSE);
      } catch (error) {
        limit.abort(error);
      }
      this.onNews();
    };
  }

  /** @param {any} line */
  #take(line) {
    if (typeof line.revision !== "number") throw new Error(FOREIGN_RESPONSE);
    this.#hasBegun = true;
    this.#isNewToken = false;
    if (line.type === "reset") {
      [this.#lines, this.isCurrent] = [[], false];
      return this.onReset();
    }
    const lines = this.#lines;
    lines.push(line);
    if (line.more) return;
    if (line.type === "progress") [this.isCurrent, this.#failures] = [true, 0];
    this.#lines = [];
    this.onRevision(lines);
  }

  /** Timers run before the messages that have arrived during a stall, so only the second tick in silence ends a connection. */
  #tick() {
    const isSilent = now() - this.#heardAt > SILENCE_MS - 2 * TICK_MS;
    this.onTick();
    if (isSilent && this.#wasSilent) this.#connection?.abort(new Error(SILENT));
    this.#wasSilent = isSilent;
  }
}

/** Keeps reading while the program works, and merges the changes since the program's last state. */
class Mirror extends Stream {
  /** @type {Map<string, Value>} */
  #keys = new Map();
  /** @type {Map<string, number>} */
  #revisions = new Map();
  /** The last change of each key that the maps lack. @type {Map<string, any>} */
  #changes = new Map();
  /** True if the changes are the whole folder. */
  #replacesAll = false;
  #hasChanges = false;
  /** @type {string | null} */
  #stale = "the folder is not read yet";
  /** The field `stale` of the program's last state. @type {string | null | undefined} */
  #shownStale;
  /** True if the program must get a state even without a change. */
  #mustReport = false;
  #heldUntil = 0;
  #bookmarkAt = 0;
  /** True if the next bookmark may have waited during a stall. */
  #doubtsBookmark = false;
  /** Times of the wall clock, because the steady clock may stop while the machine sleeps. */
  #awakeAt = 0;
  #stallEndedAt = 0;
  #charsSinceStall = 0;
  #charsSincePoll = 0;
  #network;

  /** @param {Access} access @param {string} selection @param {StreamOptions} options */
  constructor(access, selection, options) {
    super(access, selection, options);
    this.#network = access.network;
  }

  query() {
    [this.#doubtsBookmark, this.#awakeAt, this.#stallEndedAt] = [false, Date.now(), 0];
    // A revision without its time may be that of another store, so the folder is read again.
    return `&initial=true${this.time ? this.position() : "&since_time="}`;
  }

  /** @param {number} chars */
  onReceived(chars) {
    this.#noteStall();
    this.#charsSincePoll += chars;
    if (this.#awakeAt - this.#stallEndedAt > STALL_MS) return;
    // A little text has fit into the buffers of the connection, so no more has waited on the server.
    this.#charsSinceStall += chars;
    if (this.#charsSinceStall >= BACKLOG_CHARS) this.#confirm();
  }

  /** @param {any[]} lines */
  onRevision(lines) {
    const { type, revision, time = "" } = lines[lines.length - 1];
    [this.revision, this.time] = [revision, time];
    if (type === "progress") return this.#onBookmark();
    if (type === "synced") [this.#changes, this.#replacesAll] = [new Map(), true];
    this.#hasChanges = true;
    for (const line of lines) {
      // Keys that come and go between two states must take no memory.
      const isNeeded = line.type === "put" || (line.type === "delete" && !this.#replacesAll && this.#keys.has(line.key));
      if (isNeeded) this.#changes.set(line.key, line);
      else this.#changes.delete(line.key);
    }
  }

  onReset() {
    this.#report("changes are missing: reading the folder again");
  }

  /** @param {any} error */
  onLost(error) {
    if (error?.status === 410) this.time = "";
    this.#report(String(error instanceof Error ? (error.cause ?? error.message) : error));
  }

  onTick() {
    this.#noteStall();
    // A member sends no bookmark while older changes wait for a slow connection.
    if (now() - this.#bookmarkAt > SILENCE_MS + TICK_MS) this.#fallBehind(0);
    this.onNews();
  }

  hasNews() {
    const isFollowing = this.#stale === null || this.#stale === BEHIND;
    return (this.#mustReport || (this.#hasChanges && isFollowing)) && !this.isEnded && now() >= this.#heldUntil;
  }

  /** Reads what has arrived while the program was busy. */
  async catchUp() {
    const deadline = now() + CATCH_UP_MS;
    do {
      this.#charsSincePoll = 0;
      await this.#network.poll();
    } while (this.#stale === null && this.#charsSincePoll >= BACKLOG_CHARS && now() < deadline);
    this.#noteStall();
    if (this.#charsSincePoll >= BACKLOG_CHARS) this.#fallBehind(0);
  }

  offer() {
    return () => this.#nextState();
  }

  /** @returns {State} */
  #nextState() {
    const [keys, revisions] = [this.#keys, this.#revisions];
    if (this.#replacesAll) for (const map of [keys, revisions]) map.clear();
    for (const { type, key, value = "", revision } of this.#changes.values()) {
      if (type === "put") {
        keys.set(key, value);
        revisions.set(key, revision);
      } else for (const map of [keys, revisions]) map.delete(key);
    }
    this.#changes.clear();
    [this.#replacesAll, this.#hasChanges, this.#mustReport, this.#shownStale] = [false, false, false, this.#stale];
    return { keys, revisions, revision: this.revision, stale: this.#stale };
  }

  #onBookmark() {
    if (this.#doubtsBookmark) return this.reconnect();
    [this.#stale, this.#mustReport, this.#heldUntil, this.#bookmarkAt] = [null, this.#shownStale !== null, 0, now()];
  }

  /** @param {string} reason */
  #report(reason) {
    [this.#stale, this.#mustReport, this.#heldUntil] = [reason, true, 0];
    this.onNews();
  }

  /** Makes a current mirror stale. The program learns of it only if no bookmark arrives within `graceMs`. @param {number} graceMs */
  #fallBehind(graceMs) {
    if (this.#stale !== null) return;
    [this.#stale, this.#mustReport, this.#heldUntil] = [BEHIND, this.#shownStale !== BEHIND, now() + graceMs];
  }

  #noteStall() {
    const stallMs = Date.now() - this.#awakeAt;
    this.#awakeAt += stallMs;
    if (stallMs > STALL_MS) [this.#stallEndedAt, this.#charsSinceStall] = [this.#awakeAt, 0];
    // After a long stall, old messages could hide a dead connection. A WebSocket hides the backlog of a large message.
    if (stallMs > (this.usesSocket ? STALL_MS : SILENCE_MS / 2)) this.#confirm();
  }

  /** Gets a bookmark that is newer than a stall. A new connection has one as soon as it has caught up. */
  #confirm() {
    this.#fallBehind(CATCH_UP_MS);
    // The first read of a large folder would never end if each stall began it anew.
    if (this.isCurrent) this.reconnect();
    else this.#doubtsBookmark = true;
  }
}

/** Queues the changes of complete revisions, so that a lost connection never splits a revision. */
class Watch extends Stream {
  /** @type {Change[]} */
  #changes = [];
  #taken = 0;
  /** The text that has arrived since the queue was empty. */
  #unreadChars = 0;
  #onEmpty = () => {};
  #isStarted = false;
  /** True after a member has not known the revision of a stale watch. It may only be behind, so it must ask its leader. */
  #asksLeader = false;
  #cluster;
  #since;
  #staleQuery;

  /** @param {Cluster} cluster @param {string} selection @param {number | undefined} since @param {string} staleQuery */
  constructor(cluster, selection, since, staleQuery) {
    super(cluster, selection, { isStrict: true });
    this.#cluster = cluster;
    this.#since = since;
    this.#staleQuery = staleQuery;
  }

  /** @param {AbortSignal} signal */
  async prepare(signal) {
    if (!this.#isStarted) {
      // This read fixes the start before a connection can break, and reports a store that is out of reach.
      const { revision, time = "" } = await this.#cluster.send(`/revision?stale=${Boolean(this.#staleQuery)}`, {}, { signal });
      [this.revision, this.time] = this.#since === undefined ? [revision, time] : [this.#since, ""];
      this.#isStarted = true;
    }
    if (!this.#isFull()) return;
    await new Promise((resolve) => {
      this.#onEmpty = () => resolve(null);
    });
  }

  query() {
    return this.position() + (this.#asksLeader ? "" : this.#staleQuery);
  }

  /** @param {number} chars */
  onReceived(chars) {
    this.#unreadChars += chars;
  }

  /** @param {any[]} lines */
  onRevision(lines) {
    const last = lines[lines.length - 1];
    if (last.time || last.revision !== this.revision) this.time = last.time ?? "";
    this.revision = last.revision;
    if (last.type !== "progress") {
      last.more = false;
      for (const line of lines) this.#changes.push(line);
    }
    if (!this.hasNews()) this.#unreadChars = 0;
    if (this.#isFull()) this.reconnect();
  }

  onReset() {
    throw this.#gap();
  }

  /** @param {any} error */
  onLost(error) {
    this.#asksLeader = isRefused(error, "other_history") && Boolean(this.#staleQuery) && !this.#asksLeader;
    if (isRefused(error, "compacted", "other_history") && !this.#asksLeader) throw this.#gap();
    return this.#asksLeader;
  }

  hasNews() {
    return this.#taken < this.#changes.length;
  }

  offer() {
    const change = this.#changes[this.#taken];
    return () => {
      if (this.#changes[this.#taken] === change && ++this.#taken === this.#changes.length) {
        this.#changes = [];
        this.#taken = this.#unreadChars = 0;
        this.#onEmpty();
      }
      return change;
    };
  }

  #isFull() {
    return this.hasNews() && this.#unreadChars >= UNREAD_CHARS_MAX;
  }

  #gap() {
    const detail = `the changes after revision ${this.revision} are lost to a compaction or a restore: list the keys, and watch from that revision`;
    return new Refused({ status: 410, code: "compacted", detail });
  }
}

/**
 * Yields the messages of a WebSocket, and throws the reason of its end.
 * @param {WebSocket} socket @param {AbortSignal} [signal]
 */
async function* messages(socket, signal, silenceMs = SILENCE_MS) {
  /** @type {string[]} */
  const unread = [];
  let [reason, wake] = ["", () => {}];
  const end = (/** @type {string} */ cause) => {
    if (reason) return;
    reason = cause;
    socket.close(CLOSE_KEEPING);
    wake();
  };
  const close = () => end(SILENT);
  socket.onopen = () => wake();
  socket.onerror = () => end(SOCKET_FAILED);
  socket.onclose = ({ code }) => end(`the WebSocket was closed with code ${code}`);
  socket.onmessage = ({ data }) => {
    if (reason) return;
    unread.push(data);
    wake();
  };
  signal?.addEventListener("abort", close);
  try {
    for (;;) {
      signal?.throwIfAborted();
      const text = unread.shift();
      if (text !== undefined) yield text;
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

/** Returns the next message. An error closes the socket. @param {AsyncGenerator<string>} reports */
async function nextLine(reports) {
  try {
    return parseLine((await reports.next()).value);
  } catch (error) {
    await reports.return(undefined);
    throw error;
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
  const [end, ttl, claim] = [new AbortController(), ttlMs / 1000, randomText()];
  const rules = { shareMs: Math.min(Math.max(ttlMs / 5, 500), cluster.timeoutMs / 3) };
  // No write or renewal may overtake the release.
  const queue = new Queue(1);
  /** The last write. @type {{revision: number, socket?: WebSocket, ended?: Promise<unknown>}} */
  let own;

  /** @param {Value} next @param {boolean} isRestored True if the key must be missing. */
  async function write(next, isRestored = false) {
    end.signal.throwIfAborted();
    checkValue(next);
    const urgency = { isUrgent: isRestored };
    const byRequest = () => cluster.write(key, next, { ttl, ifRevision: isRestored ? 0 : undefined }, urgency);
    const bySocket = () => {
      const path = pathOf("/kv", { key, hold: true, ttl, claim, if_missing: isRestored || undefined });
      const receive = (/** @type {WebSocket} */ socket, /** @type {AbortSignal} */ signal) => holdOverSocket(socket, ttlMs, signal);
      return cluster.overSocket(path, next, receive, { ...rules, ...urgency }).catch((error) => {
        // A member of version 1.1 does not know the condition. Timers then renew the key.
        if (isRestored && isRefused(error, "bad_request")) return byRequest();
        throw error;
      });
    };
    own = await (IS_BROWSER ? bySocket() : byRequest());
    value = next;
  }

  /** The value of another client stays. When that has ended, the key is written again. @param {object} seen */
  async function refresh(seen) {
    if (seen !== own || end.signal.aborted) return;
    try {
      await renew(cluster, { key, revision: own.revision }, { ...rules, signal: end.signal });
    } catch (error) {
      if (!isRefused(error, "changed", "not_found")) throw error;
      // A read costs a page less than a socket.
      if (!IS_BROWSER || !(await cluster.get(key, "", { ...rules, isUrgent: true }))) await write(value, true);
    }
  }

  async function keep() {
    while (!end.signal.aborted) {
      const seen = own;
      await (seen.ended ?? sleep(ttlMs / 3, end.signal));
      await queue.run(() => refresh(seen)).catch((error) => cluster.tokens.isFinal(error) && end.abort(error));
      if (seen === own && seen.ended) await sleep(ttlMs / 10, end.signal);
    }
  }

  await write(value);
  keep();
  return {
    signal: end.signal,
    set: (next) => queue.run(() => write(next)),
    release() {
      end.abort(new Refused({ code: "released", detail: `the key ${key} was released` }));
      return queue.run(() => deleteOwn(cluster, { key, revision: own.revision }).finally(() => own.socket?.close()));
    },
  };
}

/**
 * The member renews such a key. It needs no timer, which a background tab would delay, and ends with its tab.
 * @param {WebSocket} socket @param {number} ttlMs @param {AbortSignal} signal
 */
async function holdOverSocket(socket, ttlMs, signal) {
  const reports = messages(socket, signal, Math.max(ttlMs, 2000) / 2);
  const { revision } = await nextLine(reports);
  const drain = async () => {
    for await (const report of reports) parseLine(report);
  };
  return { revision, socket, ended: drain().catch((error) => error) };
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
  const [path, deadline] = [pathOf("/lock", { name, ttl, claim: randomText() }), now() + waitMs];
  const request = { method: "PUT", body: String(holder) };
  const rules = { signal, isRepeatable: true, mayWait: true, timeoutMs: LOCK_REQUEST_MS, shareMs: LOCK_REQUEST_MS };
  let [sentAt, mayHaveKey, hasWaited, isTaken] = [0, false, false, false];
  /** @type {Attempt} */
  const attempt = (url, token, limit) => {
    sentAt = now();
    const remainingMs = Math.min(Math.max(Math.ceil(deadline - sentAt), 0), 2 * LOCK_REQUEST_MS);
    return cluster.network.exchange(url, `${path}&wait=${IS_BROWSER ? 0 : remainingMs}ms`, token, limit, request);
  };
  try {
    for (;;) {
      // An outage of the whole cluster ends even an unlimited wait.
      const { url, token } = await cluster.queued(cluster.probe, { isRead: true, signal });
      // Waiting requests would use up the six connections of a browser, so a socket waits, and a request takes over.
      const waitsInSocket = isTaken && now() < deadline;
      const open = (/** @type {Limit} */ limit) => cluster.network.connect(url, `${path}&hold`, token, limit);
      const socket = waitsInSocket ? await awaitTurn(open, request.body, deadline, signal) : undefined;
      if (waitsInSocket && !socket) continue;
      const lock = await cluster.run(attempt, rules).catch((error) => {
        mayHaveKey ||= error instanceof OutcomeUnknown;
        // The wait of one request ends before the deadline if this process was paused.
        const mustWait = error.code === "locked" && now() < deadline;
        isTaken = IS_BROWSER && mustWait;
        if (!mustWait && (!isTemporary(error) || now() >= deadline + cluster.timeoutMs)) throw error;
      }).finally(() => socket?.close());
      if (!lock) continue;
      if (hasWaited || now() - sentAt < (lock.ttl * 1000) / 3) return { ...lock, sentAt };
      // After a long wait, the start of the TTL is unknown. The same request restarts it.
      [mayHaveKey, hasWaited] = [true, true];
    }
  } catch (error) {
    if (signal?.aborted && sentAt) {
      // A request without a wait leaves the queue, or returns the lock if it was granted meanwhile.
      const leave = cluster.send(path, request, { isRepeatable: true, isUrgent: true });
      await leave.then((lock) => deleteOwn(cluster, lock)).catch(() => {});
    }
    if (!(error instanceof RevgateError) || signal?.aborted) throw error;
    throw mayHaveKey && error.code !== "locked" ? new OutcomeUnknown(error) : new Refused(error);
  }
}

/**
 * Returns an open socket that has got its lock, or nothing. After a failure, the claim keeps its place.
 * @param {(limit: Limit) => Promise<WebSocket>} open @param {string} holder @param {number} deadline
 * @param {AbortSignal} [signal]
 */
async function awaitTurn(open, holder, deadline, signal) {
  try {
    return await within(deadline - now(), signal, async (limit) => {
      const socket = await within(LOCK_REQUEST_MS, limit.signal, open);
      socket.addEventListener("open", () => socket.send(holder));
      const reports = messages(socket, limit.signal, LOCK_REQUEST_MS);
      while ((await nextLine(reports)).type !== "held");
      return socket;
    });
  } catch (error) {
    if (isRefused(error, "forbidden", "bad_request")) throw error;
    await sleep(Math.min(250, deadline - now()), signal);
  }
}

/** @param {Cluster} cluster @param {Awaited<ReturnType<typeof acquire>>} lock @returns {Lock} */
function keepLock(cluster, { key, revision, ttl, sentAt }) {
  const end = new AbortController();
  const { signal } = end;
  const lose = (/** @type {string} */ why) => end.abort(new Refused({ code: "lost", detail: `the lock ${key} ${why}` }));
  const expire = () => lose("may have expired: no renewal has succeeded in time");
  // The last tenth of the TTL allows for a late timer, and for clocks that run at different rates.
  const safeMs = ttl * 900;
  // A renewal on a silent connection must not hold up the renewals of shorter locks.
  const shareMs = Math.min(safeMs / 4, 2 * ATTEMPT_MS_MAX);
  let deadline = sentAt + safeMs;

  async function watchDeadline() {
    while (!signal.aborted && now() < deadline) await sleep(deadline - now(), signal);
    expire();
  }

  async function keepRenewing() {
    for (let due = sentAt + safeMs / 3; !signal.aborted; ) {
      await sleep(due - now(), signal);
      const began = now();
      try {
        await renew(cluster, { key, revision }, { signal, timeoutMs: deadline - began, shareMs });
        [deadline, due] = [began + safeMs, began + safeMs / 3];
      } catch (/** @type {any} */ error) {
        const isTokenLate = isDenied(error) && !cluster.tokens.isFinal(error);
        if (!isTokenLate) lose(`may be lost: ${error.message}`);
        due = now() + safeMs / 20;
      }
    }
  }

  /** @type {Client["transaction"]} */
  const transaction = async (steps, conditions = [], options = {}) =>
    cluster.commit(steps, [...conditions, { key, revision }], checkOptions(options, "idempotencyKey")).catch((error) => {
      if (error.failed?.some((/** @type {Entry} */ entry) => entry.key === key)) lose("was deleted or overwritten");
      throw error;
    });

  watchDeadline();
  keepRenewing();
  return {
    key,
    revision,
    get signal() {
      // A busy event loop or a background tab delays the timer.
      if (now() >= deadline) expire();
      return signal;
    },
    transaction,
    async put(name, value, options = {}) {
      const { ifRevision, ttl, idempotencyKey } = checkOptions(options, "ifRevision", "ttl", "idempotencyKey");
      const [step, conditions] = singleWrite(name, checkValue(value), { ifRevision, ttl });
      return (await transaction([step], conditions, { idempotencyKey })).revision;
    },
    async release() {
      end.abort(new Refused({ code: "released", detail: `the lock ${key} was released` }));
      await deleteOwn(cluster, { key, revision });
    },
  };
}

/** @param {Cluster} cluster @param {{key: string, revision: number}} own @param {Rules} rules */
function renew(cluster, { key, revision }, rules) {
  const request = { method: "POST", ifRevision: revision, field: "ttl" };
  // A renewal changes no data, so the rules of reads apply.
  return cluster.send(pathOf("/kv", { key, renew: true }), request, { ...rules, isRead: true, isUrgent: true });
}

/**
 * Deletes a key, unless it has ended or changed.
 * @param {Cluster} cluster @param {{key: string, revision: number}} own
 */
async function deleteOwn(cluster, { key, revision }) {
  await cluster.commit([{ delete: key }], [{ key, revision }], { isUrgent: true, isRepeatable: true }).catch((error) => {
    if (error.code !== "changed") throw error;
  });
}

/**
 * @param {string} key @param {Value | undefined} value @param {PutOptions & {lease?: string}} options
 * @returns {[Step, Condition[]]}
 */
function singleWrite(key, value, { ifRevision, ttl, lease }) {
  checkKey(key);
  if (ttl !== undefined) milliseconds("ttl", ttl);
  const step = value === undefined ? { delete: key } : { put: key, value, ttl, lease };
  if (ifRevision === undefined) return [step, []];
  if (!Number.isSafeInteger(ifRevision) || ifRevision < 0) throw new TypeError("ifRevision must be a revision, or 0");
  return [step, [{ key, revision: ifRevision }]];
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

/**
 * Names go into the query, where no proxy rewrites them.
 * @param {string} path @param {Record<string, unknown>} query
 */
function pathOf(path, query) {
  checkName(...Object.entries(query)[0]);
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  return `${path}?${given.map(([field, value]) => `${field}=${encodeURIComponent(String(value))}`).join("&")}`;
}

/** Returns the path of a list or a watch. @param {Names} prefix @param {Selection} selection */
function selectionPath(prefix, { keys = [], match = [] }) {
  const pairs = Object.entries({ prefix, key: keys, match }).flatMap(([field, names]) =>
    [names].flat().map((name) => `${field}=${encodeURIComponent(checkName(field, name))}`),
  );
  // For a single key, the server would send its value instead of a list.
  if (pairs.length === 1 && pairs[0].startsWith("key=")) pairs.push(pairs[0]);
  return `/kv?${pairs.join("&")}`;
}

/** @param {ReadOptions} options */
function readQuery({ revision, stale }) {
  return (revision === undefined ? "" : `&revision=${checkInteger("revision", revision, 1)}`) + switchQuery("stale", stale);
}

/** @param {string} name @param {unknown} isOn */
function switchQuery(name, isOn = false) {
  if (typeof isOn !== "boolean") throw new TypeError(`${name} must be true or false`);
  return isOn ? `&${name}=true` : "";
}

/**
 * Parses JSON. A value that is not UTF-8 becomes bytes, and such a name `base64:` and its base64.
 * @param {string} text
 */
function parseJson(text) {
  if (!text.includes('64":')) return JSON.parse(text);
  return JSON.parse(text, (_, item) => {
    if (!item?.key64 && !item?.value64) return item;
    const { key64, value64, ...entry } = item;
    if (key64) entry.key = `base64:${key64}`;
    if (value64) entry.value = fromBase64(value64);
    return entry;
  });
}

/** @param {string} text */
function tryJson(text) {
  try {
    return parseJson(text);
  } catch {
    return undefined;
  }
}

/** @param {string} text */
function parseLine(text) {
  const line = parseJson(text);
  if (line.type === "error") throw errorOf(line.status, text);
  return line;
}

/** Returns a step or a condition as the server takes it. @param {Record<string, any>} item */
function encodeItem(item) {
  const encoded = { ...item, ttl: typeof item.ttl === "number" ? Math.ceil(item.ttl) : item.ttl };
  if ("add" in item) return { ...encoded, value: String(checkAmount(item.value)) };
  return item.value instanceof Uint8Array ? { ...encoded, value: undefined, value64: toBase64(item.value) } : encoded;
}

/** @param {Value} value */
function toBase64(value) {
  const bytes = typeof value === "string" ? new TextEncoder().encode(value) : value;
  let text = "";
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(text);
}

/** @param {string} base64 */
function fromBase64(base64) {
  const text = atob(base64);
  const bytes = new Uint8Array(text.length);
  for (let at = 0; at < text.length; at++) bytes[at] = text.charCodeAt(at);
  return bytes;
}

/** In a transaction, a name with a trailing slash stands for all keys below it. @param {string} key */
function checkKey(key) {
  if (checkName("key", key) && !key.endsWith("/")) return key;
  throw new TypeError("a key must not be empty or end with a slash; to delete a folder, use a transaction");
}

/** @param {string} name @param {number} number @param {number} min */
function checkInteger(name, number, min) {
  if (Number.isSafeInteger(number) && number >= min) return number;
  throw new TypeError(`${name} must be an integer of at least ${min}`);
}

/** @param {number | bigint} amount */
function checkAmount(amount) {
  if (typeof amount === "bigint" || Number.isSafeInteger(amount)) return amount;
  throw new TypeError("an amount must be a safe integer or a bigint");
}

/** Encoding would turn a lone surrogate into another name. @param {string} subject @param {unknown} name */
function checkName(subject, name) {
  if (typeof name === "string" && !/\p{Surrogate}/u.test(name)) return name;
  throw new TypeError(`${subject} must be a well-formed string`);
}

/** @param {unknown} key */
function checkIdempotencyKey(key) {
  if (typeof key === "string" && /^[ -~]{1,255}$/.test(key) && key.trim()) return key;
  throw new TypeError("idempotencyKey must have 1 to 255 printable ASCII characters, and not only spaces");
}

/** @param {Value} value */
function checkValue(value) {
  if (typeof value === "string" || value instanceof Uint8Array) return value;
  throw new TypeError("a value must be a string or a Uint8Array");
}

/**
 * A misspelled condition must not turn into an unconditional write.
 * @template T @param {T} options @param {string[]} names
 */
function checkOptions(options, ...names) {
  if (options && typeof options === "object" && Object.keys(options).every((name) => names.includes(name))) return options;
  throw new TypeError(`the options must be an object with some of these fields: ${names.join(", ")}`);
}

/** @param {string} name @param {number} seconds */
function milliseconds(name, seconds) {
  if (Number.isFinite(seconds) && seconds > 0) return seconds * 1000;
  throw new TypeError(`${name} must be a positive number of seconds`);
}

/** @type {(error: unknown, ...codes: string[]) => boolean} */
const isRefused = (error, ...codes) => error instanceof Refused && codes.includes(error.code);
/** @type {(error: {code: string, status: number}) => boolean} */
const isTemporary = ({ code, status }) =>
  ["unreachable", "replaced"].includes(code) || (status >= 500 && status !== 507);
/** @type {(error: unknown) => boolean} */
const isDenied = (error) => isRefused(error, "unauthenticated", "forbidden", "bad_request");
/** The store records these refusals under the key, so they hold for all attempts. @type {(error: unknown) => boolean} */
const isRecorded = (error) => isRefused(error, "changed", "exists", "has_lease", "not_a_number", "not_found");
/** Version 1.2 has no code for this refusal. @type {(error: Problem) => boolean} */
const isKeyUnsupported = ({ code, detail }) =>
  code === "idempotency_unsupported" || (code === "bad_request" && /idempotency_ttl|idempotency-key/.test(detail));
/** @type {(status: number) => boolean} */
const isSuccess = (status) => status >= 200 && status < 300;
/** @type {(token: string) => Record<string, string>} */
const headersFor = (token) => (token ? { Authorization: token } : /** @type {{}} */ ({}));
/** @type {(url: string) => string} */
const httpUrl = (url) => url.replace(/^ws(s?):/, "http$1:");
const now = () => performance.now();
/** `crypto.randomUUID` is missing on pages without TLS. */
const randomText = () => crypto.getRandomValues(new Uint32Array(4)).join("-");
/** A longer delay would overflow, and fire at once. @type {(action: () => void, ms: number) => any} */
const startTimer = (action, ms) => setTimeout(action, Math.min(Math.max(Math.ceil(ms), 0), 2 ** 31 - 1));
/** Resolves early if the signal aborts. @type {(ms: number, signal?: AbortSignal) => Promise<void>} */
const sleep = (ms, signal) => within(ms, signal, () => new Promise(() => {})).catch(() => {});
/** @type {(firstMs: number, failures: number, maxMs: number) => number} */
const backOffMs = (firstMs, failures, maxMs) => Math.random() * Math.min(firstMs * 2 ** failures, maxMs);
/** @type {(firstMs: number, failures: number, maxMs: number, signal?: AbortSignal) => Promise<void>} */
const backOff = (firstMs, failures, maxMs, signal) => sleep(backOffMs(firstMs, failures, maxMs), signal);

/** Ends one action. An `AbortSignal` is costly for a short request, so it exists only on demand. */
class Limit {
  isAborted = false;
  /** True if a part of a response has arrived since the last check. */
  isReceiving = false;
  /** @type {(() => void) | undefined} */
  onAbort;
  /** @type {AbortController | undefined} */
  #controller;
  #reject;

  /** @param {(reason: unknown) => void} reject */
  constructor(reject) {
    this.#reject = reject;
  }

  get signal() {
    this.#controller ??= new AbortController();
    return this.#controller.signal;
  }

  /** @param {unknown} reason */
  abort(reason) {
    this.isAborted = true;
    this.#reject(reason);
    this.onAbort?.();
    this.#controller ??= new AbortController();
    this.#controller.abort(reason);
  }
}

/**
 * Runs an action. After `ms`, or when `signal` aborts, aborts the action and fails without waiting for it. While a response
 * is arriving, the action may go on until `deadline`.
 * @template T @param {number} ms @param {AbortSignal | undefined} signal @param {(limit: Limit) => Promise<T>} action
 * @returns {Promise<T>}
 */
function within(ms, signal, action, deadline = 0) {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const abort = () => limit.abort(signal?.reason);
    const expire = () => {
      if (!limit.isReceiving || now() >= deadline) return limit.abort(new Error(SILENT));
      limit.isReceiving = false;
      timer = startTimer(expire, Math.min(ms, deadline - now()));
    };
    /** @type {(settle: (outcome: any) => void) => (outcome: any) => void} */
    const finish = (settle) => (outcome) => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
      settle(outcome);
    };
    const fail = finish(reject);
    const limit = new Limit(fail);
    let timer = ms === Infinity ? undefined : startTimer(expire, ms);
    signal?.addEventListener("abort", abort);
    action(limit).then(finish(resolve), fail);
  });
}
