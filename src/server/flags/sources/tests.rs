//! Tests of merged settings: precedence of the sources, and errors in them.

use std::fs;

use clap::FromArgMatches as _;

use super::{environment::variable_name, *};
use crate::cli;

/// Writes `text` to a configuration file, and merges its settings with those from flags and environment variables.
fn read_with(text: impl AsRef<[u8]>, flags: &[&str], variables: &[&str]) -> Result<MergedFlags, String> {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("revgate.yaml");
    fs::write(&path, text).expect("a file");
    let mut args: Vec<OsString> = ["revgate", "serve", "--config-file"].map(Into::into).to_vec();
    args.push(path.clone().into());
    args.extend(flags.iter().map(Into::into));
    let command = cli::definition();
    let pairs = variables.iter().map(|variable| variable.split_once('=').unwrap_or((variable, "")));
    let read = super::read(&command, args, pairs.map(|(name, value)| (name.into(), value.into())));
    let shown = path.display().to_string();
    let plain = |text: String| text.replace(&shown, "FILE");
    let mut merged = read.map_err(|error| plain(error.to_string()))?;
    merged.warnings = merged.warnings.into_iter().map(plain).collect();
    for setting in &mut merged.settings {
        if let Origin::File { path, .. } = &mut setting.origin {
            *path = "FILE".into();
        }
    }
    Ok(merged)
}

fn read_file(text: &str) -> Result<MergedFlags, String> {
    read_with(text, &[], &[])
}

fn setting<'a>(merged: &'a MergedFlags, name: &str) -> (Option<&'a str>, String) {
    let found = merged.settings.iter().find(|setting| setting.name == name).expect("a setting");
    (found.value.as_deref(), found.origin.to_string())
}

/// Returns the settings that a member would get.
fn config_of(merged: &MergedFlags) -> Result<crate::base::config::Settings, String> {
    let flags = <ServeFlags>::from_arg_matches(innermost(&merged.matches)).expect("what was read");
    merged.to_settings(&flags)
}

#[test]
fn the_command_line_overrides_the_file_and_the_file_the_default() {
    let text = "name: of-file\nmax-txn-ops: 7\nbackend-batch-interval: 5ms\nclient-cert-auth: false\n";
    let merged = read_with(text, &["--name", "of-flag"], &[]).expect("settings");
    assert_eq!(setting(&merged, "name"), (Some("of-flag"), "flag".to_owned()));
    assert_eq!(setting(&merged, "max-txn-ops"), (Some("7"), "FILE:2".to_owned()));
    assert_eq!(setting(&merged, "max-connections"), (Some("50000"), "default".to_owned()));
    assert_eq!(setting(&merged, "initial-cluster"), (None, "default".to_owned()));
    let config = config_of(&merged).expect("a member's settings");
    assert_eq!((&config.name[..], config.txn_ops_max), ("of-flag", 7));
    assert_eq!(config.backend_batch_interval.as_millis(), 5);
}

/// The file contains settings from etcd's example file. Unsupported settings only cause warnings.
#[test]
fn accepts_a_configuration_file_of_etcd() {
    let text = "name: 'default'\ndata-dir: /var/lib/x\nwal-dir:\nsnapshot-count: 10000\nheartbeat-interval: 100\n\
                quota-backend-bytes: 0\nlisten-client-urls: http://localhost:2379\nmax-wals: 5\ncors:\n\
                discovery-fallback: 'proxy'\nstrict-reconfig-check: false\nenable-pprof: true\n\
                backend-batch-interval: 200000000\n\
                client-transport-security:\n  cert-file: c.pem\n  key-file: k.pem\n  auto-tls: false\n\
                peer-transport-security:\n  cert-file: p.pem\n  key-file: q.pem\n  auto-tls: false\n\
                log-level: debug\nauto-compaction-mode: periodic\nauto-compaction-retention: \"1\"\n";
    let merged = read_file(text).expect("settings");
    assert_eq!(setting(&merged, "data-dir"), (Some("/var/lib/x"), "FILE:2".to_owned()));
    assert_eq!(setting(&merged, "cert-file"), (Some("c.pem"), "FILE:15".to_owned()));
    assert_eq!(setting(&merged, "peer-key-file").0, Some("q.pem"));
    assert_eq!(setting(&merged, "cors"), (None, "default".to_owned()));
    let config = config_of(&merged).expect("a member's settings");
    assert_eq!(config.backend_batch_interval.as_millis(), 200);
    let without_effect: Vec<&str> =
        merged.warnings.iter().filter_map(|warning| warning.split(" in FILE line ").next()).collect();
    let expected = ["discovery-fallback", "enable-pprof"];
    assert_eq!(without_effect, expected, "{:?}", merged.warnings);
    assert!(merged.warnings.iter().all(|warning| warning.contains("has no effect here: ")));
}

/// If a flag is repeated, its last value takes effect, as in etcd, even if the file has another value.
#[test]
fn the_last_of_several_equal_flags_takes_effect() {
    let flags = ["--name=a", "--max-txn-ops", "5", "--client-cert-auth", "--name", "b", "--client-cert-auth=false"];
    let merged = read_with("name: of-file\n", &flags, &[]).expect("settings");
    assert_eq!(setting(&merged, "name"), (Some("b"), "flag".to_owned()));
    assert_eq!(setting(&merged, "client-cert-auth").0, Some("false"));
    let config = config_of(&merged).expect("a member's settings");
    assert_eq!((&config.name[..], config.txn_ops_max), ("b", 5));
}

#[test]
fn flags_that_only_etcd_has_are_removed_with_a_warning() {
    for (line, warned) in [
        ("--max-snapshots 5 --name a", "--max-snapshots"),
        ("--max-snapshots=5 --pre-vote --name a", "--max-snapshots --pre-vote"),
        ("--name=a --pre-vote=false --logger", "--pre-vote --logger"),
        ("--experimental-initial-corrupt-check=false -name a", "--experimental-initial-corrupt-check"),
        ("--experimental-initial-corrupt-check -name a --experimental-corrupt-check-time 3m", ""),
        ("--name a --proxy off --discovery-srv= --experimental-compaction-batch-limit 5", ""),
    ] {
        let merged = read_with("", &line.split(' ').collect::<Vec<_>>(), &[]).expect(line);
        let names = merged.warnings.iter().filter_map(|warning| Some(warning.split_once(" has no effect here: ")?.0));
        assert_eq!((names.collect::<Vec<_>>().join(" "), setting(&merged, "name").0), (warned.to_owned(), Some("a")));
    }
    for flags in [&["--no-such-flag"][..], &["--", "--pre-vote"], &["--name"], &["--name", "--strict-json"]] {
        assert!(read_with("", flags, &[]).is_err(), "{flags:?}");
    }
}

#[test]
fn variables_of_etcd_rank_below_all_other_sources() {
    let variables = [
        "ETCD_NAME=of-etcd",
        "ETCD_MAX_TXN_OPS=overridden",
        "ETCD_MAX_WALS=1",
        "ETCD_SNAPSHOT_COUNT=2",
        "ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT=3",
        "ETCD_PROXY=on",
        "REVGATE_MAX_WALS=4",
    ];
    let merged = read_with("max-txn-ops: 5\n", &["--name=of-flag", "--proxy=off"], &variables).expect("settings");
    for (name, value, origin) in [
        ("name", "of-flag", "flag"),
        ("max-txn-ops", "5", "FILE:1"),
        ("max-wals", "4", "REVGATE_MAX_WALS"),
        ("snapshot-count", "2", "ETCD_SNAPSHOT_COUNT"),
        ("compaction-batch-limit", "3", "ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT"),
    ] {
        assert_eq!(setting(&merged, name), (Some(value), origin.to_owned()));
    }
    let warned: Vec<_> =
        merged.warnings.iter().filter_map(|warning| Some(warning.split_once(" takes effect")?.0)).collect();
    assert_eq!(warned, ["ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT", "ETCD_SNAPSHOT_COUNT"]);
    let overridden = [
        "ETCD_MAX_TXN_OPS has no effect: FILE line 1 overrides it; to override the file, use REVGATE_MAX_TXN_OPS",
        "ETCD_MAX_WALS has no effect: REVGATE_MAX_WALS overrides it",
        "ETCD_NAME has no effect: --name overrides it",
        "ETCD_PROXY has no effect: --proxy overrides it",
    ];
    assert_eq!(merged.warnings[..4], overridden);
    assert_eq!(merged.warnings.len(), 6);
}

#[test]
fn a_variable_that_etcd_ignores_beside_a_file_removes_no_members() {
    let refused = read_with("name: a", &[], &["ETCD_FORCE_NEW_CLUSTER=true"]).expect_err("a dangerous variable");
    assert!(refused.starts_with("ETCD_FORCE_NEW_CLUSTER: etcd ignores this setting"), "{refused}");
    assert!(read_with("name: a", &[], &["ETCD_FORCE_NEW_CLUSTER=false"]).is_ok());
}

#[test]
fn a_variable_of_etcd_that_disables_the_gateway_disables_all_writes_over_http() {
    let has_plain_api = |flags, variables| {
        config_of(&read_with("", flags, variables).expect("settings")).expect("settings").transport.plain_http
    };
    assert!(!has_plain_api(&[], &["ETCD_ENABLE_GRPC_GATEWAY=false"]));
    assert!(has_plain_api(&["--plain-http"], &["ETCD_ENABLE_GRPC_GATEWAY=false"]));
    assert!(has_plain_api(&["--enable-grpc-gateway=false"], &[]));
}

#[test]
fn reports_values_that_etcd_reads_differently() {
    let warnings = read_with("", &["--max-txn-ops=0100", "--max-wals=05"], &[]).expect("settings").warnings;
    assert_eq!(warnings, ["--max-txn-ops is read as a decimal number, but by etcd as an octal one"]);
    let refused = read_with("", &["--client-cert-auth", "false"], &[]).expect_err("a separate value");
    assert!(refused.ends_with("write --client-cert-auth=false"), "{refused}");
    assert!(config_of(&read_with("", &["--host-whitelist=,"], &[]).expect("settings")).is_err());
}

#[test]
fn with_the_authority_from_a_variable_of_etcd_a_name_is_no_login_by_default() {
    let login = |flags, variables| {
        let merged = read_with("", flags, variables).expect("settings");
        setting(&merged, "client-cert-auth").0.map(str::to_owned)
    };
    assert_eq!(login(&[], &["ETCD_TRUSTED_CA_FILE=ca"]).as_deref(), Some("false"));
    assert_eq!(login(&[], &["ETCD_TRUSTED_CA_FILE=ca", "ETCD_CLIENT_CERT_AUTH=1"]).as_deref(), Some("1"));
    assert_eq!(login(&["--trusted-ca-file=ca"], &[]), None);
}

#[test]
fn a_refused_flag_names_its_source() {
    for (refused, source) in [
        (read_with("", &["--proxy", "readonly"], &[]), "--proxy"),
        (read_with("", &[], &["ETCD_PROXY=on"]), "ETCD_PROXY"),
        (read_file("proxy: 'on'"), "proxy in FILE line 1"),
    ] {
        let error = refused.expect_err(source);
        assert!(error.starts_with(&format!("{source}: there is no proxy mode")), "{error}");
    }
}

#[test]
fn variables_of_kubernetes_services_are_no_settings() {
    let variables = [
        "ETCD_SERVICE_HOST=10.0.0.1",
        "ETCD_SERVICE_PORT=2379",
        "ETCD_SERVICE_PORT_CLIENT=2379",
        "ETCD_PORT=tcp://10.0.0.1:2379",
        "ETCD_PORT_2379_TCP=tcp://10.0.0.1:2379",
        "ETCD_METRICS_PORT_2381_TCP_ADDR=10.0.0.2",
        "ETCD_SOCKET_REUSE_PORT=tcp://10.0.0.3:1",
        "REVGATE_SERVICE_HOST=10.0.0.4",
        "ETCD_ROOT_PASSWORD=secret",
        "ETCDCTL_API=3",
    ];
    let warnings = read_with("", &[], &variables).expect("settings").warnings;
    assert!(matches!(&warnings[..], [only] if only.starts_with("ETCD_ROOT_PASSWORD is set and is no setting")));
    assert!(!warnings[0].contains("secret"));
}

#[test]
fn an_empty_value_of_any_flag_in_any_source_means_the_default() {
    let root = cli::definition();
    let names = settings_flags(root.find_subcommand("serve").expect("the command")).map(long_name);
    // The ids of a cluster depend on its token, which may be empty. An empty password is refused.
    let others = [CONFIG_FILE, "initial-cluster-token", "root-password"];
    let names: Vec<&str> = names.filter(|name| !others.contains(name)).collect();
    let each = |format: fn(&str) -> String| names.iter().map(|name| format(name)).collect::<Vec<_>>();
    let flags = each(|name| format!("--{name}="));
    let variables =
        [each(|name| variable_name(VARIABLE_PREFIX, name)), each(|name| variable_name(ETCD_PREFIX, name))].concat();
    let expected = format!("{:?}", config_of(&read_file("").expect("settings")));
    for merged in [
        read_file(&each(|name| format!("{name}: ''\n")).concat()),
        read_with("", &flags.iter().map(String::as_str).collect::<Vec<_>>(), &[]),
        read_with("", &[], &variables.iter().map(String::as_str).collect::<Vec<_>>()),
    ] {
        assert_eq!(format!("{:?}", config_of(&merged.expect("settings"))), expected);
    }
}

#[test]
fn an_empty_data_dir_causes_a_warning() {
    let warnings = read_with("", &["--data-dir="], &[]).expect("settings").warnings;
    assert_eq!(warnings, ["--data-dir is empty, and counts as not set: name the directory"]);
}

#[test]
fn an_empty_value_does_not_turn_off_a_restriction() {
    let text = "client-transport-security: {trusted-ca-file: ca.pem, client-cert-auth: true}";
    let merged = read_with(text, &["--client-cert-auth="], &["REVGATE_TRUSTED_CA_FILE="]).expect("settings");
    assert_eq!(setting(&merged, "trusted-ca-file").0, Some("ca.pem"));
    assert_eq!(setting(&merged, "client-cert-auth").0, Some("true"));
    assert_eq!(merged.warnings, ["--client-cert-auth is empty, and counts as not set: write true or false"]);
    let text = "client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: ca, allowed-cn: ['', '']}";
    let refused = config_of(&read_file(text).expect("settings")).expect_err("no names");
    assert!(refused.contains("has commas but no name"), "{refused}");
}

#[test]
fn accepts_values_as_templates_write_them() {
    let clean = "snapshot-count: 100000\nwatch-progress-notify-interval: 5s\nauto-compaction-mode: revision\n\
                 auto-compaction-retention: 1000000\nlisten-client-urls: http://127.0.0.1:1,unix:///run/a\n\
                 initial-cluster: default=http://localhost:2380,b=http://b:2380\nname: default\nconsole-title: '1e3'\n";
    let written = "snapshot-count: 1e+05\nwatch-progress-notify-interval: 5e+09\nauto-compaction-mode: Revision\n\
                   auto-compaction-retention: 1e+06\nlisten-client-urls: 'http://127.0.0.1:1, unix:/run/a,'\n\
                   initial-cluster: >\n  default=http://localhost:2380,\n  b=http://b:2380,\nconsole-title: 1e3\n\
                   socket-options: {reuse-address: true}\ndiscovery-config: {client: {endpoints: [], secure: {cert: ''}}}\n";
    let [clean, written] = [clean, written].map(|text| config_of(&read_file(text).expect(text)).expect(text));
    assert_eq!(format!("{written:?}"), format!("{clean:?}"));
    assert_eq!(written.transport.console.expect("a console").title, "1e3");
}

#[test]
fn accepts_the_experimental_names_of_flags() {
    let merged = read_file("experimental-watch-progress-notify-interval: 1m\n").expect("settings");
    assert_eq!(setting(&merged, "watch-progress-notify-interval"), (Some("1m"), "FILE:1".to_owned()));
}

#[test]
fn errors_name_the_key_and_its_line() {
    for (text, expected) in [
        ("quota-backend-byte: 1", "FILE line 1: quota-backend-byte is no setting; did you mean quota-backend-bytes?"),
        ("\nquota: 1\n", "FILE line 2: quota is no setting; "),
        ("zzz: 1", "FILE line 1: zzz is no setting; revgate serve --help lists all settings"),
        ("name: a\nmax-txn-ops: many", "max-txn-ops in FILE line 2: \"many\": invalid digit found in string"),
        ("auto-compaction-mode: daily", "auto-compaction-mode in FILE line 1: \"daily\" is none of periodic, revision"),
        ("drain-timeout: 10M", "drain-timeout in FILE line 1: \"10M\": expected a duration such as"),
        ("drain-timeout: 5000000000", "drain-timeout in FILE line 1: \"5000000000\": the number could mean seconds or"),
        ("backend-batch-interval: 1.5", "backend-batch-interval in FILE line 1: \"1.5\" is no whole number of nano"),
        ("auth-token-ttl: 3.000", "auth-token-ttl in FILE line 1: \"3.000\": expected a whole number of seconds"),
        ("heartbeat-interval: 1500us", "heartbeat-interval in FILE line 1: \"1500us\": expected a whole number of"),
        ("client-cert-auth: ja", "client-cert-auth in FILE line 1: \"ja\": expected true or false"),
        ("name: a\nname: b", "FILE line 2: name repeats the name in line 1"),
        ("log-outputs: a\nlog-output: b", "FILE line 2: log-output is set twice: --log-outputs is also in line 1"),
        (
            "cert-file: a\nclient-transport-security:\n  cert-file: b",
            "FILE line 3: client-transport-security/cert-file is",
        ),
        ("config-file: x", "FILE line 1: config-file is not allowed in a configuration file"),
        ("help: true", "FILE line 1: help is no setting"),
        ("client-transport-security:\n  cert: x", "FILE line 2: client-transport-security/cert is no setting"),
        ("name", "FILE line 1: expected lines of the form NAME: VALUE"),
    ] {
        let refused = read_file(text).err().unwrap_or_else(|| panic!("{text:?} was taken"));
        assert!(refused.starts_with(expected), "{text:?}: {refused}");
    }
    // An invalid value in the file is an error even if the command line overrides it.
    let refused = read_with("max-txn-ops: many", &["--max-txn-ops", "1"], &[]).expect_err("a bad file");
    assert!(refused.starts_with("max-txn-ops in FILE line 1"), "{refused}");
}

#[test]
fn errors_found_after_merging_name_the_line_too() {
    let refused = |text: &str, flags: &[&str]| {
        config_of(&read_with(text, flags, &[]).expect("settings")).expect_err("they do not fit together")
    };
    assert_eq!(refused("max-txn-ops: 0\n", &[]), "max-txn-ops in FILE line 1: 0 is not between 1 and 1000000");
    assert_eq!(refused("max-txn-ops: 5\n", &["--max-txn-ops=0"]), "--max-txn-ops: 0 is not between 1 and 1000000");
    let election = "heartbeat-interval: 100\nelection-timeout: 200\n";
    assert!(refused(election, &[]).starts_with("election-timeout in FILE line 2: 200 is less than 5 times"));
}

#[test]
fn reports_a_missing_file() {
    let command = cli::definition();
    let args = ["revgate", "serve", "--config-file", "no/such.yaml"].map(OsString::from).to_vec();
    let error = super::read(&command, args, []).expect_err("no file");
    assert!(error.to_string().starts_with("no/such.yaml: No such file"), "{error}");
}

#[test]
fn warns_about_unknown_variables() {
    let variables =
        ["REVGATE_NAME", "PATH", "REVGATE_NAMES", "REVGATE_ENABLE_PPROF=1", "REVGATE_PORT_2379_TCP_ADDR_ZZ"];
    let warnings = read_with("", &[], &variables).expect("settings").warnings;
    let expected = [
        "REVGATE_NAMES is set and is no setting; did you mean REVGATE_NAME?",
        "REVGATE_PORT_2379_TCP_ADDR_ZZ is set and is no setting",
        "REVGATE_ENABLE_PPROF has no effect here: there is no profiler in the process",
    ];
    assert_eq!(warnings, expected);
}

#[test]
fn the_variable_of_opentelemetry_is_the_default_address() {
    const OTEL: &str = "OTEL_EXPORTER_OTLP_ENDPOINT=http://c:4318";
    const NAME: &str = "distributed-tracing-address";
    let endpoint = |merged: &MergedFlags| config_of(merged).expect("settings").tracing.map(|tracing| tracing.endpoint);
    let merged = read_with("", &[], &[OTEL]).expect("settings");
    assert_eq!(setting(&merged, NAME), (Some("http://c:4318"), "OTEL_EXPORTER_OTLP_ENDPOINT".to_owned()));
    assert_eq!(endpoint(&merged).as_deref(), Some("http://c:4318/v1/traces"));
    let merged = read_with("distributed-tracing-address: d:1", &[], &[OTEL]).expect("settings");
    assert_eq!(setting(&merged, NAME), (Some("d:1"), "FILE:1".to_owned()));
    let merged = read_with("", &["--distributed-tracing-address=e:1"], &[OTEL]).expect("settings");
    assert_eq!(endpoint(&merged).as_deref(), Some("http://e:1/v1/traces"));
    let merged = read_with("", &["--enable-distributed-tracing=false"], &[OTEL]).expect("settings");
    assert_eq!(endpoint(&merged), None);
    let merged = read_with("", &["--enable-distributed-tracing"], &[]).expect("settings");
    assert_eq!(endpoint(&merged).as_deref(), Some("http://localhost:4318/v1/traces"));
    assert_eq!(endpoint(&read_with("", &[], &[]).expect("settings")), None);
    let merged = read_with("", &[], &["OTEL_EXPORTER_OTLP_ENDPOINT=x"]).expect("settings");
    assert_eq!(endpoint(&merged), None);
    assert!(merged.warnings[0].starts_with("OTEL_EXPORTER_OTLP_ENDPOINT is ignored: expected a URL such as"));
    let refused = config_of(&read_with("", &["--distributed-tracing-address=x"], &[]).expect("settings"));
    assert!(refused.expect_err("no URL").starts_with("--distributed-tracing-address: expected a URL such as"));
}

#[test]
fn errors_in_variables_name_the_variable() {
    let error = read_with("", &[], &["REVGATE_MAX_TXN_OPS=many"]).expect_err("no number");
    assert_eq!(error, "REVGATE_MAX_TXN_OPS: \"many\": invalid digit found in string");
    let merged = read_with("", &["--max-txn-ops=3"], &["REVGATE_MAX_TXN_OPS=many"]).expect("the flag takes precedence");
    assert_eq!(setting(&merged, "max-txn-ops"), (Some("3"), "flag".to_owned()));
}

#[test]
fn sizes_and_retentions_may_have_units() {
    use crate::base::config::AutoCompaction;
    let merged = read_file("quota-backend-bytes: 8GiB\nauto-compaction-retention: 7d\n").expect("settings");
    let config = config_of(&merged).expect("a member's settings");
    assert_eq!(config.quota_backend_bytes, 8 << 30);
    assert_eq!(config.auto_compaction, AutoCompaction::Periodic(std::time::Duration::from_secs(7 * 86_400)));
    let error = read_file("quota-backend-bytes: 8G\n").expect_err("an ambiguous unit");
    let expected = "quota-backend-bytes in FILE line 1: \"8G\": expected a number of bytes, or a size such as";
    assert!(error.starts_with(expected), "{error}");
}

#[test]
fn accepts_flags_with_a_single_dash() {
    let flags = ["-log-level", "warn", "-name=a", "-enable-pprof", "-quota-backend-bytes=-1"];
    let merged = read_with("", &flags, &[]).expect("valid flags");
    let values = ["log-level", "name", "quota-backend-bytes"].map(|name| setting(&merged, name).0);
    assert_eq!(values, [Some("warn"), Some("a"), Some("-1")]);
    assert_eq!(merged.warnings.len(), 1);
}

#[test]
fn reads_a_file_as_windows_saves_it() {
    let text = "\u{feff}name: é\r\nmax-txn-ops: 7\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), &utf16] {
        let merged = read_with(bytes, &[], &[]).expect("settings");
        assert_eq!(setting(&merged, "name"), (Some("é"), "FILE:1".to_owned()));
        assert_eq!(setting(&merged, "max-txn-ops"), (Some("7"), "FILE:2".to_owned()));
    }
    let error = read_with(b"cors:\nname: \xe9\n", &[], &[]).expect_err("Latin-1");
    assert_eq!(error, "FILE: line 2 is not valid UTF-8: save the text as UTF-8");
}

#[test]
fn all_sources_accept_the_same_spellings() {
    let clean = "strict-json: true\nplain-http: false\nconsole: off\nheartbeat-interval: 200\nelection-timeout: 2000\n\
                 auth-token-ttl: 600\nauto-compaction-retention: 90m\ndrain-timeout: 5s\nlog-level: debug\n\
                 max-request-bytes: 2000000\nlisten-client-urls: http://127.0.0.1:1\ncors: https://a.example\n\
                 initial-cluster: default=http://localhost:2380\nforce-new-cluster: true\n";
    let expected = config_of(&read_file(clean).expect("settings")).expect("a member's settings");
    assert!(expected.transport.strict_json && expected.peers.force_new_cluster && !expected.transport.plain_http);
    let pairs = [
        ("strict-json", "Yes"),
        ("plain-http", "0"),
        ("console", "False"),
        ("heartbeat-interval", "200ms"),
        ("election-timeout", "2s"),
        ("auth-token-ttl", "10m"),
        ("auto-compaction-retention", "1.5"),
        ("drain-timeout", "5"),
        ("log-level", "DEBUG"),
        ("max-request-bytes", "2 MB"),
        ("listen-client-urls", "HTTP://127.0.0.1:1"),
        ("cors", "HTTPS://A.example"),
        ("initial-advertise-peer-urls", "Http://localhost:2380"),
        ("initial-cluster", "default=HTTP://localhost:2380"),
        ("force-new-cluster", "True"),
    ];
    let file = pairs.map(|(name, value)| format!("{name}: {value}\n")).concat() + "cert-file: ''\n";
    let flags = pairs.map(|(name, value)| format!("--{name}={value}"));
    let variables = pairs.map(|(name, value)| format!("{}={value}", variable_name(VARIABLE_PREFIX, name)));
    for merged in [
        read_file(&file),
        read_with("", &flags.each_ref().map(String::as_str), &[]),
        read_with("", &[], &variables.each_ref().map(String::as_str)),
    ] {
        let config = config_of(&merged.expect("settings")).expect("valid settings");
        assert_eq!(format!("{config:?}"), format!("{expected:?}"));
    }
}

#[test]
fn warns_about_a_small_number_of_nanoseconds() {
    let merged = read_file("warning-apply-duration: 100\nbackend-batch-interval: 0\n").expect("settings");
    assert_eq!(config_of(&merged).expect("settings").warning_apply_duration.as_nanos(), 100);
    let warning =
        "warning-apply-duration in FILE line 1: \"100\" means nanoseconds, as in etcd: add a unit such as ms or s";
    assert_eq!(merged.warnings, [warning]);
}

#[test]
fn the_name_of_a_member_is_not_a_boolean_for_force_new_cluster() {
    let forces = |text: &str| config_of(&read_file(text).expect("settings")).expect("settings").peers.force_new_cluster;
    assert!(forces("name: 1\nforce-new-cluster: 1") && forces("force-new-cluster: 1"));
    assert!(!forces("name: 2\nforce-new-cluster: 1") && !forces("force-new-cluster: other"));
    assert!(!forces("initial-cluster: default=http://localhost:2380,on=http://h:1\nforce-new-cluster: on"));
}

#[test]
fn reads_the_password_of_root_and_never_shows_it() {
    let merged = read_with("", &[], &["REVGATE_ROOT_PASSWORD=-open, sesame\n"]).expect("settings");
    let settings = config_of(&merged).expect("a password");
    assert_eq!(settings.root_password, Some(crate::base::config::RootPassword::Text("-open, sesame".into())));
    assert_eq!(setting(&merged, "root-password"), (Some("(hidden)"), "REVGATE_ROOT_PASSWORD".to_owned()));
    assert!(!format!("{settings:?} {:?}", merged.warnings).contains("sesame"));
    for (flags, password, expected) in [
        (&[][..], "", "expected a password"),
        (&[], " ", "expected a password"),
        (&[], "open\nsesame", "expected a password"),
        (&[], &"sesame".repeat(13), "expected a password"),
        (&[], "(hidden)", "`config print` has hidden"),
        (&["--root-password-file=f"], "sesame", "--root-password-file is also set"),
        (&["--follow=http://a:1"], "sesame", "has no effect with --follow"),
    ] {
        let merged = read_with("", flags, &[&format!("REVGATE_ROOT_PASSWORD={password}")]).expect("settings");
        let error = config_of(&merged).expect_err(expected);
        assert!(
            error.starts_with(&format!("REVGATE_ROOT_PASSWORD: {expected}")) && !error.contains("sesame"),
            "{error}"
        );
    }
    // An upgrade must not turn authentication on in a deployment that was written for another image.
    let merged = read_with("", &[], &["ETCD_ROOT_PASSWORD=sesame"]).expect("settings");
    assert_eq!(config_of(&merged).expect("settings").root_password, None);
}

#[test]
fn refuses_a_restriction_that_no_listener_applies_except_under_the_name_etcd() {
    let files = "--cert-file=c --key-file=k --peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a";
    let (ca, metrics) = ("--trusted-ca-file=a", "--listen-metrics-urls=https://127.0.0.1:2");
    for (flags, refused) in [
        (format!("{ca} --client-cert-auth"), Some("client-cert-auth")),
        (format!("{ca} --client-cert-auth --allow-anonymous {metrics}"), Some("client-cert-auth")),
        (format!("{ca} --client-cert-allowed-cn=a"), Some("client-cert-allowed-cn")),
        (format!("{ca} --client-cert-allowed-hostname=a"), Some("client-cert-allowed-hostname")),
        (format!("{ca} --client-crl-file=r"), Some("client-crl-file")),
        (ca.to_owned(), Some("trusted-ca-file")),
        (format!("{ca} {metrics}"), None),
        (format!("{ca} --client-cert-auth --listen-client-urls=http://127.0.0.1:1,https://127.0.0.1:2"), None),
        ("--peer-client-cert-auth".to_owned(), Some("peer-client-cert-auth")),
        ("--peer-cert-allowed-cn=a".to_owned(), Some("peer-cert-allowed-cn")),
        ("--peer-client-cert-auth --allow-anonymous-peers".to_owned(), None),
        ("--peer-client-cert-auth --listen-peer-urls=https://127.0.0.1:1".to_owned(), None),
        // The first step of a move to https.
        (String::new(), None),
    ] {
        let words = Vec::from_iter(files.split(' ').chain(flags.split_whitespace()));
        let merged = read_with("", &words, &[]).expect("settings");
        let error = config_of(&merged).err();
        let flag = error.as_ref().and_then(|error| Some(error.strip_prefix("--")?.split_once(':')?.0));
        assert_eq!(flag, refused, "{flags}: {error:?}");
        assert!(config_of(&MergedFlags { is_named_etcd: true, ..merged }).is_ok(), "{flags}");
    }
}
