//! `TokenTracker` maintains a client's read token, so that later requests are ordered after its earlier reads and writes.

use bytes::Bytes;
use concur_base::{Epoch, GroupId, HistoryMismatch, Level, ReadToken, Wire};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// The client's read token, shared between its clones.
#[derive(Debug, Default)]
pub(crate) struct TokenTracker {
    state: Mutex<TrackedToken>,
    /// The epoch at which the history of the latest response began.
    history_epoch: watch::Sender<Epoch>,
}

#[derive(Debug, Default)]
struct TrackedToken {
    token: ReadToken,
    /// The token's encoding, until it changes.
    encoded: Option<Bytes>,
    /// The token of the last response. The responses of one batch often have the same.
    last_response: Vec<u8>,
    /// Whether a member has rejected a token since that response.
    is_last_response_outdated: bool,
    /// The cluster has moved to another history. Writes no longer carry the token, and reads that depend on it are rejected until it is
    /// reset.
    is_invalid: bool,
    /// The id of the namespace that sent the first response, and that of its latest known successor.
    namespace_ids: Option<(u64, u64)>,
}

impl TrackedToken {
    fn encode(&mut self) -> Bytes {
        self.encoded.get_or_insert_with(|| self.token.to_bytes()).clone()
    }
}

impl TokenTracker {
    /// The token for a read at this level.
    pub(crate) fn token_for_read(&self, level: Level) -> Bytes {
        let mut state = self.lock();
        if level.uses_token() && !state.token.is_empty() { state.encode() } else { Bytes::new() }
    }

    /// The token for a command.
    pub(crate) fn token_for_write(&self) -> Bytes {
        let mut state = self.lock();
        if state.is_invalid || state.token.is_empty() { Bytes::new() } else { state.encode() }
    }

    /// Like [`token_for_write`](Self::token_for_write), but the latest response's token replaces an invalid one. A member of a later
    /// history then refuses the command, so that it cannot be resent across a second restore either.
    pub(crate) fn token_of_latest_history(&self) -> Bytes {
        let token = self.token_for_write();
        if !token.is_empty() {
            return token;
        }
        let state = self.lock();
        if state.is_last_response_outdated { Bytes::new() } else { Bytes::copy_from_slice(&state.last_response) }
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
            state.is_last_response_outdated = false;

            if let Some(epoch) = state.namespace_ids.and_then(|(_, latest_id)| response.history_of(GroupId(latest_id))) {
                self.history_epoch.send_if_modified(|known| std::mem::replace(known, epoch) != epoch);
            }
        }
    }

    /// Records the id of the namespace that sent the first response, and returns whether this response has one.
    pub(crate) fn record_namespace_id(&self, id: Option<u64>) -> bool {
        let Some(id) = id else { return false };
        self.lock().namespace_ids.get_or_insert((id, id));
        true
    }

    /// Moves on to a namespace's successor, unless another request has already done so.
    pub(crate) fn replace_namespace_id(&self, known_id: u64, successor_id: u64) {
        if let Some((_, latest_id)) = &mut self.lock().namespace_ids
            && *latest_id == known_id
        {
            *latest_id = successor_id;
        }
    }

    pub(crate) fn first_namespace_id(&self) -> Option<u64> {
        self.lock().namespace_ids.map(|(first, _)| first)
    }

    pub(crate) fn latest_namespace_id(&self) -> Option<u64> {
        self.lock().namespace_ids.map(|(_, latest)| latest)
    }

    /// The token of the latest response, and the namespace's latest id.
    pub(crate) fn latest_response(&self) -> Option<(ReadToken, GroupId)> {
        let state = self.lock();
        let (_, latest_id) = state.namespace_ids?;
        Some((ReadToken::from_bytes(&Bytes::copy_from_slice(&state.last_response)).ok()?, GroupId(latest_id)))
    }

    /// Follows the epoch at which the history of the latest response began.
    pub(crate) fn watch_history(&self) -> watch::Receiver<Epoch> {
        self.history_epoch.subscribe()
    }

    /// Records that a member rejected the token because of a history mismatch.
    pub(crate) fn invalidate(&self) {
        let mut state = self.lock();
        state.is_invalid = true;
        state.is_last_response_outdated = true;
    }

    pub(crate) fn token(&self) -> ReadToken {
        self.lock().token.clone()
    }

    pub(crate) fn merge(&self, token: &ReadToken) -> Result<(), HistoryMismatch> {
        let mut state = self.lock();
        state.encoded = None;
        state.token.join(token)?;
        state.token.merge_response(token)
    }

    pub(crate) fn reset(&self) {
        *self.lock() = TrackedToken::default();
    }

    fn lock(&self) -> MutexGuard<'_, TrackedToken> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::{Frontier, Position};

    fn token(history: u64, count: u64) -> ReadToken {
        let mut token = ReadToken::default();
        let applied = Frontier::slots(Epoch(history), count);
        token.record(Position { cluster: 1, group: GroupId(1), history: Epoch(history), applied }, false);
        token
    }

    #[test]
    fn token_of_another_history_is_kept_until_reset() {
        let tracker = TokenTracker::default();
        assert!(tracker.token_for_write().is_empty() && tracker.token_for_read(Level::Causal).is_empty());
        tracker.merge_response(&token(0, 5).to_bytes());
        assert!(!tracker.token_for_write().is_empty() && tracker.token_for_read(Level::Strong).is_empty());
        tracker.merge_response(&token(1000, 1).to_bytes());
        assert_eq!(
            (tracker.token(), tracker.token_for_write().is_empty()),
            (token(0, 5), true),
            "writes continue, and reads are rejected with the old token"
        );
        assert!(!tracker.token_for_read(Level::Causal).is_empty());
        tracker.reset();
        tracker.merge_response(&token(1000, 1).to_bytes());
        assert_eq!(tracker.token(), token(1000, 1));
    }

    #[test]
    fn commands_name_the_latest_history_after_a_restore() {
        let tracker = TokenTracker::default();
        tracker.merge_response(&token(0, 5).to_bytes());
        tracker.invalidate();
        assert!(tracker.token_of_latest_history().is_empty(), "the new history is not known yet");

        tracker.merge_response(&token(1000, 1).to_bytes());
        assert_eq!(tracker.token_of_latest_history(), token(1000, 1).to_bytes());
    }
}
