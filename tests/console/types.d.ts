// Types that the JSDoc comments in src/api/console/web refer to. They are here because browsers do not need them.

/** A string with one character per byte. */
type Bytes = string;
type Query = Record<string, Bytes | number | boolean | undefined>;
type Action = () => unknown;
type FieldEvent = { target: HTMLInputElement };
type Shortcuts = Record<string, Action | false | null | undefined>;

// Shared state

/** The part of the state that the URL contains. Missing fields are "" or 0. */
interface Route {
  screen: string;
  folder: Bytes;
  key: Bytes;
  /** "new", "edit" or "history". */
  mode: string;
  search: Bytes;
  /** Earlier revision of the store. */
  revision: number;
  /** Revision that is selected in the history of the key. */
  version: number;
  /** Changes lists the revisions after `since`, up to and including `until`. */
  since: number;
  until: number;
}

interface App {
  /** Current revision of the store. */
  revision: number;
  isOnline: boolean;
  isReadOnly: boolean;
  /** Error of the latest load. */
  error: string;
  /** Text for screen readers. */
  announcement: string;
  notice: Notice | null;
}

type Notice = { text: string; undo?: Action };

interface Session {
  user: string;
  token: string;
  /** Asks the user to log in. */
  prompt?: () => Promise<void>;
}

/** The exports of a screen. */
interface ScreenModule {
  /** Drops the state that does not fit the new route. */
  enter?(previous: Route): void;
  /** Reads the data of the screen. Navigation aborts the reads. */
  load(): Promise<void>;
  view(): unknown;
  /** Each response of this watch causes a load. */
  watch?: Watch | null;
  /** True if the screen is loaded every 2 s. */
  isPolled?: boolean;
}

interface Watch {
  request: object;
  /** Last revision received. With 0, the watch starts at the current revision. */
  after: number;
  /** Last revision of interest. */
  until?: number;
  /** Last revision that was skipped because of a compaction. */
  compacted?: number;
  /** True if the connection was closed because events arrived too fast. */
  isFlooded?: boolean;
  onEvents(events: WatchEvent[]): void;
}

interface Dialog {
  title: string;
  body?: unknown;
  /** Text of the button that calls `submit`. */
  confirm?: string;
  /** Class of this button. */
  kind?: string;
  /** Receives the values of the form. If it fails, the dialog shows the error. */
  submit?: (fields: Record<string, any>) => unknown;
  /** Text of the button that closes the dialog, or "" for no button. */
  cancel?: string;
  other?: { text: string; action: Action };
}

// State of the screens

type Entry = { key: Bytes; value: Bytes; revision: number; version?: number; lease?: string; deleted?: boolean };
type OpenKey = { key: Bytes; entry: Entry | null; text: string | null; versions: Entry[]; more?: boolean };
type Editable = { text: string; isHex?: boolean; bom?: string; newline?: string };
type Draft = Editable & { url: string; key: Bytes; name: string; base: Entry | null; isChanged?: boolean };
/** A planned write. Without `from`, it creates the key. Without `to`, it deletes the key. */
type Step = { key: Bytes; from?: Entry | null; to?: Entry | null };
/** Offers to restore the written keys to an earlier revision. */
type Undo = (revision: number, isWritten: (step: Step) => boolean) => unknown;
type LeasesData = { leases: Lease[]; locks: KeyValue[][]; more: boolean; isPartial: boolean } | undefined;
type UsersData = { enabled: boolean; version: string; users: User[]; roles: User[] } | undefined;
type Connection = { watch: Watch; socket: WebSocket } | null;
type Groups = Record<string, Step[]>;
type Level = { rows: Row[]; more: boolean };
type Change = { revision: number; key: Bytes; type: string; text: string; time: number };
type Lease = { ID: string; ttl: number; granted: number; keys: Bytes[] };
/** A permission. Without `end`, it covers one key. */
type Grant = { type: string; start: Bytes; end: Bytes };
type User = { name: string; roles?: string[]; grants: Grant[] };

interface Row {
  key: Bytes;
  /** Prefix of `key` that the row does not show. */
  parent: Bytes;
  isFolder?: boolean;
  /** True for the link to the remaining names of an expanded folder. */
  isRest?: boolean;
  revision?: number;
  depth?: number;
}

interface List {
  rows: Row[];
  /** First name of the window, or "" at the start of the folder. */
  from: Bytes;
  /** True if there are names after the window. */
  more?: boolean;
  /** Number of keys below the folder. */
  count?: number;
  /** Position that the next load moves the window to. */
  jump?: "Home" | "End" | "";
  expanded: Set<Bytes>;
  /** Excerpts of values and key counts of folders, by row ID. */
  details: Map<string, { text: string; revision?: number }>;
  changed: Set<Bytes>;
}

interface Feed {
  /** Changes by revision and key, oldest first. */
  changes: Map<string, Change>;
  /** Numbers of changes by interval of 10 s. */
  counts: Map<number, number>;
  since: number;
  /** Revision of the store when the view was opened. */
  openedAt: number;
  /** The rows on the screen, newest first. */
  shown: Change[];
  /** Time in milliseconds until which the rows stay in place. */
  heldUntil: number;
  paused?: boolean;
  hasGaps?: boolean;
  limitedUser?: User | null;
}

// Responses of the server

type PlainEntry = Omit<Entry, "key" | "value"> & { key?: string; key64?: string; value?: string; value64?: string };
type Page = { revision: number; count: number; keys: PlainEntry[]; folders?: string[]; folders64?: string[]; next?: string };
type KeyValue = { key: string; value?: string; create_revision?: string; mod_revision: string; version?: string; lease?: string };
type RangeResponse = { kvs?: KeyValue[]; count?: string };
type WatchEvent = { type?: string; kv: KeyValue; prev_kv?: KeyValue };
type LeaseList = { leases?: { ID: string }[] };
type KeyHistory = { history: PlainEntry[]; more?: boolean } | null;
type TxnResponse = { responses?: { response_range: RangeResponse }[] };
type Role = { perm?: Record<string, string>[] };
type Finding = { severity: string; code: string; sentence: string; evidence: string[]; advice: string };

interface WatchResponse {
  header: { revision?: string };
  events?: WatchEvent[];
  fragment?: boolean;
  compact_revision?: string;
}

interface Pipeline {
  /** Time of arrival in seconds, added by the console. */
  time: number;
  verdict: string;
  findings: Finding[];
  is_leader: boolean;
  compact_revision: number;
  last_minute: Record<string, { count: number; p99_seconds: number }>;
  room: { used_bytes: number; quota_bytes: number | null };
  watches: { streams_total: number; streams: { lag_revisions: number }[] } | null;
  member: {
    name: string;
    version: string;
    uptime_seconds: number;
    puts_total: number;
    ranges_total: number;
    disk_free_bytes?: number | null;
  };
}

// Signatures of functions

type RestoreKey = (key: Bytes, revision: number, isUndo?: boolean) => Promise<void>;
type RestoreFolder = (folder: Bytes, revision: number, isWanted?: (step: Step) => boolean) => Promise<void>;
/** The tile is marked if `codes` matches the code of a finding. */
type Tile = (title: string, value: string, rest: unknown, codes?: RegExp, kind?: string) => unknown;
type Transact = (compare: object[], success: object[]) => Promise<number>;
type Preview = (verb: string, subject: string, all: Step[], undo: Undo, warning?: string) => Promise<void>;
type StepsTo = (folder: Bytes, wanted: Entry[]) => Promise<Step[]>;
type JsonField = (name: string, bytes: Bytes) => object;
type ParseUpload = (folder: Bytes, json: any) => Entry[];
type ChangeView = (change: Change, i: number, all: Change[]) => unknown;
type NextMatch = (a: string[], b: string[], i: number, j: number) => number[];
type KeyUrl = (key: Bytes, query: Query, isFolder?: boolean) => string;
type ToEntry = (entry: PlainEntry) => Entry;
type ReadPage = (folder: Bytes, query: Query) => Promise<Omit<Page, "keys"> & { keys: Entry[] }>;
type ReadRanges = (ranges: object[]) => Promise<RangeResponse[]>;
type ReadLevel = (folder: Bytes, revision?: number, from?: Bytes) => Promise<Level>;
type ScanLevel = (
  folder: Bytes,
  options: { revision?: number; from?: Bytes; to?: Bytes; backward?: boolean },
) => Promise<Level>;
type ReadGrants = (role: string) => Promise<Grant[]>;
type ReadUser = (name: string) => Promise<User>;
type Find = (selector: string) => HTMLInputElement | null;
type When = (condition: unknown, content: unknown) => unknown;
type Notify = (text: string, undo?: Action) => void;
type Button = (text: string, action: Action, kind?: string) => unknown;
type Field = (text: string, name: string, type?: string, value?: string) => unknown;
type Empty = (title: string, text: unknown, action?: unknown) => unknown;
type Limited = <T>(items: T[], view: (item: T) => unknown) => unknown;
type Download = (name: string, data: BlobPart) => void;
type Send = (url: string, init: RequestInit) => Promise<any>;
type Curl = (url: string, body?: object) => string;
type Read = (url: string, body?: object) => Promise<any>;
type Tolerate = (status: number) => (error: any) => null;
type LogIn = (user: string, password: string) => Promise<void>;
type Receive = (watch: Watch, response: WatchResponse) => void;
type Save = (draft: Draft, key: Bytes, base?: Entry | null) => Promise<void>;
type IsLockKey = (key: Bytes, lease?: string, version?: string) => boolean;
type ReadLease = (lease: { ID: string }) => Promise<Lease>;
type MoveFocus = (target: Element, step: number) => void;
type ShortcutsOf = (target: Element) => Shortcuts;
type ToEditable = (value: Bytes) => Editable;
type Scaled = (value: number, units: Record<string, number>) => string;
type AddReadiness = (report: Pipeline, checks: string) => void;
type RateTile = (title: string, total: (report: Pipeline) => number) => unknown;
type ReadTree = (folder: Bytes, from?: Bytes, depth?: number) => Promise<Level>;
type ParseUrl = (url: { pathname: string; search: string }) => Route;
type ChildOf = (folder: Bytes, key: Bytes) => Row;
type FitsPath = (name: Bytes, isFolder: boolean) => boolean;
type Covers = (grant: Grant, key: Bytes) => boolean;
