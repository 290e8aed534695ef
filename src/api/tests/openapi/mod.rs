//! Generates the OpenAPI document from the .proto files and the texts in `openapi/`, and compares it with the file that
//! is served. `REVGATE_UPDATE_OPENAPI=1 cargo test --lib openapi` writes the file.
//!
//! `serde_json_lenient` keeps the order of fields, which readers and generated clients depend on. That feature of
//! `serde_json` would also change the JSON of the program under test.

pub(crate) mod document;
mod schemas;
mod texts;

use crate::base::proto::api_fields;
use std::{collections::BTreeSet, fs, path::Path};

use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use serde_json_lenient::Value;

use self::{
    document::{Route, make, routes},
    schemas::enum_name,
    texts::Texts,
};
use crate::{
    api::{codec::reply, operator::OPENAPI_DOCUMENT as DOCUMENT},
    base::error::Code,
};

fn document() -> Value {
    serde_json_lenient::from_str(DOCUMENT).unwrap()
}

#[test]
fn the_openapi_document_is_up_to_date() {
    let texts = Texts::read();
    let mut made = serde_json_lenient::to_string_pretty(&make(&texts).document).unwrap();
    made.push('\n');
    if std::env::var_os("REVGATE_UPDATE_OPENAPI").is_some() {
        fs::write(Path::new(env!("CARGO_MANIFEST_DIR")).join("openapi/revgate.json"), made).unwrap();
        return;
    }
    let differing = DOCUMENT.lines().zip(made.lines()).position(|(is, should)| is != should);
    assert!(
        DOCUMENT == made,
        "openapi/revgate.json differs from what the code says, first after line {differing:?}; \
         REVGATE_UPDATE_OPENAPI=1 cargo test --lib openapi writes it anew"
    );
}

#[test]
fn documents_exactly_the_paths_that_exist() {
    let document = document();
    let paths: BTreeSet<&str> = document["paths"].as_object().unwrap().keys().map(String::as_str).collect();
    let routes = routes();
    let mut expected: BTreeSet<&str> = routes.iter().flat_map(|route| &route.paths).map(String::as_str).collect();
    expected.extend(["/version", "/health", "/metrics", "/livez", "/livez/{check}", "/readyz", "/readyz/{check}"]);
    expected.extend(["/debug/watchers", "/debug/pipeline", "/debug/cluster", "/debug/usage", "/openapi.json"]);
    expected.extend(["/migration", "/migration/finish", "/migration/abort", "/upgrade/finish"]);
    expected.extend(["/kv", "/kv/{key}", "/kv/{folder}/", "/lock", "/lock/{name}", "/revision"]);
    expected.extend(["/quota", "/quota/{prefix}", "/revgate.mjs"]);
    assert_eq!(paths, expected);
    for route in &routes {
        for path in &route.paths {
            let operation = &document["paths"][path]["post"];
            for part in ["operationId", "summary", "description"] {
                assert!(!operation[part].as_str().unwrap().is_empty(), "{path}: {part}");
            }
        }
    }
    let ids: Vec<&str> = document["paths"].as_object().unwrap().values().filter_map(operation_id).collect();
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), paths.len(), "{ids:?}");
}

fn operation_id(path: &Value) -> Option<&str> {
    path.as_object()?.values().next()?["operationId"].as_str()
}

#[test]
fn documents_every_field_enum_and_error() {
    let texts = Texts::read();
    let made = make(&texts);
    let schemas = &document()["components"]["schemas"];
    let mut fields = 0;
    for (direction, name, message) in made.schemas.messages() {
        let properties = schemas[&name]["properties"].as_object().unwrap();
        let named: Vec<String> = api_fields(message.fields()).map(|field| field.name().to_owned()).collect();
        assert_eq!(properties.keys().cloned().collect::<Vec<_>>(), named, "{name}");
        fields += named.len();
        for field in api_fields(message.fields()) {
            let Kind::Enum(names) = field.kind() else { continue };
            let schema = schemas[enum_name(direction, &names)].to_string();
            for value in names.values() {
                assert!(schema.contains(&format!("\"{}\"", value.name())), "{name}.{}: {}", field.name(), value.name());
            }
        }
    }
    assert!(fields > 100, "only {fields} fields were looked at");
    let code = schemas["Code"]["description"].as_str().unwrap();
    for known in Code::ALL {
        assert!(code.contains(&format!("- {} {}: status {}", known.number(), known.name(), known.http_status())));
    }
    let responses = document()["components"]["responses"].to_string();
    let errors = reply::tests::table().into_iter().filter(|(error, ..)| document::reaches_json_clients(error));
    for (error, _, _, message) in errors {
        // For errors with a variable text, the document contains another example.
        let fixed =
            message.len() > 5 && !message.contains('"') && !message.ends_with(" x") && !message.ends_with(": x");
        assert!(!fixed || responses.contains(message), "{error:?}");
    }
}

/// Detects descriptions that belong to no route. A route without a description already fails when the document is
/// generated.
#[test]
fn describes_only_methods_of_the_schema() {
    let texts = Texts::read();
    let known: BTreeSet<String> = routes()
        .iter()
        .map(|Route { rpc, .. }| format!("{}/{}", rpc.parent_service().full_name(), rpc.name()))
        .collect();
    let documented: BTreeSet<String> = texts.operations.keys().cloned().collect();
    assert_eq!(documented, known);
}

#[test]
fn examples_are_valid_messages() {
    let texts = Texts::read();
    for Route { rpc, .. } in routes() {
        let name = format!("{}/{}", rpc.parent_service().full_name(), rpc.name());
        let text = &texts.operations[&name];
        read_strictly(&rpc.input(), &text["request"], &name);
        let answer = Texts::answer(text);
        // Examples must look like real responses: fields in declared order, and no empty fields.
        let written = read_strictly(&rpc.output(), &answer, &name);
        assert_eq!(written, answer.to_string(), "{name}");
    }
}

/// Reads an example with prost-reflect, which rejects unknown fields, and writes it again.
fn read_strictly(message: &MessageDescriptor, example: &Value, name: &str) -> String {
    let read = DynamicMessage::deserialize(message.clone(), example.clone());
    let read = read.unwrap_or_else(|error| panic!("{name}: {error} in {example}"));
    let mut written = serde_json_lenient::Serializer::new(Vec::new());
    read.serialize_with_options(&mut written, &SerializeOptions::new().use_proto_field_name(true)).unwrap();
    String::from_utf8(written.into_inner()).unwrap()
}
