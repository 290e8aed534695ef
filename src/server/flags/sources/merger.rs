//! Selects the value of each setting from its sources, and decides on the flags that only etcd has.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use clap::Command;

use super::{
    Assignment, CONFIG_FILE, ETCD_PREFIX, Origin, SourcesError, VARIABLE_PREFIX, data_dir,
    environment::variable_name,
    names::{Target, find_flag},
    values,
};
use crate::server::flags::etcd_flags::Verdict;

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
            } else if assignment.name == DATA_DIR {
                self.warnings.push(assignment.statement("is empty, and counts as not set: name the directory"));
            }
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Assignment<'a>> {
        self.effective.iter().find(|assignment| assignment.name == name)
    }

    /// Reports the `ETCD_*` variables that lose against another value. They rank low, so a file or a flag that the
    /// operator has not written, such as a default of the Helm chart, can override them.
    pub(super) fn report_overridden(&mut self, variables: &[Assignment<'a>]) {
        for variable in variables.iter().filter(|variable| !variable.is_unset()) {
            let Some(winner) = self.get(&variable.name).filter(|winner| winner.value != variable.value) else {
                continue;
            };
            let cause = match &winner.origin {
                Origin::File { path, line } => {
                    let stronger = variable_name(VARIABLE_PREFIX, &winner.name);
                    format!("{} line {line} overrides it; to override the file, use {stronger}", path.display())
                }
                Origin::Environment(_) | Origin::Flag | Origin::Default => winner.statement("overrides it"),
            };
            self.warnings.push(variable.statement(&format!("has no effect: {cause}")));
        }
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

    /// Keeps the restrictions of a deployment of etcd where revgate's defaults would grant more access: names in
    /// certificates as logins, and the plain HTTP API in spite of a disabled gateway.
    pub(super) fn restrict_access(&mut self, command: &'a Command, is_named_etcd: bool) {
        let of_etcd = |name| self.get(name).filter(|assignment| is_named_etcd || self.is_of_etcd(assignment));
        let has_authority = of_etcd("trusted-ca-file").is_some();
        let lacks_gateway = of_etcd("enable-grpc-gateway").is_some_and(|gateway| gateway.is_false());
        for (name, applies) in [("client-cert-auth", has_authority), ("plain-http", lacks_gateway)] {
            if applies && self.get(name).is_none() {
                self.add_default(command, name, "false");
            }
        }
    }

    /// Reports the settings that take effect beside a configuration file, although etcd would ignore them. Fails if
    /// such a setting would remove members, or select an empty data dir instead of the existing one.
    pub(super) fn compare_with_file(&mut self, file: &[Assignment<'a>], is_named_etcd: bool) -> Result<(), String> {
        let in_file = |name| file.iter().find(|assignment| assignment.name == name && !assignment.is_unset());
        let name = in_file("name").map_or("default".into(), |name| name.value.to_string_lossy());
        let dir_of_etcd = in_file(DATA_DIR).map_or_else(|| data_dir::default_of_etcd(&name), |dir| (&dir.value).into());
        let is_ignored_by_etcd = |assignment: &&Assignment<'_>| match &assignment.origin {
            Origin::Environment(variable) => variable.starts_with(ETCD_PREFIX),
            origin => is_named_etcd && *origin == Origin::Flag,
        };
        for assignment in self.effective.iter().filter(is_ignored_by_etcd) {
            match (&*assignment.name, assignment.target) {
                (CONFIG_FILE, _) | (_, Target::OfEtcd(_)) => continue,
                ("force-new-cluster", _) if !assignment.is_false() => {
                    return Err(assignment.error(
                        "etcd ignores this setting beside a configuration file: remove it, or move it into the file",
                    ));
                }
                (DATA_DIR, _) => data_dir::check_not_left_behind(&dir_of_etcd, Path::new(&assignment.value))?,
                ("name", _) if is_named_etcd && self.get(DATA_DIR).is_none() => {
                    let chosen = data_dir::default_of_etcd(&assignment.value.to_string_lossy());
                    data_dir::check_not_left_behind(&dir_of_etcd, &chosen)?;
                }
                _ => {}
            }
            self.warnings
                .push(assignment.statement("takes effect, although etcd ignores it beside a configuration file"));
        }
        Ok(())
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
                if assignment.has_leading_zero {
                    self.warnings
                        .push(assignment.statement("is read as a decimal number, but by etcd as an octal one"));
                }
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
