//! A key with its value and metadata, as JSON.

use crate::{
    api::json::write::{self, Object},
    mvcc::KeyValueRef,
};

/// Writes an entry, with or without its value.
pub(super) fn write_entry(out: &mut Vec<u8>, kv: KeyValueRef<'_>, with_value: bool) {
    let mut entry = Object::begin(out);
    write_fields(&mut entry, kv, with_value);
    entry.end();
}

/// Writes the fields of an entry.
pub(super) fn write_fields(entry: &mut Object<'_>, kv: KeyValueRef<'_>, with_value: bool) {
    write_key(entry, kv.key);
    if with_value {
        data(entry, ["value", "value64"], kv.value);
    }
    write::number(entry.name("revision"), kv.mod_revision);
    write::number(entry.name("created"), kv.create_revision);
    write::number(entry.name("version"), kv.version);
    if kv.lease != 0 {
        write::quoted_number(entry.name("lease"), kv.lease);
    }
}

/// Writes the name of a key.
pub(super) fn write_key(entry: &mut Object<'_>, key: &[u8]) {
    data(entry, ["key", "key64"], key);
}

/// Writes bytes as a string under `text_name` if they are valid UTF-8, or else as base64 under `base64_name`.
pub(super) fn data(object: &mut Object<'_>, [text_name, base64_name]: [&str; 2], bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => write::string(object.name(text_name), text),
        Err(_) => write::bytes(object.name(base64_name), bytes),
    }
}
