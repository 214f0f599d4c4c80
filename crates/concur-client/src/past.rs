//! What a client has seen and written, so that its later requests come after it.

use bytes::Bytes;
use concur_core::{Freshness, OtherHistory, ReadToken, Wire};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// What the client has seen and written.
#[derive(Debug, Default)]
pub(crate) struct Past(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    token: ReadToken,
    /// The cluster has another history by now. Writes no longer come after the token, and reads that rest on it are refused until it is
    /// forgotten.
    is_void: bool,
}

impl Past {
    /// The token for a read at this level.
    pub(crate) fn of_read(&self, level: Freshness) -> Bytes {
        let known = self.lock();
        if level.uses_token() && !known.token.is_empty() { known.token.to_bytes() } else { Bytes::new() }
    }

    /// The token for a command.
    pub(crate) fn of_write(&self) -> Bytes {
        let known = self.lock();
        if known.is_void || known.token.is_empty() { Bytes::new() } else { known.token.to_bytes() }
    }

    /// An answer came with this token.
    pub(crate) fn learn(&self, token: &Bytes) {
        if let Some(answer) = Some(token).filter(|token| !token.is_empty()).and_then(|token| ReadToken::from_bytes(token).ok()) {
            let mut known = self.lock();
            let other = known.token.learn(&answer).is_err();
            known.is_void |= other;
        }
    }

    /// A member refused the token, since its history is another one.
    pub(crate) fn void(&self) {
        self.lock().is_void = true;
    }

    pub(crate) fn is_void(&self) -> bool {
        self.lock().is_void
    }

    pub(crate) fn token(&self) -> ReadToken {
        self.lock().token.clone()
    }

    pub(crate) fn join(&self, token: &ReadToken) -> Result<(), OtherHistory> {
        self.lock().token.join(token)
    }

    pub(crate) fn forget(&self) {
        *self.lock() = Known::default();
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::{Epoch, Frontier, GroupId, Position};

    fn token(history: u64, count: u64) -> ReadToken {
        let mut token = ReadToken::default();
        let applied = Frontier::slots(Epoch(history), count);
        token.note(Position { cluster: 1, group: GroupId(1), history: Epoch(history), applied }, false);
        token
    }

    #[test]
    fn a_token_of_another_history_is_kept_until_it_is_forgotten() {
        let past = Past::default();
        assert!(past.of_write().is_empty() && past.of_read(Freshness::Causal).is_empty());
        past.learn(&token(0, 5).to_bytes());
        assert!(!past.of_write().is_empty() && past.of_read(Freshness::Strong).is_empty());
        past.learn(&token(1000, 1).to_bytes());
        assert_eq!(
            (past.token(), past.of_write().is_empty()),
            (token(0, 5), true),
            "writes go on, and reads are refused with the old token"
        );
        assert!(!past.of_read(Freshness::Causal).is_empty());
        past.forget();
        past.learn(&token(1000, 1).to_bytes());
        assert_eq!(past.token(), token(1000, 1));
    }
}
