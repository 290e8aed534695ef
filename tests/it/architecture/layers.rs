//! The architecture as data: the layer of each top-level module, the module of each library, and the limits for source
//! files.

/// A top-level module and its layer.
pub(super) struct Module {
    pub(super) name: &'static str,
    /// Number of the layer. A module may only import from layers with a lower number.
    pub(super) layer: u32,
}

const fn module(name: &'static str, layer: u32) -> Module {
    Module { name, layer }
}

/// All top-level modules, from the highest layer to the lowest.
pub(super) const MODULES: [Module; 37] = [
    module("main", 11),
    module("cli", 11),
    module("server", 11),
    module("api", 10),
    module("service", 9),
    module("features", 8),
    module("member", 7),
    module("consensus", 6),
    module("client", 6),
    module("task", 6),
    module("apply", 5),
    module("lease", 4),
    module("auth", 4),
    module("watch", 4),
    module("members", 4),
    module("mvcc", 3),
    module("wal", 2),
    module("bolt", 2),
    module("disk", 1),
    module("usage", 1),
    module("limits", 1),
    module("space", 1),
    module("proto", 0),
    module("config", 0),
    module("error", 0),
    module("clock", 0),
    module("background", 0),
    module("metrics", 0),
    module("memory", 0),
    module("sha256", 0),
    module("compression", 0),
    module("input", 0),
    module("kubernetes", 0),
    module("shell", 0),
    module("sort", 0),
    module("sync", 0),
    module("version", 0),
];

/// The modules of `api`, from its highest layer to its lowest.
pub(super) const API_MODULES: [Module; 16] = [
    module("fuzz", 8),
    module("instructions", 8),
    module("routing", 7),
    module("grpc", 6),
    module("json", 6),
    module("kv", 6),
    module("console", 6),
    module("operator", 6),
    module("peer", 6),
    module("websocket", 5),
    module("pipeline", 4),
    module("connection", 3),
    module("request", 2),
    module("telemetry", 2),
    module("codec", 1),
    module("net", 0),
];

/// Allowed imports within the top layer, as (importing module, imported module). In all other layers, modules may not
/// import each other.
pub(super) const TOP_LAYER_IMPORTS: [(&str, &str); 3] = [("main", "cli"), ("main", "server"), ("cli", "server")];

/// Lowest layer that may contain async code.
pub(super) const ASYNC_LAYER_MIN: u32 = 6;

/// Libraries, and the paths relative to `src` where each may be used. A path that ends in `/` is a whole directory.
pub(super) const LIBRARIES: [(&str, &[&str]); 26] = [
    ("openraft", &["consensus/"]),
    // The panic hook knows only the locks of `sync`. The others cannot import it, or run in no member.
    ("parking_lot", &["sync.rs", "cli/", "clock.rs", "clock/", "metrics/", "disk/sim/"]),
    ("axum", &["api/"]),
    ("tonic", &["client/mod.rs", "client/codec.rs", "api/grpc/", "api/peer/", "features/follow/source/"]),
    ("tonic_prost", &["api/grpc/", "api/peer/", "features/follow/source/"]),
    ("tokio_tungstenite", &["api/websocket/", "cli/client/socket.rs"]),
    ("object_store", &["features/backup/"]),
    ("reqwest", &["client/", "features/backup/http.rs", "features/oidc/", "api/telemetry/trace/"]),
    ("similar", &["cli/keys/text.rs"]),
    ("age", &["features/backup/"]),
    ("indicatif", &["cli/output/progress.rs"]),
    ("memmap2", &["bolt/map.rs"]),
    ("shlex", &["shell.rs"]),
    ("prost", &["proto/", "api/"]),
    ("tokio_rustls", &["api/net/tls.rs", "api/net/tls/", "client/tls/"]),
    ("x509_parser", &["api/net/tls.rs", "api/net/tls/", "auth/jwt_keys.rs", "client/tls/"]),
    ("x509_validator", &["client/tls/"]),
    ("granit_parser", &["input/yaml.rs"]),
    ("serde_saphyr", &["kubernetes/yaml.rs"]),
    ("bytesize", &["input/"]),
    ("jsonc_parser", &["cli/keys/undo/formats/json.rs"]),
    ("minicbor", &["kubernetes/cbor.rs"]),
    ("opentelemetry", &["api/telemetry/trace.rs", "api/telemetry/trace/"]),
    ("opentelemetry_sdk", &["api/telemetry/trace.rs", "api/telemetry/trace/"]),
    ("opentelemetry_otlp", &["api/telemetry/trace.rs", "api/telemetry/trace/"]),
    ("opentelemetry_http", &["api/telemetry/trace.rs", "api/telemetry/trace/"]),
];

/// Names of `prost` that may be used everywhere: the trait that encodes and decodes messages, the decoding error, and
/// the size of the length prefix of an embedded message.
pub(super) const PROST_NAMES_FOR_ALL: [&str; 3] = ["Message", "DecodeError", "length_delimiter_len"];

/// Methods of `consensus` that write to the log. Above it, only `member` calls them, behind the gate.
pub(super) const GATED_METHODS: [&str; 4] = ["propose", "propose_timed", "propose_extended", "propose_membership"];

/// The only files that may contain `unsafe`.
pub(super) const UNSAFE_FILES: [&str; 2] = ["bolt/map.rs", "memory/allocator.rs"];

/// Maximum length of a source file, in lines.
pub(super) const FILE_LINES_MAX: usize = 600;

/// Returns the layer of a top-level module, or `None` if there is no such module.
pub(super) fn layer_of(name: &str) -> Option<u32> {
    MODULES.iter().find(|module| module.name == name).map(|module| module.layer)
}

pub(super) fn may_import(from: &Module, to: &str) -> bool {
    let Some(to_layer) = layer_of(to) else { return false };
    from.name == to || to_layer < from.layer || TOP_LAYER_IMPORTS.contains(&(from.name, to))
}
