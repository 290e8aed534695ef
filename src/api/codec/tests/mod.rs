//! Tests of the JSON mapping and of the splitter.

#![allow(clippy::unwrap_used, reason = "tests")]

mod agreement;
mod rules;
mod spellings;
mod splitting;
mod strategies;

use prost_reflect::{DescriptorPool, MessageDescriptor};

use crate::base::proto::DESCRIPTORS;

fn descriptor(full_name: &str) -> MessageDescriptor {
    DescriptorPool::decode(DESCRIPTORS).unwrap().get_message_by_name(full_name).unwrap()
}
