//! Concur's additional read levels for etcd clients. The request metadata selects a level, and the response metadata returns a read token.
//!
//! | metadata | in a request | in its response |
//! | --- | --- | --- |
//! | `concur-level` | `bounded=2s`, `causal`, `monotonic`, `read-your-writes`, … | the level served |
//! | `concur-token` | the token from an earlier response | that token, extended to cover this response |
//! | `concur-revalidate` | in a range, the revision of an earlier read | |
//! | `concur-history` | | a number that changes when the namespace is restored or recovered |
//! | `concur-local-reads` | | `true` after a range in a namespace with local reads |
//!
//! Only the KV service uses these headers. The member waits until its state satisfies the level, reads, and then reports its applied
//! position. A token may therefore cover slightly more than the response, but never less.
//!
//! A request with different levels is served at `strong`, which satisfies them all, and several tokens are merged. In a transaction or a
//! streamed range, a level applies only to a read that is marked `serializable`.
//!
//! A level that needs a token is served at `strong` if the request has no `concur-token`. An empty one stands for a client that keeps a
//! token, and has read and written nothing yet.
//!
//! A [revalidated](concur_kv::Query::Revalidate) range has no keys and no count. A server that ignores the header reports its current
//! revision, which never wrongly confirms the earlier read.

use super::errors::token_rejection_status;
use super::{Etcd, RequestContext, rejection_status};
use concur_base::{ErrorCause, Level, ReadToken};
use concur_kv::Revision;
use concur_node::handle::TokenRequest;
use concur_proto::cause::CauseMetadata;
use http::HeaderValue;
use std::time::Instant;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Response, Status};

pub(crate) const LEVEL_HEADER: &str = "concur-level";
pub(crate) const TOKEN_HEADER: &str = "concur-token";
pub(crate) const REVALIDATE_HEADER: &str = "concur-revalidate";
const HISTORY_HEADER: &str = "concur-history";
const LOCAL_READS_HEADER: &str = "concur-local-reads";

/// The read level and read token in a request's metadata.
#[derive(Default)]
pub(super) struct ReadMetadata {
    level: Option<Level>,
    token: ReadToken,
    revalidated_revision: Option<Revision>,
}

impl ReadMetadata {
    /// Returns `None` if the metadata has none of these headers.
    pub(super) fn from_metadata(metadata: &MetadataMap) -> Result<Option<Self>, Status> {
        let mut found: Option<Self> = None;
        let mut has_token = false;
        for (name, value) in metadata.as_ref() {
            match name.as_str() {
                LEVEL_HEADER => {
                    let expected = "concur-level: expected one of strong, bounded=2s, causal, monotonic, read-your-writes, eventual";
                    let (level, found) = (parse_header(value, expected)?, found.get_or_insert_default());
                    found.level = Some(if found.level.is_none_or(|earlier| earlier == level) { level } else { Level::Strong });
                }
                REVALIDATE_HEADER => {
                    let revision = parse_header(value, "concur-revalidate: expected the revision of an earlier read")?;
                    found.get_or_insert_default().revalidated_revision = Some(Revision(revision));
                }
                TOKEN_HEADER => {
                    has_token = true;
                    let token = parse_header(value, "concur-token: the token is damaged; send it back unmodified")?;
                    found
                        .get_or_insert_default()
                        .token
                        .merge_response(&token)
                        .map_err(|mismatch| ErrorCause::HistoryMismatch.attach(Status::data_loss(mismatch.to_string())))?;
                }
                _ => {}
            }
        }

        if !has_token && let Some(found) = &mut found {
            found.level = found.level.map(Level::without_token);
        }
        Ok(found)
    }

    /// The revision of the earlier read that a range revalidates.
    pub(super) fn revalidated_revision(&self) -> Option<Revision> {
        self.revalidated_revision
    }

    /// The requested read level.
    pub(super) fn level(&self) -> Option<Level> {
        self.level
    }
}

fn parse_header<T: std::str::FromStr>(value: &HeaderValue, error_message: &str) -> Result<T, Status> {
    let parsed = value.to_str().ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| Status::invalid_argument(error_message))
}

impl Etcd {
    /// Waits until this member has applied enough for a read at this level. A strong read waits in the read itself.
    pub(super) async fn wait_for_level(&self, read_metadata: &ReadMetadata, level: Level, context: &RequestContext) -> Result<(), Status> {
        if level == Level::Strong || (level.uses_token() && read_metadata.token.is_empty()) {
            return Ok(());
        }
        self.token_request(read_metadata.token.clone(), TokenRequest::Wait { level }, context).await.map(|_| ())
    }

    /// Returns the level of a transaction or a streamed range, once this member can serve it.
    pub(super) async fn wait_if_serializable(
        &self,
        is_serializable: bool,
        read_metadata: Option<&ReadMetadata>,
        context: &RequestContext,
    ) -> Result<Level, Status> {
        match read_metadata {
            _ if !is_serializable => Ok(Level::Strong),
            Some(metadata @ ReadMetadata { level: Some(level), .. }) => {
                Box::pin(self.wait_for_level(metadata, *level, context)).await.map(|()| *level)
            }
            _ => Ok(Level::Eventual),
        }
    }

    /// Adds the served level to the response, and a token that covers all of the client's reads and writes so far.
    pub(super) async fn attach_token<T>(
        &self,
        read_metadata: ReadMetadata,
        level: Level,
        is_write: bool,
        context: &RequestContext,
        mut response: Response<T>,
    ) -> Result<Response<T>, Status> {
        let token = self.token_request(read_metadata.token, TokenRequest::Refresh { is_write }, context).await?;
        for (name, text) in [(LEVEL_HEADER, level.to_string()), (TOKEN_HEADER, token.to_string())] {
            if let Ok(value) = text.parse() {
                response.metadata_mut().insert(name, value);
            }
        }
        if let Some(history) = self.hosting.as_ref().and_then(|hosting| token.history_of(hosting.group.id)) {
            response.metadata_mut().insert(HISTORY_HEADER, history.0.into());
        }
        Ok(response)
    }

    /// Tells the client that its nearest member serves strong reads as quickly as weak ones.
    pub(super) fn announce_local_reads<T>(&self, response: &mut Response<T>) {
        if self.hosting.as_ref().is_some_and(|hosting| hosting.group.has_local_reads()) {
            response.metadata_mut().insert(LOCAL_READS_HEADER, MetadataValue::from_static("true"));
        }
    }

    async fn token_request(&self, token: ReadToken, operation: TokenRequest, context: &RequestContext) -> Result<ReadToken, Status> {
        let timeout = context.deadline.saturating_duration_since(Instant::now());
        // Boxed, so that calls without a token have small futures.
        let response = Box::pin(self.store.with_token(token, operation, timeout)).await;
        response
            .map(|(_, token)| token)
            .map_err(|reason| token_rejection_status(reason, |reason| rejection_status(self.store.to_store_error(reason))))
    }
}
