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
} | {
    copy: string;
    to: string;
    replace?: boolean;
    revision?: number;
    leases?: "keep" | "drop" | "drop_ended";
    except?: string[];
};
export type Committed = {
    revision: number;
    results: (Partial<Entry & {
        keys: Entry[];
        updated: number;
        deleted: number;
        omitted: true;
    }> | null)[];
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
     * @param {{user?: string, password?: string, token?: string, tokenFile?: string, timeout?: number}} options
     */
    constructor(endpoints: string | string[], options?: {
        user?: string;
        password?: string;
        token?: string;
        tokenFile?: string;
        timeout?: number;
    });
    /**
     * Returns a token that the store accepts, for the option `token` of a later client. It is empty without a login.
     * @returns {Promise<string>}
     */
    token(): Promise<string>;
    /** @param {string} key @returns {Promise<Entry | undefined>} */
    get(key: string): Promise<Entry | undefined>;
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
    /** @param {string} prefix @returns {Promise<{entries: Entry[], revision: number}>} */
    list(prefix: string): Promise<{
        entries: Entry[];
        revision: number;
    }>;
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
     * Yields a state after each change, and whenever the state becomes stale or current. Throws if access is refused.
     * The state has the `keys`, and those keys of each prefix whose further name fits a pattern in `match`, if given.
     * @param {Names} prefix @param {{keys?: Names, match?: Names, signal?: AbortSignal}} options
     * @returns {AsyncGenerator<State>}
     */
    mirror(prefix: Names, options?: {
        keys?: Names;
        match?: Names;
        signal?: AbortSignal;
    }): AsyncGenerator<State>;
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
 * @param {{keys?: Names, match?: Names, login?: () => Login | Promise<Login>, signal?: AbortSignal, socket?: boolean}} options
 * @returns {AsyncGenerator<State>}
 */
export declare function mirror(endpoints: string | string[], folder: Names, { keys, match, login, signal, socket }?: {
    keys?: Names;
    match?: Names;
    login?: () => Login | Promise<Login>;
    signal?: AbortSignal;
    socket?: boolean;
}): AsyncGenerator<State>;
export type Attempt = (url: string, token: string, signal: AbortSignal) => Promise<any>;
export type Exchange = {
    method?: string;
    body?: string;
    ifRevision?: number;
    idempotencyKey?: string;
    field?: string;
};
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
