//! The API's messages in the JSON mapping of etcd's gateway.

use bytes::Bytes;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use super::error::{ClientError, StatusBody};
use crate::{
    api::{JsonMessage, JsonValue, read_message},
    base::proto::{
        etcdserverpb::{
            Compare, PutRequest, RangeRequest, TxnRequest,
            compare::{CompareTarget, TargetUnion},
            request_op::Request,
        },
        mvccpb::{Event, KeyValue, event::EventType},
    },
    service::simple_txn::operation,
};

pub(in crate::cli) fn encode(message: &impl JsonMessage) -> Bytes {
    let mut text = Vec::new();
    JsonValue::write(message, &mut text);
    text.into()
}

/// Decodes a response. Unlike a request, it must be exactly one JSON value.
pub(super) fn decode<M: JsonMessage>(text: &[u8]) -> Result<M, ClientError> {
    #[derive(Deserialize)]
    struct Response {
        header: Option<IgnoredAny>,
    }
    // All fields have defaults, so the `{}` of another server would pass for an empty folder.
    match serde_json::from_slice(text)? {
        Response { header: Some(_) } => decode_value(text),
        Response { header: None } => Err(ClientError::InvalidResponse("it has no header".into())),
    }
}

fn decode_value<M: JsonMessage>(value: &[u8]) -> Result<M, ClientError> {
    read_message(value)
        .map_err(|error| ClientError::InvalidResponse(error.to_string().replace("malformed request: ", "")))
}

/// Decodes a line of a stream of responses. A valid line has either a message or an error.
pub(in crate::cli) fn decode_line<M: JsonMessage>(text: &[u8]) -> Result<(Option<M>, Option<StatusBody>), ClientError> {
    #[derive(Deserialize)]
    struct Line<'a> {
        #[serde(borrow)]
        result: Option<&'a RawValue>,
        error: Option<StatusBody>,
    }
    let Line { result, error } = serde_json::from_slice(text)?;
    Ok((result.map(|result| decode_value(result.get().as_bytes())).transpose()?, error))
}

/// Returns a transaction that writes a key if it is at `revision`, and otherwise reads it. A missing key is at
/// revision 0.
pub(in crate::cli) fn put_if(put: PutRequest, revision: Option<i64>) -> TxnRequest {
    let compare = revision.map(|revision| {
        let (target, operand) = match revision {
            0 => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
            _ => (CompareTarget::Mod, TargetUnion::ModRevision(revision)),
        };
        Compare { key: put.key.clone(), target: target.into(), target_union: Some(operand), ..Default::default() }
    });
    TxnRequest {
        compare: Vec::from_iter(compare),
        failure: vec![operation(Request::RequestRange(RangeRequest { key: put.key.clone(), ..Default::default() }))],
        success: vec![operation(Request::RequestPut(put))],
    }
}

/// A change of a key.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Change {
    pub(in crate::cli) is_deletion: bool,
    /// The entry after the change. After a deletion, only the key and the revision of the deletion are set.
    pub(in crate::cli) entry: KeyValue,
}

impl Change {
    /// Returns the name of the command that makes such a change.
    pub(in crate::cli) fn command(&self) -> &'static str {
        if self.is_deletion { "del" } else { "put" }
    }
}

impl From<Event> for Change {
    fn from(event: Event) -> Change {
        Change { is_deletion: event.r#type() == EventType::Delete, entry: event.kv.unwrap_or_default() }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::base::proto::etcdserverpb::{RangeResponse, WatchResponse};

    #[test]
    fn decodes_numbers_as_text_and_omitted_fields() {
        let text = br#"{"header":{"revision":"7"},"kvs":[{"key":"YQ==","mod_revision":"3","version":2}],"count":"1"}"#;
        let response: RangeResponse = decode(text).unwrap();
        let entry = &response.kvs[0];
        assert_eq!((response.header.unwrap().revision, response.count, response.more), (7, 1, false));
        assert_eq!((&entry.key[..], &entry.value[..], entry.mod_revision, entry.version), (&b"a"[..], &b""[..], 3, 2));
        let watch = br#"{"header":{},"events":[{"type":"DELETE","kv":{"key":"YQ==","mod_revision":"4"}},{"kv":{"key":"Yg=="}}]}"#;
        let watch: WatchResponse = decode(watch).unwrap();
        assert_eq!(Vec::from_iter(watch.events.into_iter().map(|event| Change::from(event).command())), ["del", "put"]);
    }

    #[test]
    fn rejects_a_response_that_is_not_one_message() {
        for text in ["", "<html>", "{} {}", "7", "null", "{}", r#"{"header":{},"count":"many"}"#] {
            let error = decode::<RangeResponse>(text.as_bytes()).unwrap_err().to_string();
            assert!(
                error.starts_with("the member sent an invalid response: ") && !error.contains("request"),
                "{error}"
            );
        }
    }
}
