//! Descriptions and examples for the OpenAPI document, from the files in `openapi/`.

use serde_json_lenient::{Map, Value, json};

const OPERATIONS: &str = include_str!("../../../../openapi/operations.json");
const FIELDS: &str = include_str!("../../../../openapi/fields.json");
const FRAME: &str = include_str!("../../../../openapi/frame.json");
const PLAIN: &str = include_str!("../../../../openapi/plain.json");

/// The parsed files.
pub(super) struct Texts {
    /// Texts of RPCs by service and method, such as `etcdserverpb.KV/Range`.
    pub(super) operations: Map<String, Value>,
    /// Descriptions by message and field. The entry `*` applies to the fields of all messages.
    fields: Value,
    /// Parts of the document that are not generated from the schema.
    pub(super) frame: Value,
    /// Paths, responses and schemas of the plain HTTP API.
    pub(super) plain: Value,
}

impl Texts {
    pub(super) fn read() -> Texts {
        Texts {
            operations: serde_json_lenient::from_str(OPERATIONS).unwrap(),
            fields: serde_json_lenient::from_str(FIELDS).unwrap(),
            frame: serde_json_lenient::from_str(FRAME).unwrap(),
            plain: serde_json_lenient::from_str(PLAIN).unwrap(),
        }
    }

    /// Returns the description of a message.
    pub(super) fn message(&self, message: &str) -> &str {
        self.fields[message][""].as_str().unwrap_or_else(|| panic!("no text for the message {message}"))
    }

    /// Returns the description of a field.
    pub(super) fn field(&self, message: &str, field: &str) -> &str {
        let own = self.fields[message][field].as_str();
        let text = own.or_else(|| self.fields["*"][field].as_str());
        text.unwrap_or_else(|| panic!("no text for the field {message}.{field}"))
    }

    /// Returns the description of an operation: what it does, and a list of unexpected properties.
    pub(super) fn description(operation: &Value) -> String {
        let mut text = operation["does"].as_str().unwrap().to_owned();
        for surprise in operation["surprises"].as_array().unwrap() {
            let separator = if text.contains("\n\n- ") { "\n- " } else { "\n\n- " };
            text += &format!("{separator}{}", surprise.as_str().unwrap());
        }
        text
    }

    /// Returns the example response of an operation. If the operation has a revision (`at`), adds a header with it.
    pub(super) fn answer(operation: &Value) -> Value {
        let mut answer = Map::new();
        if let Some(revision) = operation.get("at").and_then(Value::as_u64) {
            answer.insert("header".into(), header(revision));
        }
        answer.extend(operation["response"].as_object().unwrap().clone());
        Value::Object(answer)
    }
}

/// Returns a response header. Revision 0 is omitted, as in real responses.
fn header(revision: u64) -> Value {
    let mut header = json!({"cluster_id": "14841639068965178418", "member_id": "10276657743932975437"});
    if revision > 0 {
        header["revision"] = revision.to_string().into();
    }
    header["raft_term"] = "2".into();
    header
}
