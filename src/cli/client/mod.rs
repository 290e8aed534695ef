//! HTTP client for the JSON API of members, used by all commands that call a server.

mod command;
mod connection;
mod error;
mod flags;
mod messages;
mod password;
mod watch;

pub(super) use self::{
    command::{CommandError, only_one, run},
    connection::{Client, refusal},
    error::{ClientError, StatusBody},
    flags::ClientFlags,
    messages::{
        Bytes, Change, ChangeKind, DeleteResponse, Empty, Entry, LeaseResponse, OpResponse, RangeResponse, TxnResponse,
        base64, number,
    },
    password::{read_password, read_piped_password},
    watch::{Changes, WatchError, WatchStream, despite_overload, watch_request},
};
