export type Value = string | Uint8Array;
export type Names = string | string[];
export type Entry = {
    key: string;
    value: Value;
    revision: number;
    created: number;
    version: number;
    lease?: string;
};
export type Selection = {
    keys?: Names;
    match?: Names;
};
export type ReadOptions = {
    revision?: number;
    stale?: boolean;
};
export type CopyOptions = {
    replace?: boolean;
    revision?: number;
    leases?: "keep" | "drop" | "drop_ended";
    except?: string[];
};
export type Copied = {
    revision: number;
    created: number;
    updated: number;
    deleted: number;
};
export type Tls = {
    ca?: Value | Value[];
    cert?: Value;
    key?: Value;
};
export type WriteOptions = {
    idempotencyKey?: string;
};
export type PutOptions = WriteOptions & {
    ifRevision?: number;
    ttl?: number;
};
export type Condition = {
    key: string;
} & ({
    revision: number;
} | {
    value: Value;
} | {
    exists: boolean;
} | {
    unchanged_since: number;
});
export type Step = {
    put: string;
    value: Value;
    ttl?: number;
    lease?: string;
} | {
    delete: string;
} | {
    get: string;
} | {
    add: string;
    value: number | bigint;
    ttl?: number;
} | {
    move: string;
    to: string;
    replace?: boolean;
} | ({
    copy: string;
    to: string;
} & CopyOptions);
export type Committed = {
    revision: number;
    results: (Partial<Entry & {
        keys: Entry[];
        updated: number;
        deleted: number;
        omitted: true;
    }> | null)[];
};
export type Version = ({
    type: "put";
} & Entry) | ({
    type: "delete";
    key: string;
    revision: number;
} & Partial<Entry>);
export type Change = Version & {
    time?: string;
    user?: string;
    prev?: Entry;
    more: boolean;
};
export type State = {
    /**
     * The folder at `revision`. Both maps change when you take the next state.
     */
    keys: ReadonlyMap<string, Value>;
    /**
     * The revision of each key, for `ifRevision`.
     */
    revisions: ReadonlyMap<string, number>;
    /**
     * 0 until the folder was read.
     */
    revision: number;
    /**
     * Why the store may have moved on, or null if the state is current.
     */
    stale: string | null;
};
export type Login = {
    name: string;
    password: string;
};
export type Problem = {
    status?: number;
    code: string;
    detail: string;
    failed?: Partial<Entry>[];
};
export declare class RevgateError extends Error {
    /** The HTTP status, or 0 without a response. */
    status: number;
    code: string;
    detail: string;
    /** The keys whose conditions did not hold, with their current revisions. */
    failed: Partial<Entry>[] | undefined;
    /** @param {Problem} problem */
    constructor({ status, code, detail, failed }: Problem);
}
/** The call has failed, and has written nothing. */
export declare class Refused extends RevgateError {
    name: string;
}
/** The write may or may not have happened. */
export declare class OutcomeUnknown extends RevgateError {
    name: string;
    /**
     * The option with which the same call learns the outcome. It is missing if a repetition could write twice.
     * @type {string | undefined}
     */
    idempotencyKey: string | undefined;
}
export declare class Client {
    #private;
    /**
     * @param {string | string[]} endpoints URL of a proxy, or those of the members, also separated by commas.
     * @param {{user?: string, password?: string, token?: string, tokenFile?: string, timeout?: number, tls?: Tls}} options
     */
    constructor(endpoints: string | string[], options?: {
        user?: string;
        password?: string;
        token?: string;
        tokenFile?: string;
        timeout?: number;
        tls?: Tls;
    });
    /**
     * Returns a token that the store accepts, for the option `token` of a later client. It is empty without a login.
     * @returns {Promise<string>}
     */
    token(): Promise<string>;
    /** @param {string} key @param {ReadOptions} options @returns {Promise<Entry | undefined>} */
    get(key: string, options?: ReadOptions): Promise<Entry | undefined>;
    /** Returns the revision. @param {string} key @param {Value} value @param {PutOptions} options */
    put(key: string, value: Value, options?: PutOptions): Promise<number>;
    /** Returns true if the key existed. @param {string} key @param {WriteOptions & {ifRevision?: number}} options */
    delete(key: string, options?: WriteOptions & {
        ifRevision?: number;
    }): Promise<boolean>;
    /**
     * Replaces a value with the result of `change`, which runs again after each conflict. Keeps the lease without `ttl`.
     * @param {string} key @param {(old: Value | undefined) => Value | Promise<Value>} change
     * @param {{ttl?: number}} options @returns {Promise<Entry>}
     */
    update(key: string, change: (old: Value | undefined) => Value | Promise<Value>, options?: {
        ttl?: number;
    }): Promise<Entry>;
    /**
     * Returns the entries at one revision. With `limit`, the result has `next` if more may follow: pass it to the next call.
     * @param {Names} prefix @param {Selection & ReadOptions & {limit?: number, next?: string}} options
     * @returns {Promise<{entries: Entry[], revision: number, next?: string}>}
     */
    list(prefix: Names, options?: Selection & ReadOptions & {
        limit?: number;
        next?: string;
    }): Promise<{
        entries: Entry[];
        revision: number;
        next?: string;
    }>;
    /**
     * Returns the versions and deletions of a key that are not compacted, newest first.
     * @param {string} key @param {{limit?: number}} options @returns {Promise<Change[]>}
     */
    history(key: string, options?: {
        limit?: number;
    }): Promise<Change[]>;
    /**
     * Copies a key, or a folder with its slash, in one revision.
     * @param {string} source @param {string} to @param {CopyOptions & WriteOptions & {conditions?: Condition[]}} options
     */
    copy(source: string, to: string, options?: CopyOptions & WriteOptions & {
        conditions?: Condition[];
    }): Promise<Copied>;
    /**
     * Renames a key, or a folder with its slash, in one revision.
     * @param {string} source @param {string} to @param {WriteOptions & {replace?: boolean, conditions?: Condition[]}} options
     */
    move(source: string, to: string, options?: WriteOptions & {
        replace?: boolean;
        conditions?: Condition[];
    }): Promise<Copied>;
    /** @param {Step[]} steps @param {Condition[]} conditions @param {WriteOptions} options @returns {Promise<Committed>} */
    transaction(steps: Step[], conditions?: Condition[], options?: WriteOptions): Promise<Committed>;
    /**
     * Returns the sum, as a bigint if a number would round it. `ttl` applies only if the call creates the key.
     * @param {string} key @param {number | bigint} amount @param {WriteOptions & {ttl?: number}} options
     */
    add(key: string, amount?: number | bigint, options?: WriteOptions & {
        ttl?: number;
    }): Promise<number | bigint>;
    /**
     * Yields the newest state whenever it has changed, or has become stale or current. Throws if access is refused.
     * The state has the `keys`, and those keys of each prefix whose further name fits a pattern in `match`, if given.
     * @param {Names} prefix @param {Selection & {signal?: AbortSignal}} options @returns {AsyncGenerator<State>}
     */
    mirror(prefix: Names, options?: Selection & {
        signal?: AbortSignal;
    }): AsyncGenerator<State>;
    /**
     * Yields every change after `since`, once and in order. Throws if access is refused, or if changes are lost.
     * @param {Names} prefix @param {Selection & {since?: number, prev?: boolean, stale?: boolean, signal?: AbortSignal}} options
     * @returns {AsyncGenerator<Change>}
     */
    watch(prefix: Names, options?: Selection & {
        since?: number;
        prev?: boolean;
        stale?: boolean;
        signal?: AbortSignal;
    }): AsyncGenerator<Change>;
    /** Writes a key, and keeps it alive. @param {string} key @param {Value} value @param {{ttl?: number}} options */
    hold(key: string, value: Value, options?: {
        ttl?: number;
    }): Promise<Held>;
    /**
     * Acquires a lock. Waits for `wait` seconds, by default without a limit, or until `signal` aborts.
     * @param {string} name @param {{holder?: string, ttl?: number, wait?: number, signal?: AbortSignal}} options
     */
    lock(name: string, options?: {
        holder?: string;
        ttl?: number;
        wait?: number;
        signal?: AbortSignal;
    }): Promise<Lock>;
}
/**
 * Like `Client.mirror`, but retries after every error, and calls `login` whenever the server asks for a login.
 * @param {string | string[]} endpoints A ws:// or wss:// endpoint selects a WebSocket, as the option `socket` does.
 * @param {Names} folder
 * @param {Selection & {login?: () => Login | Promise<Login>, signal?: AbortSignal, socket?: boolean, tls?: Tls}} options
 * @returns {AsyncGenerator<State>}
 */
export declare function mirror(endpoints: string | string[], folder: Names, { keys, match, login, signal, socket, tls }?: Selection & {
    login?: () => Login | Promise<Login>;
    signal?: AbortSignal;
    socket?: boolean;
    tls?: Tls;
}): AsyncGenerator<State>;
export type Turns = {
    /**
     * Resolves at the end of the last turn in the queue.
     */
    last: Promise<void>;
    calls: number;
    /**
     * The start of the last attempt.
     */
    attemptedAt: number;
    /**
     * The end of the last turn without a conflict or an outage.
     */
    advancedAt: number;
    /**
     * The last conflict or outage since then.
     */
    failure?: RevgateError;
};
/** The current token. Concurrent calls share one login. */
declare class Tokens {
    obtain: ((url: string) => Promise<string>) | undefined;
    current: Promise<string> | undefined;
    /** True for a token file, which may be replaced a moment after its token has expired. */
    mayRecover: boolean;
    /** The result of `current`, once it has one. It saves each request a timer. @type {string | undefined} */
    known: string | undefined;
    /** @param {(url: string) => Promise<string>} [obtain] @param {string} [first] */
    constructor(obtain?: (url: string) => Promise<string>, first?: string);
    /** @param {string} url */
    get(url: string): Promise<string>;
    /** Discards a token that the server has refused. Returns true if another may work. @param {Promise<string>} token */
    discard(token: Promise<string>): boolean;
    /** Returns true if an error ends work that has been running, such as renewals. @param {unknown} error */
    isFinal(error: unknown): boolean;
}
export type HttpRequest = {
    method?: string;
    headers: Record<string, string>;
    body?: string;
    /**
     * True for a watch without a login of its own, which a cookie may authorize.
     */
    allowsCookies?: boolean;
    /**
     * Gets the body of a successful response in parts. It must not throw.
     */
    onText?: (text: string) => void;
};
export type HttpResponse = {
    status: number;
    text: string;
};
export type Exchange = {
    method?: string;
    body?: string;
    ifRevision?: number;
    idempotencyKey?: string;
    field?: string;
};
/** Sends single requests to revgate's API, and opens its WebSockets. */
declare class Network {
    #private;
    /** @param {string[]} urls @param {Tls} [tls] */
    constructor(urls: string[], tls?: Tls);
    /**
     * Sends one request, and returns its JSON. A response without `field` does not come from revgate.
     * @param {string} url @param {string} path @param {string} token @param {Limit} limit @param {Exchange} request
     */
    exchange(url: string, path: string, token: string, limit: Limit, { method, body, ifRevision, idempotencyKey, field }?: Exchange): Promise<any>;
    /**
     * Passes a streamed response to `onText` until its end.
     * @param {string} url @param {string} path @param {string} token @param {Limit} limit
     * @param {Pick<HttpRequest, "allowsCookies" | "onText">} request
     */
    stream(url: string, path: string, token: string, limit: Limit, request: Pick<HttpRequest, "allowsCookies" | "onText">): Promise<void>;
    /**
     * Opens a WebSocket. Firefox delays each one longer after each failed handshake, by up to a minute. After a failure,
     * a page therefore first asks over HTTP if a member is there.
     * @param {string} url @param {string} path @param {string} token @param {Limit} limit
     */
    connect(url: string, path: string, token: string, limit: Limit): Promise<WebSocket>;
    /** Makes the next request use a new connection. What has ended one connection has probably ended the idle ones. @param {string} url */
    distrust(url: string): void;
    /** Resolves after the runtime has delivered what has arrived on its connections. */
    poll(): Promise<any>;
}
export type Attempt = (url: string, token: string, limit: Limit) => Promise<any>;
export type Rules = {
    isRead?: boolean;
    /**
     * True for a write with an idempotency key.
     */
    hasKey?: boolean;
    /**
     * True for a request for a lock, or a release, which is safe to repeat without a key.
     */
    isRepeatable?: boolean;
    /**
     * True for a renewal or a release, which passes the queue of other calls.
     */
    isUrgent?: boolean;
    /**
     * True for a request for a lock, whose silence says nothing about the connection.
     */
    mayWait?: boolean;
    /**
     * Runs before each attempt, and writes nothing.
     */
    prepare?: Attempt;
    timeoutMs?: number;
    /**
     * Time for one attempt. With `prepare`, it grows after each timeout.
     */
    shareMs?: number;
    signal?: AbortSignal;
};
export type Access = {
    endpoints: () => string[];
    network: Network;
    tokens: Tokens;
};
export type StreamOptions = {
    socket?: boolean;
    isStrict?: boolean;
};
export type Held = {
    /**
     * Writes another value.
     */
    set: (value: Value) => Promise<void>;
    /**
     * Deletes the key, unless another client has written it since.
     */
    release: () => Promise<void>;
    /**
     * Aborts when the renewals end: after `release`, or when access is refused.
     */
    signal: AbortSignal;
};
export type Lock = {
    key: string;
    revision: number;
    /**
     * Aborts as soon as the lock may be lost, and after `release`.
     */
    signal: AbortSignal;
    /**
     * Writes only while the lock is held.
     */
    put: (key: string, value: Value, options?: PutOptions) => Promise<number>;
    /**
     * Commits only while the lock is held.
     */
    transaction: Client["transaction"];
    release: () => Promise<void>;
};
/** Ends one action. An `AbortSignal` is costly for a short request, so it exists only on demand. */
declare class Limit {
    #private;
    isAborted: boolean;
    /** True if a part of a response has arrived since the last check. */
    isReceiving: boolean;
    /** @type {(() => void) | undefined} */
    onAbort: (() => void) | undefined;
    /** @param {(reason: unknown) => void} reject */
    constructor(reject: (reason: unknown) => void);
    get signal(): AbortSignal;
    /** @param {unknown} reason */
    abort(reason: unknown): void;
}
export {};
