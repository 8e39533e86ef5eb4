//! The status API type for a chunk of a worker's log.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Part of a worker's log, at most 64 KiB.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogPart {
    /// The log text. Invalid UTF-8 is replaced.
    pub text: String,
    /// The byte offset of this part in the log.
    pub offset: u64,
    /// Pass this as `offset` to read the next part.
    pub next: u64,
    /// The size of the whole log in bytes, at the time of reading.
    pub length: u64,
    /// Whether the worker has exited, so that the log no longer grows.
    pub is_complete: bool,
}

impl From<v1::LogPart> for LogPart {
    fn from(part: v1::LogPart) -> Self {
        Self {
            text: String::from_utf8_lossy(&part.bytes).into_owned(),
            offset: part.offset,
            next: part.offset + part.bytes.len() as u64,
            length: part.length,
            is_complete: part.is_complete,
        }
    }
}
