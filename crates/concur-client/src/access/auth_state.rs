//! `AuthState` holds a client's auth token.

use crate::ClientError;
use crate::access::shared_token::SharedToken;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tonic::metadata::AsciiMetadataValue;

/// The auth token that a client, its clones and its caches share.
#[derive(Debug, Default)]
pub(crate) struct AuthState {
    token: Mutex<AuthToken>,
    /// The last refused login. The lock is held during a login.
    pub(crate) refusal: tokio::sync::Mutex<Option<(Instant, ClientError)>>,
    /// The login of the keyspace, if this is the client of one of its shards.
    pub(super) shared: Option<Arc<SharedToken>>,
}

#[derive(Debug, Default)]
struct AuthToken {
    value: Option<AsciiMetadataValue>,
    /// How often the value was set.
    generation: u64,
    /// Whether the last login ended with [`Grant::Open`].
    is_open: bool,
}

/// The result of a login.
pub(crate) enum Grant {
    /// If it is empty, the client's certificate identifies it.
    Token(String),
    /// Authentication is disabled. Once it is enabled, the client must log in, and not pass for its certificate's user.
    Open,
}

impl AuthState {
    pub(crate) fn new(token: &str) -> Result<Self, ClientError> {
        let state = Self::default();
        if !token.is_empty() {
            state.set_token(token)?;
        }
        Ok(state)
    }

    /// The state of a shard's client, which shares its logins with those of the keyspace's other shards.
    pub(crate) fn of_shard(token: &str, shared: Arc<SharedToken>) -> Result<Self, ClientError> {
        Ok(Self { shared: Some(shared), ..Self::new(token)? })
    }

    pub(crate) fn token(&self) -> Option<AsciiMetadataValue> {
        self.lock().value.clone()
    }

    pub(crate) fn generation(&self) -> u64 {
        self.lock().generation
    }

    pub(crate) fn is_open(&self) -> bool {
        self.lock().is_open
    }

    pub(crate) fn set_token(&self, text: &str) -> Result<(), ClientError> {
        self.accept(&Grant::Token(text.into()))
    }

    pub(crate) fn accept(&self, grant: &Grant) -> Result<(), ClientError> {
        let text = if let Grant::Token(text) = grant { text } else { "" };
        let value = text.parse().map_err(|_| ClientError::Options("`token` contains invalid characters".into()))?;
        let value = (!text.is_empty()).then_some(value);

        let mut token = self.lock();
        *token = AuthToken { value, generation: token.generation + 1, is_open: matches!(grant, Grant::Open) };
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, AuthToken> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
