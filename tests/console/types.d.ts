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
  /** Earlier time of the store. It determines `revision`, which is 0 until the member has resolved the time. */
  at: string;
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
  /** True if the latest probe has succeeded. */
  isOnline: boolean;
  /** True if the member has refused the latest probe because it has no leader. */
  lacksLeader: boolean;
  /** True if the first load of the view has ended. */
  isLoaded: boolean;
  /** True if the latest load of Cluster or Health has found no quorum. */
  lacksQuorum: boolean;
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
  /** True while the page is hidden, because it waits for a login. */
  isLocked?: boolean;
  /** True if the page is about to load again, after a logout or for another user. */
  hasEnded?: boolean;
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
  /** Last revision before the jump of a restore, if the watch had to begin at its end. */
  jumpedFrom?: number;
  /** True if the connection was closed because events arrived too fast. */
  isFlooded?: boolean;
  /** True from the failure of a connection until the member confirms the next one. */
  isLost?: boolean;
  /** True if the member has sent all changes up to the start of the watch. */
  hasCaughtUp?: boolean;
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
  other?: { text: string; action: (fields: Record<string, any>) => unknown };
}

// State of the screens

/** Time (RFC 3339) and author of a revision. Each is missing if the store has not recorded it. */
type Stamp = { time?: string; user?: string };
/** An earlier state: the requested time if there is one, its revision, and the time of that revision. */
type Moment = { at?: string; revision: number; time?: string };
/** The result of `?decode`. An ordinary value has none of these fields. */
type Decoded = { object?: any; encrypted?: string; decode_error?: string };
type Entry = Stamp & Decoded & {
  key: Bytes;
  value: Bytes;
  revision: number;
  version?: number;
  lease?: string;
  deleted?: boolean;
  /** True if the value was not read, because the folder is too large. */
  isBare?: boolean;
};
type OpenKey = {
  key: Bytes;
  entry: Entry | null;
  text: string | null;
  versions: Entry[];
  more?: boolean;
  /** Revision of the latest compaction. */
  oldest?: number;
  secrets: boolean;
};
/** Without `formatted`, only JSON is formatted. */
type Shows = { stored: boolean; secrets: boolean; formatted?: boolean };
type Editable = { text: string; isHex?: boolean; bom?: string; newline?: string };
type Draft = Editable & {
  url: string;
  key: Bytes;
  name: string;
  ttl: string;
  base: Entry | null;
  isChanged?: boolean;
  /** TTL that the lease of `base` was granted with. */
  granted?: string;
};
/** A planned write. Without `from`, it creates the key. Without `to`, it deletes the key. */
type Step = {
  key: Bytes;
  from?: Entry | null;
  to?: Entry | null;
  /** Group in the preview of an undo, if the key has changed again. */
  conflict?: string;
  /** TTL that replaces the ended lease of `to`. */
  ttl?: string;
  /** True if the lease of `to` is not the stored one, so that a copy would write the wrong lease. */
  hasOtherLease?: boolean;
};
/** The folders, or else the keys, that an action reads. */
type Scope = { folders?: Bytes[]; keys?: Bytes[] };
interface Plan {
  /** A step for each key that was read, including the keys that stay as they are. */
  all: Step[];
  /** Prefixes that must be unchanged since `revision`. Without them, each written key has its own condition. */
  folders?: Bytes[];
  revision?: number;
  /** Revision at which the store has the entries in `to`. An upload has none. */
  source?: number;
  /** One step of /kv that has the effect of all steps. */
  command?: object;
  /** True after the store has refused the steps and conditions for folders. */
  isPlain?: boolean;
}
/** `shown` lists the steps to offer, by default all of the plan. `finish` reports the completed write. */
type Proposal = { verb: string; subject: string; plan: Plan; undo: Undo; shown?: Step[]; warning?: unknown; finish?: Notify };
type Copied = { name: Bytes; isFolder: boolean; isMove: boolean };
/** The changes of a revision in `root`, which is "" if the user may read the whole store. */
type Extent = { root: Bytes; revision: number; events: (PlainEntry & { type: string })[] };
/** Revisions of the written keys, with 0 for a deleted key. */
type Written = Map<Bytes, number>;
/** Offers to restore the written keys to an earlier revision. */
type Undo = (revision: number, written: Written) => unknown;
type LeasesData = { leases: Lease[]; locks: KeyValue[][]; more: boolean; isPartial: boolean } | undefined;
type UsersData = { enabled: boolean; version: string; users: User[]; roles: User[] } | undefined;
type Connection = { watch: Watch; socket: WebSocket; isConfirmed?: boolean } | null;
type Groups = Record<string, Step[]>;
type Level = { rows: Row[]; more: boolean };
type Lease = { ID: string; ttl: number; granted: number; keys: Bytes[] };
/** A permission. Without `end`, it covers one key. */
type Grant = { type: string; start: Bytes; end: Bytes };
type User = { name: string; roles?: string[]; grants: Grant[] };

interface Change {
  revision: number;
  /** The key, or the folder that contains all keys of a mass delete. */
  key: Bytes;
  type: string;
  /** The result of `summary`. */
  sides: string[];
  arrivedAt: number;
  stamp?: Stamp;
  /** Number of keys of a mass delete. */
  count?: number;
  /** True if `count` may be too low. */
  isPartial?: boolean;
  /** True if the member was asked for the total. */
  isCounted?: boolean;
}

type Box = { x: number; y: number; width: number; height: number };
type UsageData = { folder: Bytes; usage: Usage | null; user: User | null; activity: Activity | null; quotas: Quota[] };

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
  /** Last revision that the list lacks because of a compaction, or 0. */
  compacted: number;
  /** Last revision before the jump of a restore at which the list begins, or 0. */
  jumpedFrom: number;
  /** Revision of the store when the view was opened. */
  openedAt: number;
  /** The rows on the screen, newest first. */
  shown: Change[];
  /** Time in milliseconds until which the rows stay in place. */
  heldUntil: number;
  /** Number of changes that have arrived since the rows were last updated. */
  heldBack: number;
  /** Deletions of the latest revision that has any. */
  deletes?: Change & { first: Bytes; count: number };
  /** True if older changes may have been dropped. */
  isFull?: boolean;
  paused?: boolean;
  hasGaps?: boolean;
  limitedUser?: User | null;
}

// Responses of the server

type PlainEntry = Omit<Entry, "key" | "value"> & { key?: string; key64?: string; value?: string; value64?: string };
type Page = { revision: number; count: number; keys: PlainEntry[]; folders?: string[]; folders64?: string[]; next?: string };
type KeyValue = { key: string; value?: string; create_revision?: string; mod_revision: string; version?: string; lease?: string };
type RangeResponse = { kvs?: KeyValue[]; count?: string; more?: boolean };
type WatchEvent = { type?: string; kv: KeyValue; prev_kv?: KeyValue };
type TimeToLive = { TTL?: string | number; grantedTTL?: string; keys?: string[] };
type TxnResult = { revision: number; results: { deleted: number }[] };
type LeaseList = { leases?: { ID: string }[] };
type KeyHistory = { history: PlainEntry[]; more?: boolean; compact_revision?: number } | null;
type TxnResponse = { responses?: { response_range: RangeResponse }[] };
type Role = { perm?: Record<string, string>[] };
type Finding = { severity: string; code: string; sentence: string; evidence: string[]; advice: string };

type Sizes = { keys: number; bytes: number; history_bytes: number };
type Child = Sizes & { name: string; name64?: string };
type Usage = Sizes & { children: Child[]; other: Sizes; complete: boolean };

interface Writer {
  prefix: string | null;
  user: string | null;
  last_key: string | null;
  writes_per_second: number;
  bytes_per_second: number;
  /** Field manager of `last_key`, added by the console. */
  manager?: string;
}

interface Activity {
  used_bytes: number;
  quota_bytes: number | null;
  full_in_seconds: number | null;
  growing_prefix: string | null;
  advice: string | null;
  writers: Writer[];
  prefixes: { prefix: string; growth_bytes_per_second: number }[];
}

type Limit = "keys" | "bytes" | "writes_per_second" | "bytes_per_second";
type Quota = Partial<Record<Limit, number>> & {
  prefix: string;
  prefix64?: string;
  each_child?: boolean;
  report_only?: boolean;
  used?: Child;
  violations?: number;
};

interface WatchResponse {
  header: { revision?: string };
  events?: WatchEvent[];
  fragment?: boolean;
  created?: boolean;
  canceled?: boolean;
  cancel_reason?: string;
  compact_revision?: string;
}

interface ClusterMember {
  id: string;
  name: string;
  role: string;
  state: string;
  detail: string;
  peer_urls: string[];
  alarms: string[];
  /** Null if the member has sent no report. */
  version: string | null;
  lag_entries: number | null;
  round_trip_seconds: number | null;
  size_bytes: number | null;
  scrub_age_seconds: number | null;
  agreement_age_seconds: number | null;
  repair_age_seconds: number | null;
  certificate_days: number | null;
  snapshot: { received_bytes: number; total_bytes: number } | null;
}

interface Cluster {
  verdict: string;
  findings: Finding[];
  cluster_id: string;
  seen_from: string | null;
  leader: string | null;
  has_quorum: boolean;
  voters: number;
  healthy_voters: number;
  failures_tolerated: number;
  following?: string;
  members: ClusterMember[];
}

interface Pipeline {
  cluster: { has_quorum: boolean; following?: string };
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
/** The tile is marked if `codes` matches the code of a finding. */
type Tile = (title: string, value: string, rest: unknown, codes?: RegExp, kind?: string) => unknown;
type StepsTo = (current: Entry[], wanted: Entry[], rename?: (key: Bytes) => Bytes) => Step[];
type ReadFolder = (folder: Bytes, revision: number, bytesMax?: number) => Promise<Entry[]>;
type ReadScope = (scope: Scope, revision: number, bytesMax?: number) => Promise<Entry[]>;
type PlanRestore = (scope: Scope, source: number) => Promise<Plan>;
type UndoKeys = (
  scope: Scope,
  before: number,
  written: Written,
  options: { verb: string; subject: string; conflict?: string; warning?: string },
) => Promise<void>;
type UndoRevision = (scope: Scope, revision: number, warning?: string) => Promise<void>;
type ReadExtent = (folder: Bytes, revision: number, eventsMax?: number, root?: Bytes) => Promise<Extent>;
type InUseTest = (entries: { key: Bytes }[]) => (entry: Entry) => unknown;
type InUseWarning = (originals: Entry[], written: Step[]) => unknown;
type PreviewCopy = (copied: Copied, target: Bytes, dropsLeases: boolean) => Promise<void>;
type CommitDelete = (folder: Bytes, revision: number) => Promise<{ revision: number; deleted: number }>;
/** `leases` records for each lease if it is alive. */
type Classify = (step: Step, leases: Map<string, boolean>) => Promise<string>;
type OfferSteps = (proposal: Proposal, steps: Step[], reason: string) => void;
type Apply = (steps: Step[], fields: { ttl?: string }) => Promise<void>;
type PostTxn = (conditions: object[], steps: object[]) => Promise<TxnResult>;
type FolderCondition = (folder: Bytes, revision: number) => object;
type CopyStep = (from: Bytes, to: Bytes, revision?: number, leases?: string) => object;
type ReadValue = (to: Entry, source?: number) => Promise<string>;
type KeySteps = (steps: Step[], source: number | undefined, mayCopy: boolean) => Promise<Record<string, any>[]>;
type FolderStep = (folder: Bytes, all: Step[], chosen: Set<Step>, source?: number) => object | null;
type FolderFor = (plan: Plan, key: Bytes) => Bytes;
type CommitFolders = (plan: Plan, steps: Step[], byFolder: boolean) => Promise<TxnResult | null>;
type Commit = (plan: Plan, steps: Step[]) => Promise<number>;
type MenuItem = (text: string, action: (actions: typeof import("./folders.js")) => unknown, kind?: string) => unknown;
type TtlField = (text: string, value?: string, placeholder?: string) => unknown;
type JsonField = (name: string, bytes: Bytes) => object;
type ParseUpload = (folder: Bytes, bytes: Uint8Array) => Entry[];
type ChangeView = (change: Change, i: number, all: Change[]) => unknown;
type NextMatch = (a: string[], b: string[], i: number, j: number) => number[];
type KeyUrl = (key: Bytes, query: Query, isFolder?: boolean) => string;
type ToEntry = (entry: PlainEntry) => Entry;
type ReadPage = (folder: Bytes, query: Query) => Promise<Omit<Page, "keys"> & { keys: Entry[] }>;
type ReadLines = (url: string, isLast: (item: any, count: number) => boolean) => Promise<any[]>;
type ReadDecoded = (key: Bytes, revision?: number, secrets?: boolean) => Promise<Entry | null>;
type ReadUsage = (folder: Bytes, limit: number) => Promise<Usage>;
type Reviver = (name: string, value: unknown, context?: { source?: string }) => unknown;
type Merge = (event: WatchEvent) => WatchEvent | Change | [];
type ManagerOf = (entry: Decoded | null, before?: Decoded | null) => string;
type ChangeText = (before: Entry | undefined, after: Entry) => string[];
type Summary = (before?: Bytes, after?: Bytes) => string[];
type CommonEnds = (a: ArrayLike<string>, b: ArrayLike<string>) => number[];
type Clip = (text: string, from: number, to: number) => string;
type Focus = (lines: string[], context: number, lengthMax?: number) => string[];
type VersionDiff = (previous: Entry | undefined, version: Entry) => unknown;
type Isolate = (text: unknown, separator: RegExp) => unknown;
type Liveness = (watch?: Watch | null) => "live" | "connecting" | "stale";
type FrameView = (screen: unknown, watch?: Watch | null) => unknown;
type YamlLines = (value: any) => string[];
type Layout = (weights: number[], width: number, height: number) => Box[];
type TableView = (name: string, headings: string[], rows: unknown[][]) => unknown;
type MeterView = (used: number, limit: number | undefined, format: (value: number) => string) => unknown;
type ReadLatest = (key: Bytes) => Promise<PlainEntry | null>;
type ReadStamps = (folder: Bytes, first: number, last: number) => Promise<Map<number, Stamp>>;
type ReadMoment = (text: string) => Promise<Moment>;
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
type SendWithLogin = (url: string, init: RequestInit, transmit?: Send) => Promise<any>;
/** `isSent` is true after a temporary failure, and `mayHaveWritten` after one that was not the member's refusal. */
type Unsettled = { id: string; key: string; expiry: number; isSent?: boolean; mayHaveWritten?: boolean } | null;
type Curl = (url: string, body?: object, options?: string) => string;
type CurlPut = (url: string, headers: Record<string, string>, value: Bytes) => string;
type PutOf = (draft: Draft, key: Bytes, base: Entry | null) => { url: string; headers: Record<string, string>; value: Bytes };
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
