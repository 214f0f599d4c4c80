//! Logins, and the renewal of auth tokens.
//!
//! A token can expire, or become invalid in a restart or a change of permissions. A request whose token is rejected has no effect, so the
//! client logs in and repeats it. Concurrent requests share one login, because each costs the member a password hash.

use crate::attempt::{RetryState, with_timeout};
use crate::client::ClientInner;
use crate::error::{ErrorClass, classify, is_token_rejection};
use crate::retry::backoff;
use crate::{Client, ClientError, Login, Options};
use concur_directory::PRIMARY_ALIAS;
use concur_kv::KvError;
use concur_proto::etcdserverpb::AuthenticateRequest;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request};

/// How long the client repeats the error of a refused login without asking again.
const REFUSAL_CACHE_TIME: Duration = Duration::from_secs(1);

enum LoginOutcome {
    Token(String),
    AuthDisabled,
    /// The namespace is not a store, and so has no users.
    NoUsers,
}

impl ClientInner {
    /// Performs the first login, if it is due.
    pub(crate) async fn ensure_login(self: &Arc<Self>, deadline: Instant) -> Result<(), ClientError> {
        if self.options.login.is_some() && self.auth.generation() == 0 { self.renew_token(0, deadline).await } else { Ok(()) }
    }

    /// Repeats a request with a new token while its result rejects the token. [`RetryState`] does the same for gRPC statuses.
    pub(crate) async fn with_login<T, F>(self: &Arc<Self>, deadline: Instant, request: impl Fn() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        self.ensure_login(deadline).await?;
        let mut retry_count = 0;
        loop {
            let generation = self.auth.generation();
            match Box::pin(request()).await {
                Err(error) if self.options.login.is_some() && is_token_rejection(&error.reason()) => {}
                result => return result,
            }
            let delay = backoff(retry_count, self.options.backoff_min, self.options.backoff_max);
            tokio::time::sleep_until(deadline.min(Instant::now() + delay).into()).await;
            retry_count += 1;
            self.renew_token(generation, deadline).await?;
        }
    }

    /// Logs in, unless another request has already replaced the token of this generation.
    pub(crate) async fn renew_token(self: &Arc<Self>, generation: u64, deadline: Instant) -> Result<(), ClientError> {
        let Some(login) = &self.options.login else { return Ok(()) };
        let refusal = tokio::time::timeout_at(deadline.into(), self.auth.refusal.lock()).await;
        let mut refusal = refusal.map_err(|_| ClientError::NotDone("the request timed out waiting for a login".into()))?;
        if self.auth.generation() != generation {
            return Ok(());
        }
        if let Some((_, error)) = refusal.as_ref().filter(|(refused_at, _)| refused_at.elapsed() < REFUSAL_CACHE_TIME) {
            return Err(error.clone());
        }
        // Boxed, so that the future of every request stays small.
        let result = Box::pin(self.fetch_token(login, generation == 0, deadline)).await;
        *refusal = result.as_ref().err().filter(|error| !error.is_transient()).map(|error| (Instant::now(), error.clone()));
        self.auth.set_token(&result?)
    }

    async fn fetch_token(self: &Arc<Self>, login: &Login, is_first: bool, deadline: Instant) -> Result<String, ClientError> {
        let outcome = match self.authenticate(login, deadline).await? {
            LoginOutcome::Token(token) => return Ok(token),
            // An open store rejects only administrative commands, which need a user of the primary namespace.
            LoginOutcome::AuthDisabled if is_first => return Ok(String::new()),
            LoginOutcome::AuthDisabled | LoginOutcome::NoUsers => {
                // The current member has just responded, and the first endpoint may hang.
                let endpoints = std::iter::once(self.members.current().address.clone()).chain(self.options.endpoints.clone()).collect();
                let primary =
                    Client::open(Options { namespace: PRIMARY_ALIAS.into(), endpoints, prefer_nearest: false, ..self.options.clone() })?;
                primary.inner.authenticate(login, deadline).await?
            }
        };
        Ok(if let LoginOutcome::Token(token) = outcome { token } else { String::new() })
    }

    async fn authenticate(self: &Arc<Self>, login: &Login, deadline: Instant) -> Result<LoginOutcome, ClientError> {
        let name = match self.options.namespace.as_str() {
            PRIMARY_ALIAS => "",
            "" => "default",
            name => name,
        };
        let namespace: AsciiMetadataValue =
            name.parse().map_err(|_| ClientError::Options(format!("{name:?} is not a namespace's name")))?;
        let mut retry_state = RetryState::new(self, deadline, false);
        loop {
            retry_state.attempt_timeout_ms()?;
            let mut request = Request::new(AuthenticateRequest { name: login.user.clone(), password: login.password.clone() });
            request.metadata_mut().insert("concur-namespace", namespace.clone());
            let (node, timeout) = retry_state.begin_attempt();
            match with_timeout(timeout, node.auth_client().authenticate(request)).await {
                Ok(response) => return Ok(LoginOutcome::Token(response.into_inner().token)),
                Err(status) if status.message() == KvError::AuthNotEnabled.text() => return Ok(LoginOutcome::AuthDisabled),
                Err(status) if status.code() == Code::Unimplemented => return Ok(LoginOutcome::NoUsers),
                Err(status) if status.message() == KvError::NoPasswordUser.text() => {
                    retry_state.back_off(&status, ErrorClass::Permanent).await?
                }
                Err(status) => retry_state.back_off(&status, classify(&status)).await?,
            }
        }
    }
}
