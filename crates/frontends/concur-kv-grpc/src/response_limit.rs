//! `ResponseLimit` lets a client that reads many keys at once refuse a large answer, and read them singly.

use crate::not_applied;
use concur_kv::RESPONSE_BYTES_MAX;
use tonic::Status;
use tonic::metadata::MetadataMap;

const HEADER: &str = "concur-response-bytes-max";

/// The size that a client allows for the answer to a read.
#[derive(Debug, Clone, Copy)]
pub struct ResponseLimit {
    bytes: usize,
}

impl ResponseLimit {
    /// The limit in a request's metadata, if it has one.
    ///
    /// # Errors
    ///
    /// If it is not a number.
    pub fn from_metadata(metadata: &MetadataMap) -> Result<Option<Self>, Status> {
        let Some(value) = metadata.get(HEADER) else { return Ok(None) };
        match value.to_str().ok().and_then(|text| text.parse::<usize>().ok()) {
            Some(bytes) => Ok(Some(Self { bytes: bytes.min(RESPONSE_BYTES_MAX) })),
            None => Err(not_applied(Status::invalid_argument(format!("concur: {HEADER} must be a number of bytes")))),
        }
    }

    /// The limit, which is at most the member's own.
    pub fn bytes(self) -> usize {
        self.bytes
    }

    /// The refusal of a larger answer.
    pub fn exceeded_status(self) -> Status {
        let message = format!("concur: the response exceeds {} bytes ({HEADER}); read fewer keys at a time", self.bytes);
        not_applied(Status::out_of_range(message))
    }
}
