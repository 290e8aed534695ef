//! Generates the OpenAPI document from the routes, their descriptions, the schemas of their messages, and the errors.

use std::collections::BTreeMap;

use hyper::StatusCode;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use serde_json_lenient::{Map, Value, json};

use super::{
    schemas::{Direction, Schemas, reference},
    texts::Texts,
};
use crate::{
    api::codec::reply,
    base::{
        error::{ApiError, Code},
        proto::DESCRIPTORS,
    },
};

/// HTTP statuses with which any call can fail. Statuses without a matching error are ignored.
const COMMON_STATUSES: [u16; 7] = [400, 401, 403, 429, 500, 503, 504];

/// The generated document, with the schemas that it uses.
pub(super) struct Made<'t> {
    pub(super) document: Value,
    pub(super) schemas: Schemas<'t>,
}

/// An RPC with its paths.
pub(crate) struct Route {
    pub(crate) rpc: MethodDescriptor,
    pub(crate) paths: Vec<String>,
}

/// Returns all RPCs for which the .proto files define a path.
pub(crate) fn routes() -> Vec<Route> {
    let pool = DescriptorPool::decode(DESCRIPTORS).unwrap();
    let http = pool.get_extension_by_name("google.api.http").unwrap();
    let rpcs = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let routes = rpcs.map(|rpc| {
        let paths = paths(rpc.options().get_extension(&http).as_message().unwrap());
        Route { rpc, paths }
    });
    routes.filter(|route| !route.paths.is_empty()).collect()
}

fn paths(rule: &DynamicMessage) -> Vec<String> {
    let own = rule.get_field_by_name("post").unwrap().as_str().unwrap().to_owned();
    let more = rule.get_field_by_name("additional_bindings").unwrap();
    let more = more.as_list().unwrap().iter().flat_map(|rule| paths(rule.as_message().unwrap()));
    std::iter::once(own).filter(|path| !path.is_empty()).chain(more).collect()
}

/// Returns the key of a route in [`Texts::operations`].
fn key(route: &Route) -> String {
    format!("{}/{}", route.rpc.parent_service().full_name(), route.rpc.name())
}

pub(super) fn make(texts: &Texts) -> Made<'_> {
    let mut schemas = Schemas::new(texts);
    let routes = routes();
    for Route { rpc, .. } in &routes {
        schemas.reach(Direction::Request, &rpc.input());
        schemas.reach(Direction::Response, &rpc.output());
    }
    let errors = errors();
    let mut paths = Map::new();
    for route in &routes {
        for (index, path) in route.paths.iter().enumerate() {
            let operation = operation(route, index, texts, &schemas, &errors);
            paths.insert(path.clone(), json!({ "post": operation }));
        }
    }
    let frame = &texts.frame;
    paths.extend(texts.plain["paths"].as_object().unwrap().clone());
    paths.extend(frame["paths"].as_object().unwrap().clone());
    let mut all = schemas.all();
    all.extend(error_schemas());
    all.extend(texts.plain["schemas"].as_object().unwrap().clone());
    let mut parameters = frame["parameters"].as_object().unwrap().clone();
    parameters.extend(frame["sideParameters"].as_object().unwrap().clone());
    let mut responses = error_responses(&errors);
    responses.extend(frame["sideResponses"].as_object().unwrap().clone());
    responses.extend(texts.plain["responses"].as_object().unwrap().clone());
    let document = json!({
        "openapi": "3.1.0",
        "info": info(frame),
        "servers": [{"url": ".", "description": "The member that served this document."}],
        "security": [{}, {"token": []}, {"certificate": []}],
        "tags": tags(frame, &routes),
        "paths": paths,
        "components": {
            "securitySchemes": frame["securitySchemes"],
            "parameters": parameters,
            "responses": responses,
            "schemas": all,
        },
    });
    Made { document, schemas }
}

fn info(frame: &Value) -> Value {
    let mut info = frame["info"].clone();
    let paragraphs: Vec<&str> =
        info["description"].as_array().unwrap().iter().map(|text| text.as_str().unwrap()).collect();
    info["description"] = paragraphs.join("\n\n").into();
    info["version"] = env!("CARGO_PKG_VERSION").into();
    info
}

/// Returns the tags that are used, in the order of `frame`.
fn tags(frame: &Value, routes: &[Route]) -> Vec<Value> {
    let used = |service: &str| {
        matches!(service, "side" | "plain")
            || routes.iter().any(|route| route.rpc.parent_service().full_name() == service)
    };
    let tags = frame["tags"].as_object().unwrap().iter().filter(|(service, _)| used(service));
    tags.map(|(_, tag)| json!({"name": tag[0], "description": tag[1]})).collect()
}

fn operation(
    route: &Route,
    path_index: usize,
    texts: &Texts,
    schemas: &Schemas<'_>,
    errors: &BTreeMap<u16, Vec<ApiError>>,
) -> Value {
    let rpc = &route.rpc;
    let key = key(route);
    let text = texts.operations.get(&key).unwrap_or_else(|| panic!("no texts for {key}"));
    let mut description = Texts::description(text);
    if path_index > 0 {
        description = format!("The same as `{}`. {description}", route.paths[0]);
    }
    let alias = if path_index > 0 { "Alias" } else { "" };
    let request = schemas.reference(Direction::Request, &rpc.input());
    let body = match rpc.is_client_streaming() {
        true => "The request, or several, one after another.",
        false => "The request. No body is the empty object.",
    };
    json!({
        "operationId": format!("{}{alias}", rpc.name()),
        "tags": [texts.frame["tags"][rpc.parent_service().full_name()][0]],
        "summary": text["summary"],
        "description": description,
        "parameters": [{"$ref": "#/components/parameters/GrpcTimeout"}],
        "requestBody": {
            "description": body,
            "content": {"application/json": {"schema": request, "example": text["request"]}},
        },
        "responses": responses(rpc, text, schemas, errors),
    })
}

fn responses(
    rpc: &MethodDescriptor,
    text: &Value,
    schemas: &Schemas<'_>,
    errors: &BTreeMap<u16, Vec<ApiError>>,
) -> Map<String, Value> {
    let response = schemas.reference(Direction::Response, &rpc.output());
    let streams = rpc.is_server_streaming();
    let well = if streams {
        json!({
            "description": "One JSON object a line, as things happen; the last is an error if the stream ends badly.",
            "content": {"application/json": {
                "schema": {"oneOf": [
                    {
                        "type": "object", "required": ["result"], "additionalProperties": false,
                        "properties": {"result": response, "warning": warning()},
                    },
                    reference("StreamError"),
                ]},
                "example": {"result": Texts::answer(text)},
            }},
        })
    } else {
        json!({
            "description": "The answer.",
            "content": {"application/json": {"schema": response, "example": Texts::answer(text)}},
        })
    };
    let mut responses = Map::from_iter([("200".to_owned(), well)]);
    let own = text["statuses"].as_array().into_iter().flatten().map(|status| status.as_u64().unwrap());
    let mut statuses: Vec<u16> = own.map(|status| status.try_into().unwrap()).collect();
    statuses.extend(COMMON_STATUSES);
    statuses.sort_unstable();
    for status in statuses.into_iter().filter(|status| errors.contains_key(status)) {
        let name = response_name(status, streams);
        responses.insert(status.to_string(), json!({"$ref": format!("#/components/responses/{name}")}));
    }
    responses
}

/// Returns false for the errors of gRPC's health service, of the plain API, which has its own form, and of peers.
pub(super) fn reaches_json_clients(error: &ApiError) -> bool {
    use ApiError::*;
    !matches!(error, IdempotencyMismatch | IdempotencyTableFull | RequestExpired)
        && !matches!(error, SourceMissing(_) | SourceLeased(_) | SourceLeaseEnded(_) | DestinationExists(_))
        && !matches!(error, CopyTooLarge { .. } | CopyExceedsMemory { .. } | CopyOutgrown)
        && !matches!(error, UnknownService | Forbidden(_) | NotANumber(_) | Overflow(_) | Replaced | MemberRemoved)
}

/// Returns all errors by HTTP status. Errors with a variable text have a realistic example.
fn errors() -> BTreeMap<u16, Vec<ApiError>> {
    let mut errors: BTreeMap<u16, Vec<ApiError>> = BTreeMap::new();
    for (error, ..) in reply::tests::table() {
        let error = match error {
            _ if !reaches_json_clients(&error) => continue,
            ApiError::NotServed(_) => {
                ApiError::NotServed("only clients on the machine of this member are served".into())
            }
            ApiError::Malformed(_) => ApiError::Malformed("malformed request: malformed base64 at byte 7".into()),
            ApiError::Unimplemented(_) => ApiError::Unimplemented("not to be had here".into()),
            ApiError::DefragmentFailed(_) => ApiError::DefragmentFailed("no space left on device".into()),
            ApiError::WatchRefused(_) => {
                ApiError::WatchRefused("rpc error: code = PermissionDenied desc = etcdserver: permission denied".into())
            }
            ApiError::DataLoss(_) => ApiError::DataLoss("page 17 is damaged".into()),
            ApiError::Internal(_) => ApiError::Internal("a task ended early".into()),
            other => other,
        };
        errors.entry(error.http_status()).or_default().push(error);
    }
    errors
}

/// Returns the schema of the warning that each message of a stream can carry.
fn warning() -> Value {
    json!({"type": "string", "description": "The parts of a request that had no effect."})
}

fn response_name(status: u16, streams: bool) -> String {
    // 499 is the only status that no standard names.
    let reason = StatusCode::from_u16(status).unwrap().canonical_reason().unwrap_or("Client Closed Request");
    let text = reason.replace(' ', "");
    format!("{text}{}", if streams { "OnStream" } else { "" })
}

fn error_responses(errors: &BTreeMap<u16, Vec<ApiError>>) -> Map<String, Value> {
    let mut responses = Map::new();
    for (status, errors) in errors {
        for streams in [false, true] {
            let schema = match streams {
                true => json!({"oneOf": [reference("StreamError"), reference("Error")]}),
                false => reference("Error"),
            };
            let mut lines: Vec<String> =
                errors.iter().map(|error| format!("- code {}: {error}", error.code().number())).collect();
            lines.sort_unstable();
            let examples = errors.iter().map(|error| (variant(error), json!({"value": body(error, streams)})));
            let response = json!({
                "description": format!("It failed, with one of:\n\n{}", lines.join("\n")),
                "content": {"application/json": {"schema": schema, "examples": Map::from_iter(examples)}},
            });
            responses.insert(response_name(*status, streams), response);
        }
    }
    responses
}

/// Returns the name of an error's variant.
fn variant(error: &ApiError) -> String {
    format!("{error:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// Returns the response body that the server sends for an error.
fn body(error: &ApiError, streams: bool) -> Value {
    let mut text = Vec::new();
    if streams {
        reply::write_stream_error(&mut text, error, None);
    } else {
        text = reply::error_body(error);
    }
    serde_json_lenient::from_slice(&text).unwrap()
}

fn error_schemas() -> [(String, Value); 3] {
    let codes: Vec<u8> = Code::ALL.iter().map(|code| code.number()).collect();
    let lines: Vec<String> = Code::ALL
        .iter()
        .map(|code| format!("- {} {}: status {}", code.number(), code.name(), code.http_status()))
        .collect();
    let code = json!({
        "type": "integer",
        "enum": codes,
        "description": format!("gRPC's codes, and the statuses they come with:\n\n{}", lines.join("\n")),
    });
    let message = "What went wrong, in etcd's words.";
    let advice = "The limit that the request has exceeded, and its flag.";
    let error = json!({
        "type": "object",
        "description": "Why a call failed.",
        "required": ["error", "code", "message"],
        "additionalProperties": false,
        "properties": {
            "error": {"type": "string", "description": "The same as `message`: older gateways had only this."},
            "code": reference("Code"),
            "message": {"type": "string", "description": message},
            "details": {"type": "array", "items": {"type": "object"}, "description": "More about it, when there is more."},
            "advice": {"type": "string", "description": advice},
            "compact_revision": {
                "type": "string",
                "format": "int64",
                "description": "With status 410: the first revision that can be read.",
            },
        },
    });
    let mut stream_error = json!({
        "type": "object",
        "description": "Why a stream failed: its last line.",
        "required": ["error"],
        "additionalProperties": false,
        "properties": {"error": {
            "type": "object",
            "required": ["grpc_code", "http_code", "message", "http_status", "code"],
            "additionalProperties": false,
            "properties": {
                "grpc_code": reference("Code"),
                "http_code": {"type": "integer", "description": "The status it would have had as a call."},
                "message": {"type": "string", "description": message},
                "http_status": {"type": "string", "description": "That status in words."},
                "code": reference("Code"),
                "advice": {"type": "string", "description": advice},
                "details": {"type": "array", "items": {"type": "object"}, "description": "More about it, when there is more."},
            },
        }},
    });
    stream_error["properties"]["warning"] = warning();
    [("Code".into(), code), ("Error".into(), error), ("StreamError".into(), stream_error)]
}
