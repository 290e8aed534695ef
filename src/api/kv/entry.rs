//! A key with its value and metadata, as JSON.

use crate::{
    api::codec::write::{self, Object},
    base::{
        input::format_time,
        kubernetes::{self, DecodeOptions, Decoded},
    },
    store::mvcc::{KeyValueRef, Stamp},
};

/// Form of the values in entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Values {
    Omitted,
    Raw,
    /// An object of Kubernetes replaces its bytes. Other values stay raw.
    Decoded {
        show_secrets: bool,
    },
}

impl Values {
    pub(crate) fn raw_if(with_values: bool) -> Values {
        if with_values { Values::Raw } else { Values::Omitted }
    }

    pub(super) fn are_decoded(self) -> bool {
        matches!(self, Values::Decoded { .. })
    }
}

/// Writes an entry, with or without its value.
pub(super) fn write_entry(out: &mut Vec<u8>, kv: KeyValueRef<'_>, with_value: bool) {
    write_entry_as(out, kv, Values::raw_if(with_value));
}

/// Writes an entry with its value in the given form.
pub(super) fn write_entry_as(out: &mut Vec<u8>, kv: KeyValueRef<'_>, values: Values) {
    write_stamped_entry(out, kv, values, None);
}

/// Writes an entry with the time and the author of its version.
pub(super) fn write_stamped_entry(out: &mut Vec<u8>, kv: KeyValueRef<'_>, values: Values, stamp: Option<Stamp>) {
    let mut entry = Object::begin(out);
    write_fields(&mut entry, kv, values);
    write_stamp(&mut entry, stamp);
    entry.end();
}

/// Writes the fields of an entry.
pub(crate) fn write_fields(entry: &mut Object<'_>, kv: KeyValueRef<'_>, values: Values) {
    write_key(entry, kv.key);
    match values {
        Values::Omitted => {}
        Values::Raw => data(entry, ["value", "value64"], kv.value),
        Values::Decoded { show_secrets } => write_decoded(entry, kv, show_secrets),
    }
    write::number(entry.name("revision"), kv.mod_revision);
    write::number(entry.name("created"), kv.create_revision);
    write::number(entry.name("version"), kv.version);
    if kv.lease != 0 {
        write::quoted_number(entry.name("lease"), kv.lease);
    }
}

fn write_decoded(entry: &mut Object<'_>, kv: KeyValueRef<'_>, show_secrets: bool) {
    match kubernetes::decode(kv.value, DecodeOptions { mod_revision: kv.mod_revision, show_secrets }) {
        Ok(Decoded::Object(object)) => entry.name("object").extend_from_slice(object.to_string().as_bytes()),
        Ok(Decoded::Encrypted { provider }) => write::string(entry.name("encrypted"), &provider),
        Ok(Decoded::Other) => data(entry, ["value", "value64"], kv.value),
        Err(error) => write::string(entry.name("decode_error"), &error.to_string()),
    }
}

/// Writes the time and the author of a change, if they are known.
pub(super) fn write_stamp(entry: &mut Object<'_>, stamp: Option<Stamp>) {
    if let Some(Stamp { millis, user }) = stamp {
        entry.string("time", &format_time(millis));
        entry.string("user", &user);
    }
}

/// Writes the name of a key.
pub(crate) fn write_key(entry: &mut Object<'_>, key: &[u8]) {
    data(entry, ["key", "key64"], key);
}

/// Writes bytes as a string under `text_name` if they are valid UTF-8, or else as base64 under `base64_name`.
pub(crate) fn data(object: &mut Object<'_>, [text_name, base64_name]: [&str; 2], bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => write::string(object.name(text_name), text),
        Err(_) => write::bytes(object.name(base64_name), bytes),
    }
}
