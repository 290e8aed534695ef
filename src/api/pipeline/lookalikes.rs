//! Refuses reads over HTTP and WebSocket with a misspelled field. They would return another result than their client
//! expects, such as the current value for `revison`. Other unknown fields are ignored, as in etcd.

use crate::{
    api::{
        codec::scan::Ignored,
        request::{spelling::most_similar, writes::unsupported_parameters},
    },
    base::error::ApiError,
};

/// Field names of one kind of read, and common wrong guesses for them, in lower case and without separators.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadNames(&'static str);

impl ReadNames {
    /// Reads with one response.
    pub(super) const UNARY: ReadNames = ReadNames(
        "key keys rangeend limit revision rev modrevision startrevision sort order sortorder sorttarget serializable \
         keysonly countonly minmodrevision maxmodrevision mincreaterevision maxcreaterevision continue id leaseid \
         linearizable name role password",
    );
    /// Watches, renewals and `observe`.
    pub(super) const STREAM: ReadNames = ReadNames(
        "createrequest cancelrequest key rangeend startrevision startrev revision rev progressnotify filters prevkv \
         watchid fragment id leaseid name",
    );
    /// The kinds of requests on a watch stream.
    pub(super) const WATCH_REQUESTS: ReadNames = ReadNames("createrequest cancelrequest");

    fn resemble(self, name: &str) -> bool {
        let name = name.replace(['_', '-', ' '], "").to_ascii_lowercase();
        most_similar(self.0.split(' '), &name).is_some()
    }

    /// Fails if an ignored part of a request may have been meant to select the result.
    pub(super) fn check(self, part: &Ignored) -> Result<(), ApiError> {
        Err(ApiError::Malformed(match part {
            Ignored::Field(name) if self.resemble(name) => {
                format!("unknown field {name:?}: the read would ignore it, so correct or remove it")
            }
            // Some clients send the empty name for the default value.
            Ignored::EnumName(name) if !name.is_empty() => {
                format!("unknown enum value {name:?}: see /openapi.json for the names")
            }
            Ignored::More => "too many unknown fields: remove them".into(),
            _ => return Ok(()),
        }))
    }

    /// Fails if the query has a field, which takes effect only in the body.
    pub(super) fn check_query(self, query: Option<&str>) -> Result<(), ApiError> {
        match unsupported_parameters(query).find(|name| self.resemble(name)) {
            None => Ok(()),
            Some(name) => Err(ApiError::Malformed(format!(
                "unsupported parameter {name:?}: the read would ignore it, so send all fields in the body"
            ))),
        }
    }
}
