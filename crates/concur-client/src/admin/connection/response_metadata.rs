//! [`ResponseMetadata`] describes a response of either API in one form.

use crate::{Stamp, Store, WatchCursor};
use concur_base::Level;
use concur_kv::Revision;
use concur_proto::etcdserverpb::ResponseHeader;
use tonic::metadata::MetadataMap;

/// The metadata that carries a read token, in requests and responses of etcd's API.
pub(in crate::admin) const TOKEN_METADATA_KEY: &str = "concur-token";
/// The response metadata that lists the members that have not confirmed a write.
const UNCONFIRMED_METADATA_KEY: &str = "concur-unconfirmed";

/// How a request of a [`StoreClient`](crate::admin::StoreClient) was served, and by which member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ResponseMetadata {
    /// The level of a read. A write has the level `strong`.
    pub level: Level,
    /// The revision of the response.
    pub revision: Revision,
    /// The ID of the responding member; see [`StoreClient::member_name`](crate::admin::StoreClient::member_name).
    pub member_id: u64,
    /// The member's term. Only etcd's API reports it.
    pub term: Option<u64>,
    /// The member's position and region. Only the native API reports them.
    pub stamp: Option<Stamp>,
    /// The text of a [`ReadToken`](crate::ReadToken) that covers the response, or empty if the server has issued none.
    pub token: String,
    /// The members that have not confirmed a write, if the namespace's execution is `everywhere`.
    pub unconfirmed: Option<Vec<String>>,
    /// The position of a read, for [`Watch::after`](crate::Watch::after). Only the native API reports it.
    pub cursor: Option<WatchCursor>,
}

impl ResponseMetadata {
    pub(in crate::admin) fn from_native(store: &Store, revision: Revision, stamp: Stamp) -> Self {
        let token = store.client().token().to_string();
        Self { level: stamp.level, revision, member_id: stamp.node, term: None, stamp: Some(stamp), token, unconfirmed: None, cursor: None }
    }

    pub(in crate::admin) fn from_etcd(level: Level, header: Option<&ResponseHeader>, metadata: &MetadataMap) -> Self {
        let header = header.cloned().unwrap_or_default();
        let text_of = |key: &str| metadata.get(key).and_then(|value| value.to_str().ok());
        Self {
            level,
            revision: Revision(header.revision),
            member_id: header.member_id,
            term: Some(header.raft_term),
            stamp: None,
            token: text_of(TOKEN_METADATA_KEY).unwrap_or_default().to_owned(),
            unconfirmed: text_of(UNCONFIRMED_METADATA_KEY).map(decode_names),
            cursor: None,
        }
    }
}

/// Splits a list of percent-encoded names at its commas.
fn decode_names(list: &str) -> Vec<String> {
    let decode = |name: &str| percent_encoding::percent_decode_str(name).decode_utf8_lossy().into_owned();
    list.split_terminator(',').map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unconfirmed_members(list: Option<&str>) -> Option<Vec<String>> {
        let mut metadata = MetadataMap::new();
        if let Some(list) = list {
            metadata.insert(UNCONFIRMED_METADATA_KEY, list.parse().unwrap());
        }
        ResponseMetadata::from_etcd(Level::Strong, None, &metadata).unconfirmed
    }

    #[test]
    fn empty_list_of_unconfirmed_members_differs_from_no_list() {
        assert_eq!(unconfirmed_members(None), None);
        assert_eq!(unconfirmed_members(Some("")), Some(Vec::new()));
        assert_eq!(unconfirmed_members(Some("n1,a%2Cb")).unwrap(), ["n1", "a,b"]);
    }
}
