//! Checks that the version in `Cargo.toml` is new, and that all other places repeat it.

use std::{fs, process::Command};

use serde_json::Value;

use crate::lists::releases;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn no_recorded_release_has_this_version() {
    for release in fs::read_dir(releases()).unwrap() {
        let file = release.unwrap().path().join("version.txt");
        assert_ne!(fs::read_to_string(&file).unwrap().trim(), VERSION, "{file:?}: raise the version in Cargo.toml");
    }
}

#[test]
fn the_chart_and_the_openapi_document_have_this_version() {
    let chart = include_str!("../../charts/revgate/Chart.yaml");
    for field in ["version: ", "appVersion: "] {
        assert_eq!(chart.lines().find_map(|line| line.strip_prefix(field)), Some(VERSION), "{field}");
    }
    let document: Value = serde_json::from_str(include_str!("../../openapi/revgate.json")).unwrap();
    assert_eq!(document["info"]["version"], VERSION);
}

#[test]
fn the_clients_have_this_version() {
    let package: Value = serde_json::from_str(include_str!("../../clients/javascript/package.json")).unwrap();
    assert_eq!(package["version"], VERSION);
    assert!(include_str!("../../clients/python/pyproject.toml").contains(&format!("\nversion = \"{VERSION}\"\n")));
}

#[test]
fn the_program_prints_its_version_and_its_build() {
    let output = Command::new(env!("CARGO_BIN_EXE_revgate")).arg("--version").output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("revgate {VERSION} ({})\n", env!("BUILD_ID")));
}
