//! Parsers for text that people write: files, YAML, times, durations, sizes, booleans, IDs and URL schemes.
//!
//! Flags, variables, configuration files, query parameters and commands all use these parsers, so each of them accepts
//! what another one prints or accepts. An error says what was expected. The caller adds the name of the setting.

mod boolean;
mod format;
mod id;
mod scheme;
pub(crate) mod text;
mod time;
pub(crate) mod tree;
mod units;
pub(crate) mod yaml;

pub(crate) use self::format::{format_bytes, format_duration};
pub(crate) use self::{
    boolean::parse_bool,
    format::format_age,
    id::Id,
    scheme::lowercase_scheme,
    time::{format_time, parse_time},
    units::{is_plain_number, parse_bytes, parse_duration, parse_duration_in, parse_ttl},
};
