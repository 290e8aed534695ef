//! Environment variables from folders of the store.
//!
//! The folders are read and checked once, directly before the program starts. Later changes do not reach the program.

use std::{collections::BTreeMap, ffi::OsString, os::unix::ffi::OsStringExt as _};

use clap::Args;

use super::protected::is_protected;
use crate::{
    base::proto::mvccpb::KeyValue,
    cli::{
        client::{Client, CommandError, despite_outage},
        keys::{Pages, Target, shown},
        output::warn,
    },
};

/// Options of `revgate exec` that set variables.
#[derive(Args, Clone, Debug)]
pub(super) struct EnvOptions<const LAZY: bool = true> {
    /// Set environment variables from the keys in this folder: app/db/host becomes DB_HOST with `--env app/`.
    #[arg(long, value_name = "FOLDER/")]
    env: Vec<OsString>,

    /// Let keys set these protected variables, such as PATH or LD_PRELOAD. Separate names with commas.
    #[arg(long, value_name = "NAME", value_delimiter = ',', requires = "env")]
    env_allow: Vec<String>,

    /// Do not warn if a later --env folder replaces a variable of an earlier one.
    #[arg(long, requires = "env")]
    env_override: bool,

    /// Accept an empty name for --env, which stands for all keys of the store.
    #[arg(long, requires = "env")]
    all_keys: bool,
}

impl EnvOptions {
    /// Fails if a name is not that of a folder.
    pub(super) fn check(&self) -> Result<(), CommandError> {
        self.env.iter().try_for_each(|name| Target::new(name).check_named(self.all_keys))?;
        let key = self.env.iter().map(|name| Target::new(name)).find(|target| !target.is_folder());
        key.map_or(Ok(()), |key| {
            Err(CommandError::Failed(format!(
                "--env needs a folder, which ends in a slash: {}",
                key.quoted_as_folder()
            )))
        })
    }

    /// Reads the variables of all folders. With `outlasts_outage`, only a refusal of the store ends that.
    pub(super) async fn variables(
        &self,
        client: &Client,
        outlasts_outage: bool,
    ) -> Result<Vec<(OsString, OsString)>, CommandError> {
        self.check()?;
        let mut all: BTreeMap<String, KeyValue> = BTreeMap::new();
        let mut empty = Vec::new();
        for folder in self.env.iter().map(|name| Target::new(name)) {
            let variables = self.read_folder(client, &folder, outlasts_outage).await?;
            if variables.is_empty() {
                let (name, list) = (shown(folder.name()), client.adviser.command("ls -R"));
                empty.push(format!("--env {name}: the folder is empty. To list all keys, run: {list}"));
            }
            for (name, entry) in variables {
                if let Some(earlier) = all.get(&name).filter(|earlier| !self.env_override && earlier.key != entry.key) {
                    let advice = "The later folder wins. If you intend that, add --env-override";
                    warn(collision(&name, earlier, &entry, advice));
                }
                all.insert(name, entry);
            }
        }
        // One of several folders may hold optional settings.
        for problem in empty {
            if all.is_empty() {
                return Err(CommandError::Failed(problem));
            }
            warn(problem);
        }
        Ok(all.into_iter().map(|(name, entry)| (name.into(), OsString::from_vec(entry.value.into()))).collect())
    }

    /// Returns the entries of a folder by the names of their variables.
    async fn read_folder(
        &self,
        client: &Client,
        folder: &Target,
        outlasts_outage: bool,
    ) -> Result<BTreeMap<String, KeyValue>, CommandError> {
        let mut pages = Pages::new(client, folder, 0, false);
        let mut variables = BTreeMap::new();
        loop {
            let page = match outlasts_outage {
                true => despite_outage(client, async || pages.next().await).await,
                false => pages.next().await,
            };
            let Some(entries) = page? else { return Ok(variables) };
            for entry in entries {
                let name = variable_name(entry.key.get(folder.name().len()..).unwrap_or_default());
                if name.is_empty() {
                    continue;
                }
                self.check_variable(&name, &entry)?;
                if let Some(earlier) = variables.get(&name) {
                    return Err(collision(&name, earlier, &entry, "Rename or delete one of the keys"));
                }
                variables.insert(name, entry);
            }
        }
    }

    fn check_variable(&self, name: &str, entry: &KeyValue) -> Result<(), CommandError> {
        let key = shown(&entry.key);
        if entry.value.contains(&0) {
            return Err(CommandError::Failed(format!("{key} contains a zero byte, so it cannot be a variable")));
        }
        if is_protected(name) && !self.env_allow.iter().any(|allowed| allowed.trim().eq_ignore_ascii_case(name)) {
            return Err(CommandError::Failed(format!(
                "{key} would set the protected variable {name}. Rename the key, or add --env-allow {name}"
            )));
        }
        Ok(())
    }
}

fn collision(name: &str, first: &KeyValue, second: &KeyValue, advice: &str) -> CommandError {
    let (first, second) = (shown(&first.key), shown(&second.key));
    CommandError::Failed(format!("{first} and {second} both set the variable {name}. {advice}"))
}

/// Returns the variable for the part of a key below its folder: `db/host` becomes `DB_HOST`.
fn variable_name(key: &[u8]) -> String {
    let allowed = |byte: &u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_uppercase() } else { b'_' };
    let name: String = key.iter().map(allowed).map(char::from).collect();
    if name.starts_with(|first: char| first.is_ascii_digit()) { format!("_{name}") } else { name }
}

#[cfg(test)]
mod tests {
    use super::variable_name;

    #[test]
    fn names_of_variables_contain_only_letters_digits_and_underscores() {
        assert_eq!(variable_name(b"db/host"), "DB_HOST");
        assert_eq!(variable_name(b"web.max-size"), "WEB_MAX_SIZE");
        assert_eq!(variable_name(b"2fa"), "_2FA");
    }
}
