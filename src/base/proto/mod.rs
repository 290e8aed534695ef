//! Protobuf messages, compiled from the project's own .proto files. Names and field numbers are etcd's.
//!
//! The same types are used for requests and responses, for values in the backend file and for commands in the log.
//! Transport and JSON encoding are left to `api`.

#![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated code")]

pub(crate) mod backup;
mod command_batch;
mod copy;
mod extension;
pub(crate) mod profile;
mod secrets;
pub(crate) mod wire;

// One module for each package: `mvccpb`, `authpb`, `leasepb`, `etcdserverpb`, `v3lockpb`, `v3electionpb`, `revgatepb`,
// `peerpb`, `grpc::health::v1`.
include!(concat!(env!("OUT_DIR"), "/packages.rs"));

/// Descriptors of all .proto files, for reflection.
#[cfg(test)]
pub(crate) const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Returns the fields of a message that the API shows.
#[cfg(test)]
pub(crate) fn api_fields(
    fields: impl Iterator<Item = prost_reflect::FieldDescriptor>,
) -> impl Iterator<Item = prost_reflect::FieldDescriptor> {
    fields.filter(|field| field.number() < 20_000)
}
