//! `TokenTracker` maintains a client's read token, so that later requests are ordered after its earlier reads and writes.

use bytes::Bytes;
use concur_core::{Epoch, Freshness, GroupId, HistoryMismatch, ReadToken, Wire};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The client's read token, shared between its clones.
#[derive(Debug, Default)]
pub(crate) struct TokenTracker(Mutex<TrackedToken>);

#[derive(Debug, Default)]
struct TrackedToken {
    token: ReadToken,
    /// The token's encoding, until it changes.
    encoded: Option<Bytes>,
    /// The token of the last response. The responses of one batch often have the same.
    last_response: Vec<u8>,
    /// The cluster has moved to another history. Writes no longer carry the token, and reads that depend on it are rejected until it is
    /// reset.
    is_invalid: bool,
    /// The ids of the namespaces that sent the first and the latest response.
    namespace_ids: Option<(u64, u64)>,
}

impl TrackedToken {
    fn encode(&mut self) -> Bytes {
        self.encoded.get_or_insert_with(|| self.token.to_bytes()).clone()
    }
}

impl TokenTracker {
    /// The token for a read at this level.
    pub(crate) fn token_for_read(&self, level: Freshness) -> Bytes {
        let mut state = self.lock();
        if level.uses_token() && !state.token.is_empty() { state.encode() } else { Bytes::new() }
    }

    /// The token for a command.
    pub(crate) fn token_for_write(&self) -> Bytes {
        let mut state = self.lock();
        if state.is_invalid || state.token.is_empty() { Bytes::new() } else { state.encode() }
    }

    /// Merges the token of a response.
    pub(crate) fn merge_response(&self, token: &Bytes) {
        let mut state = self.lock();
        if *token != state.last_response
            && let Ok(response) = ReadToken::from_bytes(token)
        {
            token[..].clone_into(&mut state.last_response);
            state.encoded = None;
            let is_mismatch = state.token.merge_response(&response).is_err();
            state.is_invalid |= is_mismatch;
        }
    }

    /// Records the id of the namespace that sent a response, and returns whether the response has one.
    pub(crate) fn record_namespace_id(&self, id: Option<u64>) -> bool {
        id.inspect(|&id| self.lock().namespace_ids.get_or_insert((id, id)).1 = id).is_some()
    }

    pub(crate) fn first_namespace_id(&self) -> Option<u64> {
        self.lock().namespace_ids.map(|(first, _)| first)
    }

    pub(crate) fn latest_namespace_id(&self) -> Option<u64> {
        self.lock().namespace_ids.map(|(_, latest)| latest)
    }

    /// The history of the namespace that sent the latest response.
    pub(crate) fn latest_history(&self) -> Option<Epoch> {
        let state = self.lock();
        let (_, latest_id) = state.namespace_ids?;
        ReadToken::from_bytes(&Bytes::copy_from_slice(&state.last_response)).ok()?.history_of(GroupId(latest_id))
    }

    /// Records that a member rejected the token because of a history mismatch.
    pub(crate) fn invalidate(&self) {
        self.lock().is_invalid = true;
    }

    pub(crate) fn is_invalid(&self) -> bool {
        self.lock().is_invalid
    }

    pub(crate) fn token(&self) -> ReadToken {
        self.lock().token.clone()
    }

    pub(crate) fn merge(&self, token: &ReadToken) -> Result<(), HistoryMismatch> {
        let mut state = self.lock();
        state.encoded = None;
        state.token.join(token)
    }

    pub(crate) fn reset(&self) {
        *self.lock() = TrackedToken::default();
    }

    fn lock(&self) -> MutexGuard<'_, TrackedToken> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::{Frontier, Position};

    fn token(history: u64, count: u64) -> ReadToken {
        let mut token = ReadToken::default();
        let applied = Frontier::slots(Epoch(history), count);
        token.record(Position { cluster: 1, group: GroupId(1), history: Epoch(history), applied }, false);
        token
    }

    #[test]
    fn token_of_another_history_is_kept_until_reset() {
        let tracker = TokenTracker::default();
        assert!(tracker.token_for_write().is_empty() && tracker.token_for_read(Freshness::Causal).is_empty());
        tracker.merge_response(&token(0, 5).to_bytes());
        assert!(!tracker.token_for_write().is_empty() && tracker.token_for_read(Freshness::Strong).is_empty());
        tracker.merge_response(&token(1000, 1).to_bytes());
        assert_eq!(
            (tracker.token(), tracker.token_for_write().is_empty()),
            (token(0, 5), true),
            "writes continue, and reads are rejected with the old token"
        );
        assert!(!tracker.token_for_read(Freshness::Causal).is_empty());
        tracker.reset();
        tracker.merge_response(&token(1000, 1).to_bytes());
        assert_eq!(tracker.token(), token(1000, 1));
    }
}
