//! Converts between gRPC metadata and its form in a pipeline.

use crate::concur::v1::{CallMetadata, MetadataEntry};
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue};
use tonic::metadata::MetadataMap;

impl From<&MetadataMap> for CallMetadata {
    fn from(metadata: &MetadataMap) -> Self {
        let headers = metadata.as_ref().iter();
        Self {
            entries: headers
                .map(|(name, value)| MetadataEntry { name: name.as_str().into(), value: value.as_bytes().to_vec().into() })
                .collect(),
        }
    }
}

impl CallMetadata {
    /// Returns `headers` followed by these entries, or `None` if an entry is not a valid header.
    pub fn append_to(&self, mut headers: HeaderMap) -> Option<MetadataMap> {
        for MetadataEntry { name, value } in &self.entries {
            headers.try_append(HeaderName::from_bytes(name.as_bytes()).ok()?, HeaderValue::from_bytes(value).ok()?).ok()?;
        }
        Some(MetadataMap::from_headers(headers))
    }
}
