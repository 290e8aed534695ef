//! The flag `--decode`, which shows values as objects of Kubernetes. The client decodes, so it also works with etcd.

use std::io::{self, IsTerminal as _};

use clap::Args;
use serde_json::Value;

use super::{fields::changed_fields, text::shown};
use crate::{
    api::entry_json::Values,
    base::{
        kubernetes::{self, DecodeOptions, Decoded},
        proto::mvccpb::KeyValue,
    },
    cli::output::write_error,
};

/// Flags for decoding values.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct DecodeFlags<const LAZY: bool = true> {
    /// Show objects of Kubernetes as YAML, or with --json as JSON. Other values stay as they are.
    #[arg(long)]
    pub(super) decode: bool,

    /// Show the data of Secrets, which --decode hides.
    #[arg(long, requires = "decode")]
    show_secrets: bool,
}

/// A value that `--decode` does not print as it is.
#[derive(Debug)]
pub(super) enum Readable {
    /// `revealed` is the object with the data of a Secret, if `object` hides it. It is only compared, never printed.
    Object { object: Value, revealed: Option<Value> },
    /// Description of an encrypted value.
    Encrypted(String),
    /// Reason why the value cannot be decoded.
    Damaged(String),
}

impl DecodeFlags {
    /// Returns the form of the values in JSON records.
    pub(super) fn values(self) -> Values {
        if self.decode { Values::Decoded { show_secrets: self.show_secrets } } else { Values::Raw }
    }

    /// Decodes a value. Returns `None` without `--decode`, and for a value that is not from Kubernetes.
    pub(super) fn read(self, entry: &KeyValue) -> Option<Readable> {
        if !self.decode {
            return None;
        }
        let decode = |show_secrets| {
            kubernetes::decode(&entry.value, DecodeOptions { mod_revision: entry.mod_revision, show_secrets })
        };
        let bytes = entry.value.len();
        Some(match decode(self.show_secrets) {
            Ok(Decoded::Object(object)) => {
                let revealed = match (!self.show_secrets && object["kind"] == "Secret").then(|| decode(true)) {
                    Some(Ok(Decoded::Object(revealed))) => Some(revealed),
                    _ => None,
                };
                Readable::Object { object, revealed }
            }
            Ok(Decoded::Encrypted { provider }) => {
                Readable::Encrypted(format!("(encrypted with {}, {bytes} bytes)", shown(provider.as_bytes())))
            }
            Ok(Decoded::Other) => return None,
            Err(error) => Readable::Damaged(shown(error.to_string().as_bytes())),
        })
    }
}

impl Readable {
    /// Returns the value as lines. Like kubectl, omits `managedFields` from the YAML.
    pub(super) fn text(&self) -> String {
        match self {
            Readable::Object { object, .. } => {
                let mut object = object.clone();
                if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
                    metadata.retain(|name, _| name != "managedFields");
                }
                kubernetes::to_yaml(&object)
            }
            Readable::Encrypted(description) => format!("{description}\n"),
            Readable::Damaged(reason) => format!("(cannot be decoded: {reason})\n"),
        }
    }

    /// Returns the lines of the value, each after `begin`.
    pub(super) fn lines(&self, begin: &str) -> String {
        self.text().split_terminator('\n').flat_map(|line| [begin, line, "\n"]).collect()
    }

    /// Returns the changed fields as indented lines, or the whole value unless both versions are objects.
    pub(super) fn since(&self, previous: Option<&Readable>) -> String {
        match previous.and_then(Readable::forms).zip(self.forms()) {
            Some((old, new)) => changed_fields(old, new),
            None => self.lines("  "),
        }
    }

    /// Returns the object as it is printed, and as it is compared.
    pub(super) fn forms(&self) -> Option<(&Value, &Value)> {
        let Readable::Object { object, revealed } = self else { return None };
        Some((object, revealed.as_ref().unwrap_or(object)))
    }

    /// Returns the field manager that wrote this version, for the end of a line, or nothing.
    pub(super) fn author(&self, previous: Option<&Readable>) -> String {
        let previous = previous.and_then(Readable::forms).map(|(object, _)| object);
        let manager = self.forms().and_then(|(object, _)| kubernetes::last_manager(object, previous));
        manager.map(|manager| format!("  by {}", shown(manager.as_bytes()))).unwrap_or_default()
    }
}

/// Suggests `--decode` after a binary object of Kubernetes was printed on a terminal.
pub(super) fn hint(value: &[u8]) -> io::Result<()> {
    if kubernetes::is_binary_object(value) && io::stdout().is_terminal() {
        write_error("hint: this looks like an object of Kubernetes: add --decode to read it\n")?;
    }
    Ok(())
}
