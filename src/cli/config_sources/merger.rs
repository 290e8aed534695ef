//! Selects the value of each setting from its sources, and decides on the flags that only etcd has.

use std::{ffi::OsString, path::PathBuf};

use clap::Command;

use super::{
    Assignment, CONFIG_FILE, ETCD_PREFIX, Origin, SourcesError, data_dir,
    names::{Target, find_flag},
    values,
};
use crate::cli::etcd_flags::Verdict;

const CLIENT_CERT_AUTH: &str = "client-cert-auth";
const DATA_DIR: &str = "data-dir";

/// The assignments that take effect, and the warnings about the others.
#[derive(Default)]
pub(super) struct Merger<'a> {
    pub(super) effective: Vec<Assignment<'a>>,
    pub(super) warnings: Vec<String>,
}

impl<'a> Merger<'a> {
    /// Adds a source that takes precedence over the previous ones. Within a source, the last value wins.
    pub(super) fn add(&mut self, source: &[Assignment<'a>]) {
        for (index, assignment) in source.iter().enumerate() {
            if source[index + 1..].iter().any(|later| later.name == assignment.name) {
                continue;
            }
            if !assignment.is_unset() {
                self.effective.retain(|earlier| earlier.name != assignment.name);
                self.effective.push(assignment.clone());
            } else if matches!(assignment.target, Target::Flag(flag) if values::has_value_name(flag, "BOOL")) {
                self.warnings.push(assignment.statement("is empty, and counts as not set: write true or false"));
            }
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Assignment<'a>> {
        self.effective.iter().find(|assignment| assignment.name == name)
    }

    fn add_default(&mut self, command: &'a Command, name: &str, value: impl Into<OsString>) {
        let flag = find_flag(command, name).map(Target::Flag);
        self.add(flag.map(|flag| Assignment::new(name, flag, value.into(), Origin::Default)).as_slice());
    }

    /// Returns true if a value comes from an `ETCD_*` variable, or from the file that such a variable names.
    fn is_of_etcd(&self, assignment: &Assignment<'_>) -> bool {
        match &assignment.origin {
            Origin::Environment(variable) => variable.starts_with(ETCD_PREFIX),
            Origin::File { .. } => self.get(CONFIG_FILE).is_some_and(|path| self.is_of_etcd(path)),
            Origin::Flag | Origin::Default => false,
        }
    }

    /// Applies etcd's default of `--client-cert-auth` to a deployment of etcd. revgate's default would turn the names
    /// in its certificates into logins.
    pub(super) fn choose_certificate_login(&mut self, command: &'a Command, is_named_etcd: bool) {
        let is_of_etcd = self.get("trusted-ca-file").is_some_and(|file| is_named_etcd || self.is_of_etcd(file));
        if is_of_etcd && self.get(CLIENT_CERT_AUTH).is_none() {
            self.add_default(command, CLIENT_CERT_AUTH, "false");
        }
    }

    /// Chooses the data dir, unless a source that earlier releases also read names it.
    pub(super) fn choose_data_dir(&mut self, command: &'a Command, is_named_etcd: bool) -> Result<(), String> {
        let name = self.get("name").map_or("default".into(), |name| name.value.to_string_lossy().into_owned());
        let of_etcd = match self.get(DATA_DIR) {
            Some(dir) if self.is_of_etcd(dir) => PathBuf::from(&dir.value),
            Some(_) => return Ok(()),
            None if is_named_etcd => {
                self.add_default(command, DATA_DIR, data_dir::default_of_etcd(&name));
                data_dir::default_of_etcd(&name)
            }
            None => {
                self.warnings.extend(data_dir::unused_store_of_etcd(&name));
                return Ok(());
            }
        };
        if let Some((earlier, warning)) = data_dir::earlier_store(&of_etcd)? {
            self.add_default(command, DATA_DIR, earlier);
            self.warnings.push(warning);
        }
        Ok(())
    }

    /// Checks the values, and adds the warnings about etcd's flags. Returns the reasons to refuse a first start.
    pub(super) fn check(&mut self, command: &Command) -> Result<Vec<String>, SourcesError> {
        let mut first_start_errors = Vec::new();
        for assignment in &self.effective {
            let Target::OfEtcd(class) = assignment.target else {
                // clap reports errors in the command line, and the values of the file are already checked.
                if matches!(assignment.origin, Origin::Environment(_)) {
                    assignment.check(command)?;
                }
                continue;
            };
            match class.verdict(&assignment.value.to_string_lossy()) {
                Verdict::Ignore(reasons) => {
                    let warning = |reason: &String| assignment.statement(&format!("has no effect here: {reason}"));
                    self.warnings.extend(reasons.iter().map(warning));
                }
                Verdict::Refuse(advice) => return Err(SourcesError::Value(assignment.error(&advice))),
                Verdict::RefuseFirstStart(advice) => first_start_errors.push(assignment.error(&advice)),
            }
        }
        Ok(first_start_errors)
    }
}
