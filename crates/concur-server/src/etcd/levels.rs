//! The levels of reads that etcd's API does not have, for its clients: the request's metadata names one, and the answer's metadata has the token
//! that covers the answer.
//!
//! | metadata | of a request | of its answer |
//! | --- | --- | --- |
//! | `concur-level` | `bounded=2s`, `causal`, `monotonic`, `read-your-writes`, … | the level served |
//! | `concur-token` | the token of an earlier answer | the same with this answer |
//!
//! Only calls of the KV service look at them, and a transaction only at its token. The member first waits until its state meets the level,
//! then it reads, and then it says what it had applied by that time; so a token covers a little more than the answer, and never less.

use super::errors::token_refused;
use super::{Caller, Etcd, find_header, refused};
use crate::handle::Tokened;
use concur_core::{Freshness, ReadToken};
use http::HeaderValue;
use std::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

const LEVEL: &str = "concur-level";
const TOKEN: &str = "concur-token";

/// What a request's metadata asks for.
pub(super) struct Wish {
    level: Option<Freshness>,
    token: ReadToken,
}

impl Wish {
    /// Returns `None` if the metadata has neither a level nor a token.
    pub(super) fn of(metadata: &MetadataMap) -> Result<Option<Self>, Status> {
        let (level, token) = (find_header(metadata.as_ref(), LEVEL), find_header(metadata.as_ref(), TOKEN));
        if level.is_none() && token.is_none() {
            return Ok(None);
        }
        let level =
            level.map(|level| read(level, "concur-level: write one of strong, bounded=2s, causal, monotonic, read-your-writes, eventual"));
        let token = token.map(|token| read(token, "concur-token: the token is damaged, it has to come back as it was given"));
        Ok(Some(Self { level: level.transpose()?, token: token.transpose()?.unwrap_or_default() }))
    }

    /// The level that a read asks for.
    pub(super) fn level(&self) -> Option<Freshness> {
        self.level
    }
}

fn read<T: std::str::FromStr>(value: &HeaderValue, wrong: &str) -> Result<T, Status> {
    let read = value.to_str().ok().and_then(|text| text.parse().ok());
    read.ok_or_else(|| Status::invalid_argument(wrong))
}

impl Etcd {
    /// Waits until this member has applied enough for a read at this level. A strong read does its own waiting.
    pub(super) async fn wait(&self, wish: &Wish, level: Freshness, caller: &Caller) -> Result<(), Status> {
        if level == Freshness::Strong || (level.uses_token() && wish.token.is_empty()) {
            return Ok(());
        }
        self.tokened(wish.token.clone(), Tokened::Wait { level }, caller).await.map(|_| ())
    }

    /// Adds to the answer a token that covers what the client has read and written so far.
    pub(super) async fn covered<T>(
        &self,
        wish: Wish,
        level: Freshness,
        wrote: bool,
        caller: &Caller,
        mut answer: Response<T>,
    ) -> Result<Response<T>, Status> {
        let token = self.tokened(wish.token, Tokened::Covered { wrote }, caller).await?;
        for (name, text) in [(LEVEL, level.to_string()), (TOKEN, token.to_string())] {
            if let Ok(value) = text.parse() {
                answer.metadata_mut().insert(name, value);
            }
        }
        Ok(answer)
    }

    async fn tokened(&self, token: ReadToken, what: Tokened, caller: &Caller) -> Result<ReadToken, Status> {
        let left = caller.deadline.saturating_duration_since(Instant::now());
        // Boxed, so that calls without a token have small futures.
        let answer = Box::pin(self.store.with_token(token, what, left)).await;
        answer.map(|(_, token)| token).map_err(|why| token_refused(why, |why| refused(self.store.refusal(why))))
    }
}
