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
 * @typedef {{idempotencyKey?: string}} WriteOptions Calls with the same key take effect once, and get the same result.
 * @typedef {WriteOptions & {ifRevision?: number, ttl?: number}} PutOptions With `ifRevision: 0`, the key must not exist.
 * @typedef {{key: string} & ({revision: number} | {value: Value} | {exists: boolean} | {unchanged_since: number})} Condition
 * @typedef {{put: string, value: Value, ttl?: number, lease?: string} | {delete: string} | {get: string}
 *   | {add: string, value: number | bigint, ttl?: number} | {move: string, to: string, replace?: boolean}
 *   | {copy: string, to: string, replace?: boolean, revision?: number, leases?: "keep" | "drop" | "drop_ended", except?: string[]}} Step
 * @typedef {{revision: number, results: (Partial<Entry & {keys: Entry[], updated: number, deleted: number, omitted: true}> | null)[]}} Committed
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
/** A WebSocket has no flow control. With this many unread messages, the mirror closes it and resumes later. */
const UNREAD_MAX = 10_000;
/** After this silence, a read precedes a write without a key, so that a dead member does not make the outcome unknown. */
const PROBE_AFTER_MS = 20;
/** Time for the first attempt of a write with a key, however long the timeout is. */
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

  /**
   * @param {string | string[]} endpoints URL of a proxy, or those of the members, also separated by commas.
   * @param {{user?: string, password?: string, token?: string, tokenFile?: string, timeout?: number}} options
   */
  constructor(endpoints, options = {}) {
    const { timeout = 10 } = checkOptions(options, "user", "password", "token", "tokenFile", "timeout");
    const timeoutMs = milliseconds("timeout", timeout);
    this.#cluster = new Cluster(parseEndpoints(endpoints), tokensFor(options, timeoutMs), timeoutMs);
  }

  /**
   * Returns a token that the store accepts, for the option `token` of a later client. It is empty without a login.
   * @returns {Promise<string>}
   */
  async token() {
    return (await this.#cluster.queued(probe, { isRead: true })).token;
  }

  /** @param {string} key @returns {Promise<Entry | undefined>} */
  async get(key) {
    return this.#cluster.get(key);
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
    return this.#repeatAfter("changed", async () => {
      const old = await this.get(key);
      const value = checkValue(await change(old?.value));
      const guarded = { ifRevision: old?.revision ?? 0, ttl, lease: ttl === undefined ? old?.lease : undefined };
      const { revision, lease } = await this.#cluster.write(key, value, guarded);
      const [created, version] = old ? [old.created, old.version + 1] : [revision, 1];
      return { key, value, revision, created, version, ...(lease && { lease }) };
    });
  }

  /** @param {string} prefix @returns {Promise<{entries: Entry[], revision: number}>} */
  async list(prefix) {
    return this.#repeatAfter("compacted", async () => {
      const pages = [await this.#cluster.send(pathOf("/kv", { prefix }))];
      while (pages.at(-1).next) pages.push(await this.#cluster.send(`/kv${pages.at(-1).next}`));
      return { entries: pages.flatMap((page) => page.keys), revision: pages[0].revision };
    });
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
   * Yields a state after each change, and whenever the state becomes stale or current. Throws if access is refused.
   * The state has the `keys`, and those keys of each prefix whose further name fits a pattern in `match`, if given.
   * @param {Names} prefix @param {{keys?: Names, match?: Names, signal?: AbortSignal}} options
   * @returns {AsyncGenerator<State>}
   */
  mirror(prefix, options = {}) {
    const { keys, match, signal } = checkOptions(options, "keys", "match", "signal");
    const rules = { signal, socket: IS_BROWSER, isStrict: true };
    return follow(this.#cluster.endpoints(), { prefix, key: keys, match }, this.#cluster, rules);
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
 * @param {Names} folder
 * @param {{keys?: Names, match?: Names, login?: () => Login | Promise<Login>, signal?: AbortSignal, socket?: boolean}} options
 * @returns {AsyncGenerator<State>}
 */
export async function* mirror(endpoints, folder, { keys, match, login, signal, socket } = {}) {
  const urls = [endpoints].flat().map((url) => url.replace(/\/$/, ""));
  const tokens = new Tokens(login && (async (url) => logIn(url, await login(), SILENCE_MS, signal)), "");
  yield* follow(urls, { prefix: folder, key: keys, match }, { tokens, sockets: new Sockets() }, { signal, socket });
}

/** The current token. Concurrent calls share one login. */
class Tokens {
  /** True for a token file, which may be replaced a moment after its token has expired. */
  mayRecover = false;

  /** @param {(url: string) => Promise<string>} [obtain] @param {string} [first] */
  constructor(obtain, first) {
    this.obtain = obtain;
    this.current = first === undefined ? undefined : Promise.resolve(first);
  }

  /** @param {string} url */
  get(url) {
    if (!this.current && this.obtain) {
      const token = this.obtain(url);
      this.current = token;
      token.catch(() => this.discard(token));
    }
    return this.current ?? Promise.resolve("");
  }

  /** Discards a token that the server has refused. Returns true if another may work. @param {Promise<string>} token */
  discard(token) {
    if (this.obtain && this.current === token) this.current = undefined;
    return Boolean(this.obtain);
  }

  /** Returns true if an error ends work that has been running, such as renewals. @param {unknown} error */
  isFinal(error) {
    return isDenied(error) && !(this.mayRecover && isRefused(error, "unauthenticated"));
  }
}

/** @param {{user?: string, password?: string, token?: string, tokenFile?: string}} options @param {number} timeoutMs */
function tokensFor({ user, password, token, tokenFile }, timeoutMs) {
  const given = [password, token, tokenFile].filter((option) => option !== undefined);
  if (given.length > 1 || (user === undefined) !== (password === undefined)) {
    throw new TypeError("give either user and password, or token, or tokenFile");
  }
  if (tokenFile !== undefined && IS_BROWSER) throw new TypeError("tokenFile needs Node.js");
  if (tokenFile !== undefined) return Object.assign(new Tokens(() => readToken(tokenFile)), { mayRecover: true });
  if (user === undefined || password === undefined) return new Tokens(undefined, checkToken(token ?? ""));
  return new Tokens((url) => logIn(url, { name: user, password: String(password) }, timeoutMs));
}

/** @param {string} url @param {Login} login @param {number} timeoutMs @param {AbortSignal} [signal] */
async function logIn(url, login, timeoutMs, signal) {
  const address = `${url.replace(/^ws(s?):/, "http$1:")}/v3/auth/authenticate`;
  const request = { method: "POST", body: JSON.stringify(login), field: "token" };
  try {
    return checkToken((await within(timeoutMs, signal, (limit) => exchange(address, "", limit, request))).token);
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    if (error.detail.includes("authentication is not enabled")) return "";
    if (error.status === 429) throw new Refused({ ...error, status: 503, code: "unavailable" });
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

/** Opens WebSockets. Firefox delays each one longer after each failed handshake, by up to a minute. */
class Sockets {
  /** The endpoints whose last socket has failed. @type {Set<string>} */
  #failed = new Set();

  /**
   * After a failure, first asks over HTTP if a member is there.
   * @param {string} url @param {string} path @param {string} token @param {AbortSignal} signal
   */
  async connect(url, path, token, signal) {
    if (IS_BROWSER && this.#failed.has(url)) {
      const address = url.replace(/^ws/, "http") + pathOf("/kv", { key: "-", meta: true });
      await exchange(address, token, signal, {}).catch((error) => {
        if (!(error instanceof Refused) || isTemporary(error)) throw error;
        if (error.code === "unexpected") throw new Refused({ ...error, code: "unreachable" });
      });
    }
    signal.throwIfAborted();
    const address = new URL(url + path, globalThis.location?.href).href.replace(/^http/, "ws");
    const socket = new WebSocket(address, token ? ["Bearer", token] : []);
    socket.addEventListener("open", () => this.#failed.delete(url));
    // A member that breaks a socket will probably fail the next handshake.
    socket.addEventListener("error", () => this.#failed.add(url));
    return socket;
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

  /** Sends a transaction once. @param {string} url @param {string} token @param {AbortSignal} signal @param {string} body */
  async send(url, token, signal, body) {
    if (this.isExpired()) throw new Refused(EXPIRED);
    this.#firstSent ??= { wall: Date.now(), steady: now() };
    try {
      return await exchange(url + this.path, token, signal, { method: "POST", body, idempotencyKey: this.text });
    } catch (error) {
      if (!IS_BROWSER || !(error instanceof TypeError) || new URL(url).origin === location.origin) throw error;
      // The preflight of version 1.2 refuses the header, which looks like a broken connection. This request writes nothing.
      const refusal = await exchange(url + this.path, token, signal, { method: "POST" }).catch((cause) => cause);
      throw refusal.detail?.startsWith("There is no parameter 'idempotency_ttl'") ? refusal : error;
    }
  }
}

/**
 * @typedef {(url: string, token: string, signal: AbortSignal) => Promise<any>} Attempt
 * @typedef {{method?: string, body?: string, ifRevision?: number, idempotencyKey?: string, field?: string}} Exchange
 * @typedef {object} Rules
 * @property {boolean} [isRead]
 * @property {boolean} [hasKey] True for a write with an idempotency key.
 * @property {boolean} [isRepeatable] True for a request for a lock, or a release, which is safe to repeat without a key.
 * @property {boolean} [isUrgent] True for a renewal or a release, which passes the queue of other calls.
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
  sockets = new Sockets();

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

  /** @param {string} key @param {Rules} [rules] @returns {Promise<Entry | undefined>} */
  async get(key, rules) {
    const entry = await this.send(pathOf("/kv", { key, meta: true }), {}, rules).catch((error) => {
      if (!isRefused(error, "not_found")) throw error;
    });
    // The entries of lists and writes have neither field.
    delete entry?.time;
    delete entry?.user;
    return entry;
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
      const result = await this.queued((url, token, signal) => key.send(url, token, signal, body), { ...rules, hasKey: true });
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
    const attempt = (url, token, signal) => exchange(url + path, token, signal, request);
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
    const prepare = async (url, token, signal) => {
      const own = await this.sockets.connect(url, path, token, signal);
      socket = own;
      signal.addEventListener("abort", () => own.close(CLOSE_KEEPING));
      await new Promise((resolve, reject) => {
        own.onopen = resolve;
        own.onerror = () => reject(new Error(SOCKET_FAILED));
      });
    };
    /** @type {Attempt} */
    const attempt = async (_url, _token, signal) => {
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

  /** Runs attempts until one succeeds or is refused. @param {Attempt} attempt @param {Rules} rules */
  async run(attempt, { isRead, hasKey, isRepeatable = hasKey, prepare, signal, timeoutMs = this.timeoutMs, shareMs } = {}) {
    const deadline = now() + timeoutMs;
    // A frozen member gets only a share of the time, so that the others can still respond.
    // Behind one URL, a proxy may select another member for the next attempt of a write.
    let share = shareMs ?? (hasKey ? Math.min(timeoutMs / 3, ATTEMPT_MS_MAX) : timeoutMs / Math.min(this.urls.length, 3));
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
        const token = await within(allowance(), signal, () => login);
        hasToken = true;
        if (prepare) await within(allowance(), signal, (limit) => prepare(url, token, limit));
        // While keys are refused, an attempt on a dead member would rule out the write without a key.
        if (hasKey ? this.#refusesKeys : !isRead && !IS_BROWSER) {
          if (!IS_BROWSER && now() - this.#heardAt < PROBE_AFTER_MS) await noticeClosedConnections();
          else await within(allowance(), signal, (limit) => probe(url, token, limit));
        }
        isSent = !isRead;
        // A write that begins just before the deadline gets a moment to end, or its outcome would be unknown.
        const writeMs = Math.max(isRepeatable ? allowance() : deadline - now(), Math.min(share, 1000));
        const result = await within(isRead ? allowance() : writeMs, signal, (limit) => attempt(url, token, limit));
        if (index === this.#current) this.#heardAt = now();
        return result;
      } catch (cause) {
        signal?.throwIfAborted();
        const error = classify(cause, url);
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

/** Node.js polls its sockets between two turns of the event loop. */
function noticeClosedConnections() {
  return new Promise((resolve) => setImmediate(() => setImmediate(resolve)));
}

/**
 * Fails unless a member is alive and has a quorum.
 * @param {string} url @param {string} token @param {AbortSignal} signal
 */
async function probe(url, token, signal) {
  await exchange(`${url}/revision`, token, signal, {}).catch((error) => {
    if (!(error instanceof Refused) || isTemporary(error) || error.status === 401) throw error;
  });
  return { url, token };
}

/**
 * Sends one request, and returns its JSON. A response without `field` does not come from revgate.
 * @param {string} address @param {string} token @param {AbortSignal} signal @param {Exchange} request
 */
async function exchange(address, token, signal, { method, body, ifRevision, idempotencyKey, field = "revision" }) {
  const headers = new Headers(token ? { Authorization: token } : {});
  if (ifRevision !== undefined) headers.set("If-Match", String(ifRevision));
  if (idempotencyKey) headers.set("Idempotency-Key", JSON.stringify(idempotencyKey));
  // Next.js would answer a POST from its cache. A browser does not, and "no-store" would cost it a preflight for each write.
  const cache = IS_BROWSER && method === "POST" ? "default" : "no-store";
  // Without "omit", status 401 would open the browser's password dialog.
  const policy = /** @type {const} */ ({ credentials: "omit", redirect: "manual", cache });
  const response = await fetch(address, { method, headers, body, signal, ...policy });
  const text = await response.text();
  if (!response.ok) throw errorOf(response.status, text);
  const result = tryJson(text);
  if (result?.[field] === undefined) throw new Error(FOREIGN_RESPONSE);
  return result;
}

/** @param {WebSocket} socket @param {AbortSignal} signal */
async function firstMessage(socket, signal) {
  for await (const message of messages(socket, signal, Infinity)) return message;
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
  const cause = error.cause?.errors?.[0] ?? error.cause ?? error;
  const hint = IS_BROWSER && error instanceof TypeError ? " (a page of another origin needs --cors)" : "";
  const isRejected = /ALERT_.*(CERTIFICATE|UNKNOWN_CA|ACCESS_DENIED|DECRYPT_ERROR)/.test(cause.code);
  const reason = isRejected ? `the server refuses the certificate of this client (${cause.code})` : cause.message;
  const problem = { code: "unreachable", detail: `${url}: ${reason}${hint}` };
  const isUnsent = isRejected || ["connect", "getaddrinfo"].includes(cause.syscall);
  return isUnsent ? new Refused(problem) : new OutcomeUnknown(problem);
}

/**
 * Follows a selection by the contract of docs/watches.md.
 * @param {string[]} urls @param {{prefix: Names, key?: Names, match?: Names}} selection
 * @param {{tokens: Tokens, sockets: Sockets}} access
 * @param {{signal?: AbortSignal, socket?: boolean, isStrict?: boolean}} options `isStrict` throws if access is denied.
 * @returns {AsyncGenerator<State>}
 */
async function* follow(urls, { prefix, key = [], match = [] }, { tokens, sockets }, { signal, socket, isStrict }) {
  const selection = Object.entries({ prefix, key, match }).flatMap(([field, names]) =>
    [names].flat().map((name) => `${field}=${encodeURIComponent(checkName(field, name))}`),
  );
  const [keys, revisions] = [new Map(), new Map()];
  const state = (/** @type {string | null} */ stale) => ({ keys, revisions, revision, stale });
  let [revision, time, member, failures, isNewToken] = [0, "", 0, 0, false];
  while (!signal?.aborted) {
    // Only the time tells a revision from the same number in a restored store. Without one, the folder is read again.
    const since = time ? `since=${revision}&since_time=${encodeURIComponent(time)}` : "since_time=";
    const url = urls[member % urls.length];
    const path = `/kv?${selection.join("&")}&watch=true&initial=true&progress=1s&${since}`;
    const login = tokens.get(url);
    let [pending, isCurrent, stale] = [/** @type {any[]} */ ([]), false, "the server has ended the watch"];
    let token;
    try {
      const current = await within(Infinity, signal, () => login);
      token = current;
      const usesSocket = socket || /^wss?:/.test(url);
      const omitsCookies = Boolean(isStrict || tokens.obtain);
      const watch = usesSocket
        ? messages(await within(SILENCE_MS, signal, (limit) => sockets.connect(url, path, current, limit)), signal)
        : lines(url + path, token, omitsCookies, signal);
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
      if (isStrict && !isNewToken && (revision ? tokens.isFinal(error) : isDenied(error))) throw error;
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
  const request = { headers, signal: connection.signal };
  const close = () => connection.abort();
  /** @type {<T>(step: () => Promise<T>) => Promise<T>} */
  const inTime = (step) => within(SILENCE_MS, signal, step);
  signal?.addEventListener("abort", close);
  try {
    const response = await inTime(() => fetch(address, { ...request, credentials, cache: "no-store" }));
    if (!response.ok || !response.body) throw errorOf(response.status, await inTime(() => response.text()));
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ; ) {
      const { value, done } = await inTime(() => reader.read());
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
  const close = () => end("the server is silent");
  socket.onopen = () => wake();
  socket.onerror = () => end(SOCKET_FAILED);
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
      if (!IS_BROWSER || !(await cluster.get(key, { ...rules, isUrgent: true }))) await write(value, true);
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
  const { revision } = (await reports.next()).value;
  const drain = async () => {
    for await (const _ of reports);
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
  const rules = { signal, isRepeatable: true, timeoutMs: LOCK_REQUEST_MS, shareMs: LOCK_REQUEST_MS };
  let [sentAt, mayHaveKey, hasWaited, isTaken] = [0, false, false, false];
  /** @type {Attempt} */
  const attempt = (url, token, limit) => {
    sentAt = now();
    const remainingMs = Math.min(Math.max(Math.ceil(deadline - sentAt), 0), 2 * LOCK_REQUEST_MS);
    return exchange(`${url}${path}&wait=${IS_BROWSER ? 0 : remainingMs}ms`, token, limit, request);
  };
  try {
    for (;;) {
      // An outage of the whole cluster ends even an unlimited wait.
      const { url, token } = await cluster.queued(probe, { isRead: true, signal });
      // Waiting requests would use up the six connections of a browser, so a socket waits, and a request takes over.
      const waitsInSocket = isTaken && now() < deadline;
      const open = (/** @type {AbortSignal} */ limit) => cluster.sockets.connect(url, `${path}&hold`, token, limit);
      const socket = waitsInSocket ? await awaitTurn(open, request.body, deadline, signal) : undefined;
      if (waitsInSocket && !socket) continue;
      const lock = await cluster.run(attempt, rules).catch((error) => {
        mayHaveKey ||= error instanceof OutcomeUnknown;
        isTaken = IS_BROWSER && error.code === "locked" && now() < deadline;
        if (!isTaken && (!isTemporary(error) || now() >= deadline + cluster.timeoutMs)) throw error;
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
 * @param {(signal: AbortSignal) => Promise<WebSocket>} open @param {string} holder @param {number} deadline
 * @param {AbortSignal} [signal]
 */
async function awaitTurn(open, holder, deadline, signal) {
  try {
    return await within(deadline - now(), signal, async (limit) => {
      const socket = await within(LOCK_REQUEST_MS, limit, open);
      socket.addEventListener("open", () => socket.send(holder));
      const reports = messages(socket, limit, LOCK_REQUEST_MS);
      while ((await reports.next()).value.type !== "held");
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
        await renew(cluster, { key, revision }, { signal, timeoutMs: deadline - began, shareMs: safeMs / 4 });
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
const now = () => performance.now();
/** `crypto.randomUUID` is missing on pages without TLS. */
const randomText = () => crypto.getRandomValues(new Uint32Array(4)).join("-");
/** A longer delay would overflow, and fire at once. @type {(action: () => void, ms: number) => any} */
const startTimer = (action, ms) => setTimeout(action, Math.min(Math.max(Math.ceil(ms), 0), 2 ** 31 - 1));
/** Resolves early if the signal aborts. @type {(ms: number, signal?: AbortSignal) => Promise<void>} */
const sleep = (ms, signal) => within(ms, signal, () => new Promise(() => {})).catch(() => {});
/** @type {(firstMs: number, failures: number, maxMs: number, signal?: AbortSignal) => Promise<void>} */
const backOff = (firstMs, failures, maxMs, signal) =>
  sleep(Math.random() * Math.min(firstMs * 2 ** failures, maxMs), signal);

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
