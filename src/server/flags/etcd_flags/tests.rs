//! Tests of the table of etcd's flags, and the part of the manual that it generates.

use std::{collections::BTreeSet, env, fs, path::Path};

use super::*;

const BEGIN: &str = "<!-- The rest of this page is generated from src/server/flags/etcd_flags/table.rs. -->\n";
const LINE_CHARS_MAX: usize = 140;

/// Wraps a paragraph, or an item of a list.
fn wrapped(text: &str) -> String {
    let indent = if text.starts_with("- ") { "  " } else { "" };
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        match lines.last_mut().expect("a line") {
            line if line.is_empty() => *line += word,
            line if line.len() + word.len() < LINE_CHARS_MAX => *line += &format!(" {word}"),
            _ => lines.push(format!("{indent}{word}")),
        }
    }
    lines.join("\n") + "\n"
}

fn listed(prefix: &str, names: &str) -> String {
    names.split_whitespace().map(|name| format!("`{prefix}{name}`")).collect::<Vec<_>>().join(", ")
}

/// Formats the list item of flags or feature gates without an effect.
fn ignored(names: &str, reason: &str) -> String {
    wrapped(&format!("- {names}: ignored, because {reason}."))
}

fn generated() -> String {
    let [mut works, mut refused, mut harmless] = [const { String::new() }; 3];
    for (class, names) in FLAGS {
        let names = listed("--", names);
        match class {
            Class::Works => works += &wrapped(&names),
            Class::AlwaysOn(reason) => works += &format!("\n{}", wrapped(&format!("{names}: {reason}."))),
            Class::Refused(advice) => refused += &wrapped(&format!("- {names}: {advice}.")),
            Class::RefusedAtFirstStart(advice) => {
                refused += &wrapped(&format!("- {names} (at the first start): {advice}."));
            }
            Class::Harmless(reason) => harmless += &ignored(&names, reason),
            Class::FeatureGates => harmless += &format!("- {names}: see [below](#feature-gates).\n"),
        }
    }
    let gates = FEATURE_GATES.map(|(names, reason)| ignored(&listed("", names), reason)).concat();
    [("Works", works), ("Refused", refused), ("Harmless", harmless), ("Feature gates", gates)]
        .map(|(heading, text)| format!("\n### {heading}\n\n{text}"))
        .concat()
}

#[test]
fn the_manual_shows_the_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/settings.md");
    let page = fs::read_to_string(&path).expect("the page");
    let (introduction, table) = page.split_once(BEGIN).expect("the marker");
    if env::var_os("REVGATE_UPDATE_DOCS").is_some() {
        return fs::write(&path, format!("{introduction}{BEGIN}{}", generated())).expect("a writable page");
    }
    assert_eq!(table, generated(), "run: REVGATE_UPDATE_DOCS=1 cargo test --lib etcd_flags");
}

#[test]
fn each_flag_has_one_class_and_works_exactly_if_serve_has_it() {
    let root = crate::cli::definition();
    let serve = root.find_subcommand("serve").expect("the command");
    let mut seen = BTreeSet::new();
    for (class, names) in FLAGS {
        for name in names.split_whitespace() {
            assert!(seen.insert(name), "{name} is listed twice");
            let flag = crate::server::flags::sources::find_flag(serve, name);
            assert_eq!(flag.is_some(), *class == Class::Works, "{name}");
        }
    }
}

#[test]
fn only_flags_without_an_effect_may_always_have_the_experimental_prefix() {
    assert_eq!(class_of("experimental-initial-corrupt-check"), class_of("initial-corrupt-check"));
    assert_eq!(class_of("experimental-max-learners"), Some(Class::Works));
    for name in ["experimental-name", "discovery-other", "no-such-flag", ""] {
        assert_eq!(class_of(name), None, "{name}");
    }
}

#[test]
fn a_refused_flag_is_accepted_when_it_is_off() {
    let proxy = class_of("proxy").expect("a flag");
    assert_eq!(proxy.verdict("off"), Verdict::Ignore(Vec::new()));
    for value in ["on", "readonly", "true", "of"] {
        assert!(matches!(proxy.verdict(value), Verdict::Refuse(_)), "{value}");
    }
}

#[test]
fn each_feature_gate_has_a_reason_and_an_unknown_one_is_refused() {
    let Verdict::Ignore(reasons) = Class::FeatureGates.verdict(
        "InitialCorruptCheck=false, CompactHashCheck=true, LeaseCheckpoint=False, LeaseCheckpointPersist=true,",
    ) else {
        panic!("refused");
    };
    assert_eq!(reasons.len(), 2);
    assert!(reasons[1].starts_with("LeaseCheckpoint: leases always keep"), "{reasons:?}");
    for value in ["EncryptAtRest=true", "LeaseCheckpoint", "LeaseCheckpoint=maybe"] {
        assert!(matches!(Class::FeatureGates.verdict(value), Verdict::Refuse(_)), "{value}");
    }
}
