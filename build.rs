//! Compiles the .proto files: to Rust types, to a descriptor set, and to a table of the RPCs with their HTTP paths.
//! Also lists the files of the web console, and names the build.
//!
//! protox is a protobuf compiler in Rust, so no protoc is needed.

use std::{
    collections::BTreeSet,
    env,
    error::Error,
    fmt::Write as _,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use heck::{ToSnakeCase as _, ToUpperCamelCase as _};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor, Value,
};
use protox::Compiler;

const PROTO_DIR: &str = "src/base/proto";
const INCLUDE_DIRS: [&str; 2] = ["src/base/proto/etcd", PROTO_DIR];
const PROTO_FILES: [&str; 9] = [
    "kv.proto",
    "auth.proto",
    "lease.proto",
    "rpc.proto",
    "lock.proto",
    "election.proto",
    "health.proto",
    "raft.proto",
    "revgate/peer.proto",
];
/// Messages with a password, a hash or a token. `src/base/proto/secrets.rs` implements their `Debug` without these fields.
const SECRETS: [&str; 7] = [
    ".peerpb.RenewalRequest",
    ".authpb.User",
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
    ".revgatepb.InternalAuthenticateRequest",
];
/// RPCs whose responses can be too large to build in memory. `Table` has a separate function for each of them, and for
/// each RPC with a stream of requests.
const LARGE_RESPONSES: [&str; 2] = ["etcdserverpb.KV.Range", "etcdserverpb.KV.RangeStream"];
/// Messages that implement `Request` by hand.
const IMPLEMENTED_BY_HAND: [&str; 10] = [
    "PutRequest",
    "DeleteRangeRequest",
    "TxnRequest",
    "LockRequest",
    "CampaignRequest",
    "LeaderRequest",
    "LeaseTimeToLiveRequest",
    "LeaseLeasesRequest",
    "AuthUserListRequest",
    "AuthRoleListRequest",
];
/// Packages whose messages have a JSON mapping.
const JSON_PACKAGES: [&str; 5] = ["mvccpb", "authpb", "etcdserverpb", "v3lockpb", "v3electionpb"];
/// Fields from this number on are only for the log, and have no JSON mapping.
const LOG_FIELD_NUMBER_MIN: u32 = 20_000;
/// Messages whose JSON is on a hot path.
const FREQUENT_MESSAGES: [&str; 6] =
    ["PutRequest", "RangeRequest", "DeleteRangeRequest", "TxnRequest", "RequestOp", "Compare"];
const CONSOLE_DIR: &str = "src/api/console/web";
/// The inputs of the program.
const SOURCES: [&str; 4] = ["src", "build.rs", "Cargo.toml", "Cargo.lock"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={CONSOLE_DIR}");
    watch_files(Path::new(PROTO_DIR), |file| file.extension().is_some_and(|extension| extension == "proto"))?;
    println!("cargo:rerun-if-env-changed=REVGATE_BUILD");
    println!("cargo:rustc-env=BUILD_ID={}", build_id()?);
    let mut compiler = Compiler::new(INCLUDE_DIRS)?;
    compiler.include_imports(true).open_files(PROTO_FILES)?;
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out_dir.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    let (table, methods) = rpcs(&compiler.descriptor_pool())?;
    fs::write(out_dir.join("rpcs.rs"), table)?;
    fs::write(out_dir.join("methods.rs"), methods)?;
    fs::write(out_dir.join("json.rs"), json(&compiler.descriptor_pool())?)?;
    fs::write(out_dir.join("console.rs"), format!("&[{}]", console_files(Path::new(CONSOLE_DIR))?))?;
    let mut files = compiler.file_descriptor_set();
    files.file.retain(|file| !file.package().starts_with("google."));
    let mut config = prost_build::Config::new();
    config.boxed(".peerpb.ControlResponse.response.report").boxed(".revgatepb.Command.extension");
    config.boxed(".peerpb.Frame.content.response").boxed(".peerpb.Profile.report").btree_map([".peerpb.Profile"]);
    config.boxed(".etcdserverpb.RequestOp.request.request_copy");
    // Encoding a `Bytes` clones it, which would cost each entry an allocation for its time.
    let pool = compiler.descriptor_pool();
    let with_bytes = pool.all_messages().filter(|message| message.name() != "EntryTime");
    config.bytes(with_bytes.map(|message| format!(".{}", message.full_name())));
    config.skip_debug(SECRETS).enable_type_names().include_file("packages.rs").compile_fds(files)?;
    Ok(())
}

/// Lets cargo run this script again after a change of a selected file at or below `path`. Skips the files of tests.
fn watch_files(path: &Path, is_selected: fn(&Path) -> bool) -> io::Result<()> {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return Ok(());
    }
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| watch_files(&entry?.path(), is_selected));
    }
    if is_selected(path) {
        println!("cargo:rerun-if-changed={}", path.display());
    }
    Ok(())
}

/// Returns the name that tells builds of one version apart.
fn build_id() -> Result<String, Box<dyn Error>> {
    if let Some(id) = env::var("REVGATE_BUILD").ok().filter(|id| !id.is_empty()) {
        return match id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte)) {
            true => Ok(id),
            false => Err(format!("REVGATE_BUILD is {id:?}: use only letters, digits, dots and hyphens").into()),
        };
    }
    // To name the commit, this script would have to run after each edit.
    if env::var("OPT_LEVEL")? == "0" {
        return Ok("debug".into());
    }
    // A commit that changes no source causes no new build, so the program keeps the name of the earlier commit.
    SOURCES.iter().try_for_each(|path| watch_files(Path::new(path), |_| true))?;
    Ok(checked_out_commit().or_else(packaged_commit).unwrap_or_else(|| "unknown".into()))
}

fn checked_out_commit() -> Option<String> {
    // Without `--git-dir`, unpacked sources inside another repository would get its commit.
    let git = |arguments: &[&str]| {
        let output =
            Command::new("git").args(["--git-dir=.git", "--no-optional-locks"]).args(arguments).output().ok()?;
        String::from_utf8(output.stdout).ok().filter(|_| output.status.success())
    };
    let changes = git(&[&["status", "--porcelain", "--"][..], &SOURCES].concat())?;
    short_commit(&git(&["rev-parse", "HEAD"])?, !changes.is_empty())
}

/// Reads the commit that `cargo package` has recorded.
fn packaged_commit() -> Option<String> {
    let json = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    short_commit(json.split('"').skip_while(|part| *part != "sha1").nth(2)?, json.contains(r#""dirty": true"#))
}

fn short_commit(commit: &str, is_dirty: bool) -> Option<String> {
    Some(format!("{}{}", commit.get(..8)?, if is_dirty { "-dirty" } else { "" }))
}

/// Generates a `(name, content)` pair for each file below `dir`. Skips hidden files.
fn console_files(dir: &Path) -> Result<String, Box<dyn Error>> {
    let mut pairs = BTreeSet::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }
        pairs.insert(if path.is_dir() {
            console_files(&path)?
        } else {
            format!("({:?}, {:?}),\n", path.strip_prefix(CONSOLE_DIR)?, fs::read_to_string(&path)?)
        });
    }
    Ok(pairs.into_iter().collect())
}

/// Generates the table of RPCs, and the traits of their messages. Each RPC calls the service method with the same name:
/// `Lease.LeaseGrant` calls `services.lease.grant`.
fn rpcs(pool: &DescriptorPool) -> Result<(String, String), Box<dyn Error>> {
    let http = pool.get_extension_by_name("google.api.http").ok_or("no option google.api.http")?;
    let waits = pool.get_extension_by_name("revgate.waits_for_clients").ok_or("no option waits_for_clients")?;
    let mut table = String::from("/// Adds every RPC of the .proto files.\nfn add_all(table: &mut Table) {\n");
    let mut implementations = BTreeSet::new();
    // Clients must not reach the services for other members.
    let services = pool.services().filter(|service| service.package_name() != "peerpb");
    for method in services.flat_map(|service| service.methods().collect::<Vec<_>>()) {
        let options = method.options();
        let paths = options.get_extension(&http).as_message().map(http_paths).unwrap_or_default();
        let waits = options.get_extension(&waits).as_bool().unwrap_or_default();
        let (service, name, kind) = (method.parent_service().full_name(), method.name(), kind(&method));
        let definition = format!(
            "Definition {{ service: {service:?}, method: {name:?}, grpc_path: \"/{service}/{name}\", kind: {kind:?}, \
             paths: &{paths:?} }}"
        );
        let (field, function) = (method.parent_service().name().to_snake_case(), function_name(&method));
        if method.is_client_streaming() || LARGE_RESPONSES.contains(&method.full_name()) {
            writeln!(table, "    table.{function}({definition});")?;
            continue;
        }
        let (request, response) = (rust_type(&method.input()), rust_type(&method.output()));
        let call = format!("services.{field}.{function}(caller, self).await");
        let parameters = "(self, services: &Services, caller: &Caller)";
        implementations.insert(if kind == "unary" {
            // `into` wraps the responses of reads in `UnaryResponse`. Writes already return one.
            format!(
                "impl Unary for {request} {{ type Response = {response}; const WAITS_FOR_CLIENTS: bool = {waits}; async fn \
                 execute{parameters} -> Result<UnaryResponse<{response}>, ApiError> {{ Ok({call}?.into()) }} }}"
            )
        } else {
            format!(
                "impl ServerStream for {request} {{ type Response = {response}; const WAITS_FOR_CLIENTS: bool = {}; async \
                 fn open{parameters} -> Result<ResponseStream<{response}>, ApiError> {{ {call} }} }}",
                method.name() != "Snapshot"
            )
        });
        // Messages of services without HTTP paths have no JSON mapping.
        let transport = if paths.is_empty() { "grpc_" } else { "" };
        writeln!(table, "    table.{transport}{kind}::<{request}>({definition});")?;
        if !IMPLEMENTED_BY_HAND.contains(&method.input().name()) {
            implementations.insert(format!("impl Request for {request} {{}}"));
        }
        let header =
            if method.output().get_field_by_name("header").is_some() { "self.header.as_ref()" } else { "None" };
        implementations.insert(format!(
            "impl Response for {response} {{ fn header(&self) -> Option<&ResponseHeader> {{ {header} }} }}"
        ));
    }
    table.push_str("}\n");
    Ok((table, Vec::from_iter(implementations).join("\n")))
}

/// Generates the JSON mapping of messages and enums.
fn json(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let mut code = String::new();
    let mut rewriters = String::new();
    for message in pool.all_messages().filter(|message| JSON_PACKAGES.contains(&message.package_name())) {
        let (mut reads, mut writes) = (String::new(), String::new());
        for (index, field) in message.fields().filter(|field| field.number() < LOG_FIELD_NUMBER_MIN).enumerate() {
            let (name, json_name) = (field.name(), field.json_name());
            let names = if name == json_name { format!("{name:?}") } else { format!("{name:?} | {json_name:?}") };
            let (read, write) = field_mapping(&message, index, &field);
            writeln!(reads, "            {names} => {read},")?;
            writeln!(writes, "        {write}")?;
        }
        let rust_type = rust_type(&message);
        let is_frequent = FREQUENT_MESSAGES.contains(&message.name());
        writeln!(
            code,
            "impl JsonMessage for {rust_type} {{\n    \
                 const IS_FREQUENT: bool = {is_frequent};\n\n    \
                 fn read_field(&mut self, name: &str, seen: &mut Seen, scanner: &mut Scanner<'_>) -> Result<(), JsonError> {{\n        \
                     match name {{\n{reads}            _ => scanner.skip_field(name),\n        }}\n    \
                 }}\n\n    \
                 fn write_fields(&self, object: &mut Object<'_>) {{\n{writes}    }}\n\
             }}"
        )?;
        writeln!(rewriters, "    ({:?}, super::rewrite::<{rust_type}>),", message.full_name())?;
    }
    for names in pool.all_enums().filter(|names| JSON_PACKAGES.contains(&names.package_name())) {
        let rust_type = rust_path(names.parent_message(), names.package_name(), names.name());
        writeln!(
            code,
            "impl Enumeration for {rust_type} {{\n    \
                 fn number_of(name: &str) -> Option<i32> {{ Self::from_str_name(name).map(|value| value as i32) }}\n    \
                 fn name_of(number: i32) -> Option<&'static str> {{ Self::try_from(number).ok().map(|value| value.as_str_name()) }}\n\
             }}"
        )?;
    }
    writeln!(
        code,
        "/// Reads and writes a message of each type.\n\
         #[cfg(any(test, fuzzing))]\n\
         pub(crate) const REWRITERS: &[(&str, fn(&[u8]) -> Result<Vec<u8>, crate::base::error::ApiError>)] = &[\n{rewriters}];"
    )?;
    Ok(code)
}

/// Returns the code that reads a field, and the code that writes it.
fn field_mapping(message: &MessageDescriptor, index: usize, field: &FieldDescriptor) -> (String, String) {
    let (name, rust_name) = (field.name(), rust_field(field.name()));
    if let Some(oneof) = field.containing_oneof() {
        let oneof_index = message.oneofs().position(|other| other == oneof).unwrap_or_default();
        let oneof_type = rust_path(Some(message.clone()), message.package_name(), oneof.name());
        let (target, variant) = (rust_field(oneof.name()), format!("{oneof_type}::{}", name.to_upper_camel_case()));
        return (
            format!("seen.member({oneof_index}, {index}, scanner, |value| self.{target} = Some({variant}(value)))"),
            format!("if let Some({variant}(value)) = &self.{target} {{ object.member({name:?}, value); }}"),
        );
    }
    if let Kind::Enum(names) = field.kind() {
        let rust_type = rust_path(names.parent_message(), names.package_name(), names.name());
        let function = if field.is_list() { "enumerations" } else { "enumeration" };
        return (
            format!("seen.{function}::<{rust_type}>({index}, scanner, &mut self.{rust_name})"),
            format!("object.{function}::<{rust_type}>({name:?}, &self.{rust_name});"),
        );
    }
    (
        format!("seen.value({index}, scanner, &mut self.{rust_name})"),
        format!("object.value({name:?}, &self.{rust_name});"),
    )
}

/// Returns the paths of a rule and of its additional bindings.
fn http_paths(rule: &DynamicMessage) -> Vec<String> {
    let post = rule.get_field_by_name("post").and_then(|path| path.as_str().map(str::to_owned));
    let mut paths: Vec<String> = post.into_iter().filter(|path| !path.is_empty()).collect();
    if let Some(more) = rule.get_field_by_name("additional_bindings").as_deref().and_then(Value::as_list) {
        paths.extend(more.iter().filter_map(Value::as_message).flat_map(http_paths));
    }
    paths
}

/// Returns gRPC's name for the kind of an RPC.
fn kind(method: &MethodDescriptor) -> &'static str {
    match (method.is_client_streaming(), method.is_server_streaming()) {
        (false, false) => "unary",
        (false, true) => "server_stream",
        (true, false) => "client_stream",
        (true, true) => "bidi_stream",
    }
}

/// Returns the name of the method in snake case, without the name of the service as a prefix.
fn function_name(method: &MethodDescriptor) -> String {
    let name = method.name().to_snake_case();
    let prefix = method.parent_service().name().to_snake_case() + "_";
    name.strip_prefix(&prefix).map(str::to_owned).unwrap_or(name)
}

fn rust_type(message: &MessageDescriptor) -> String {
    rust_path(message.parent_message(), message.package_name(), message.name())
}

/// Returns the Rust path of a type. A nested type is in a module that is named after its parent message.
fn rust_path(parent: Option<MessageDescriptor>, package: &str, name: &str) -> String {
    let module = parent.map(|parent| format!("{}::", parent.name().to_snake_case())).unwrap_or_default();
    format!("crate::base::proto::{}::{module}{}", package.replace('.', "::"), name.to_upper_camel_case())
}

fn rust_field(name: &str) -> String {
    let name = name.to_snake_case();
    if ["type", "continue"].contains(&name.as_str()) { format!("r#{name}") } else { name }
}
