//! `PageLimit` lets a client ask for many keys at once without knowing the size of their values.

use concur_kv::LazyRange;
use tonic::Status;
use tonic::metadata::MetadataMap;

const HEADER: &str = "concur-optional-page-bytes";

/// The size of the keys and values that a range with a `limit` may return.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageLimit {
    bytes: usize,
}

impl PageLimit {
    /// The limit in a request's metadata, if it has one.
    pub(crate) fn from_metadata(metadata: &MetadataMap) -> Result<Option<Self>, Status> {
        let Some(value) = crate::find_header(metadata.as_ref(), HEADER) else { return Ok(None) };
        match value.to_str().ok().and_then(|text| text.parse().ok()) {
            Some(bytes) => Ok(Some(Self { bytes })),
            None => Err(Status::invalid_argument(format!("concur: {HEADER} must be a number of bytes"))),
        }
    }

    /// Drops the keys that exceed the limit, before their values are loaded. The first key stays, so that every page makes progress.
    pub(crate) fn truncate(self, range: &mut LazyRange) {
        let mut stored_values = range.stored.iter().peekable();
        let mut bytes = 0;
        let excess = range.answer.kvs.iter().enumerate().position(|(index, kv)| {
            let stored_value = stored_values.next_if(|(stored_index, _)| *stored_index == index);
            bytes += kv.key.len() + stored_value.map_or(kv.value.len(), |(_, value)| value.bytes());
            index > 0 && bytes > self.bytes
        });

        if let Some(key_count) = excess {
            range.answer.kvs.truncate(key_count);
            range.stored.retain(|(index, _)| *index < key_count);
            range.answer.more = true;
        }
    }
}
