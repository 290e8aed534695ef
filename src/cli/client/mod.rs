//! HTTP client for the JSON API of members, used by all commands that call a server.

mod advice;
mod certificates;
mod changes;
mod command;
mod connection;
mod endpoint;
mod error;
mod failure;
mod flags;
pub(super) mod leading_options;
pub(super) mod leases;
mod lines;
pub(super) mod locks;
mod many;
mod messages;
mod page;
mod password;
mod plain_watch;
mod retry;
mod socket;
mod warnings;
mod watch;
mod write;

pub(super) use self::{
    advice::own_command,
    changes::{Changes, Update},
    command::{CommandError, block_on, only_one, run, run_handling_signals},
    connection::{Client, query_value, refusal},
    error::{ClientError, WatchError},
    flags::ClientFlags,
    lines::Lines,
    messages::{Change, decode_line, encode, put_if},
    page::Page,
    password::{read_password, read_piped_password},
    retry::{despite_outage, despite_overload},
    warnings::Warnings,
    watch::{WatchConnection, watch_request},
    write::{IdempotencyKey, KeyFlag, Reply, Route, WriteError, Writes, steps},
};
