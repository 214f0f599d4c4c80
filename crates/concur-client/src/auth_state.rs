//! `AuthState` holds a client's auth token.

use crate::ClientError;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tonic::metadata::AsciiMetadataValue;

/// The auth token that a client, its clones and its caches share.
#[derive(Debug, Default)]
pub(crate) struct AuthState {
    token: Mutex<AuthToken>,
    /// The last refused login. The lock is held during a login.
    pub(crate) refusal: tokio::sync::Mutex<Option<(Instant, ClientError)>>,
}

#[derive(Debug, Default)]
struct AuthToken {
    value: Option<AsciiMetadataValue>,
    /// How often the value was set.
    generation: u64,
}

impl AuthState {
    pub(crate) fn new(token: &str) -> Result<Self, ClientError> {
        let state = Self::default();
        if !token.is_empty() {
            state.set_token(token)?;
        }
        Ok(state)
    }

    pub(crate) fn token(&self) -> Option<AsciiMetadataValue> {
        self.lock().value.clone()
    }

    pub(crate) fn generation(&self) -> u64 {
        self.lock().generation
    }

    pub(crate) fn set_token(&self, text: &str) -> Result<(), ClientError> {
        let value = text.parse().map_err(|_| ClientError::Options("`token` contains invalid characters".into()))?;
        let mut token = self.lock();
        *token = AuthToken { value: (!text.is_empty()).then_some(value), generation: token.generation + 1 };
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, AuthToken> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
