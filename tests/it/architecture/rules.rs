//! The module of each library, and the limits for source files.

/// Libraries, and the paths relative to `src` where each may be used. A path that ends in `/` is a whole directory.
pub(super) const LIBRARIES: [(&str, &[&str]); 26] = [
    ("openraft", &["cluster/consensus/"]),
    // The panic hook knows only the locks of `sync`. The others cannot import it, or run in no member.
    ("parking_lot", &["base/sync.rs", "cli/", "base/clock.rs", "base/clock/", "base/metrics/", "store/disk/sim/"]),
    ("axum", &["api/"]),
    ("tonic", &["net/mod.rs", "net/grpc_codec.rs", "api/grpc/", "api/peer/", "features/follow/source/"]),
    ("tonic_prost", &["api/grpc/", "api/peer/", "features/follow/source/"]),
    ("tokio_tungstenite", &["api/websocket/", "cli/client/socket.rs"]),
    ("object_store", &["features/backup/"]),
    ("reqwest", &["net/", "features/backup/http.rs", "features/oidc/", "api/telemetry/trace/"]),
    ("similar", &["cli/keys/text.rs"]),
    ("age", &["features/backup/"]),
    ("indicatif", &["cli/output/progress.rs"]),
    ("memmap2", &["store/bolt/map.rs"]),
    ("shlex", &["base/shell.rs"]),
    ("prost", &["base/proto/", "api/"]),
    ("tokio_rustls", &["net/tls_acceptor.rs", "net/tls_acceptor/", "net/tls/"]),
    ("x509_parser", &["net/tls_acceptor.rs", "net/tls_acceptor/", "store/auth/jwt_keys.rs", "net/tls/"]),
    ("x509_validator", &["net/tls/"]),
    ("granit_parser", &["base/input/yaml.rs"]),
    ("serde_saphyr", &["base/kubernetes/yaml.rs"]),
    ("bytesize", &["base/input/"]),
    ("jsonc_parser", &["cli/keys/undo/formats/json.rs"]),
    ("minicbor", &["base/kubernetes/cbor.rs"]),
    ("opentelemetry", &["api/telemetry/trace.rs", "api/telemetry/trace/"]),
    ("opentelemetry_sdk", &["api/telemetry/trace.rs", "api/telemetry/trace/"]),
    ("opentelemetry_otlp", &["api/telemetry/trace.rs", "api/telemetry/trace/"]),
    ("opentelemetry_http", &["api/telemetry/trace.rs", "api/telemetry/trace/"]),
];

/// Names of `prost` that may be used everywhere: the trait that encodes and decodes messages, the decoding error, and
/// the size of the length prefix of an embedded message.
pub(super) const PROST_NAMES_FOR_ALL: [&str; 3] = ["Message", "DecodeError", "length_delimiter_len"];

/// Methods of `consensus` that write to the log. Above it, only `node` calls them, behind the gate.
pub(super) const GATED_METHODS: [&str; 3] = ["propose", "propose_timed", "propose_membership"];

/// The modules of `api` that may use the `Core` of the services. The front ends only decode, call a service, and encode.
pub(super) const API_USERS_OF_CORE: [&str; 4] = ["api", "api::routing", "api::pipeline", "api::connection"];

/// The only files that may contain `unsafe`.
pub(super) const UNSAFE_FILES: [&str; 2] = ["store/bolt/map.rs", "base/memory/allocator.rs"];

/// Maximum length of a source file, in lines.
pub(super) const FILE_LINES_MAX: usize = 600;
