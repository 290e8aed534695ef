//! Responses of any size to range requests, in any format.

mod body;
mod pieces;

pub(crate) use self::{
    body::{EncodedResponse, read, response_bytes, whole},
    pieces::{pieces, respond},
};
#[cfg(test)]
pub(crate) use self::{
    body::{FirstPart, RangeBody},
    pieces::{StreamResources, range_pieces},
};
