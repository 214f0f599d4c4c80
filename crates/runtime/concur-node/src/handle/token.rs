//! Requests with a read token, which orders them after the client's earlier reads and writes on any member.

use super::{Answer, GroupRequest, Handle, Refused, Reply, ReplyBudget, SessionPosition};
use bytes::Bytes;
use concur_base::{Confirmation, HistoryMismatch, Level, ReadOptions, ReadToken, StateMachine};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The lowest feature level at which members track their history number, which is needed to validate a token.
pub(crate) const TOKEN_FEATURE_LEVEL: u32 = 2;

/// The share of a read's timeout after which it falls back to a weaker level, if the client allows that.
const FIRST_ATTEMPT_SHARE: f64 = 0.75;

/// A request that is made with a read token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenRequest {
    /// Run a query in the state machine's encoding.
    Read {
        /// The read's consistency level.
        level: Level,
        /// The query.
        body: Bytes,
    },
    /// Wait until a read at this level could be served, and return no data. Later reads on this member meet that level too.
    Wait {
        /// The consistency level to wait for.
        level: Level,
    },
    /// Return immediately, with no data and a token that covers all earlier reads on this member.
    Refresh {
        /// Whether the client wrote.
        is_write: bool,
    },
    /// Apply a command.
    Write {
        /// The command's position in a session, if any.
        session: Option<SessionPosition>,
        /// The command, in the state machine's encoding.
        body: Bytes,
    },
}

/// Why a request with a token was rejected.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefused {
    /// An error that also applies to requests without a token.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The token is from another cluster or from before a restore, so the writes that it covers may be lost.
    #[error(transparent)]
    OtherHistory(#[from] HistoryMismatch),
    /// Some member runs a release that does not support tokens.
    #[error("read levels that use a token are available only once every member runs this release")]
    TooEarly,
}

concur_base::debug_as_display!(TokenRefused);

/// A reply and the token that covers it, or an error.
pub type TokenResult = Result<(Reply, ReadToken), TokenRefused>;

/// A [`TokenResult`] with the [`Confirmation`] of a write, if the namespace's execution is `everywhere`.
pub type ConfirmedTokenResult = Result<(Reply, ReadToken, Option<Confirmation>), TokenRefused>;

impl<M: StateMachine> Handle<M> {
    /// Sends a request with the client's read token. The returned token also covers this reply.
    ///
    /// # Errors
    ///
    /// Returns [`TokenRefused`] if the token is from another cluster or from before a restore, some member does not support tokens, or the request itself fails.
    pub async fn with_token(&self, token: ReadToken, request: TokenRequest, timeout: Duration) -> TokenResult {
        self.with_token_confirmed(token, request, timeout).await.map(|(reply, token, _)| (reply, token))
    }

    /// Like [`with_token`](Self::with_token), and also returns which members have not applied a write.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`with_token`](Self::with_token).
    pub async fn with_token_confirmed(&self, token: ReadToken, request: TokenRequest, timeout: Duration) -> ConfirmedTokenResult {
        let _reservation = match &request {
            TokenRequest::Write { body, .. } => Some(self.budget.reserve(body.len())?),
            _ => None,
        };
        let (deadline, budget) = (Instant::now() + timeout, ReplyBudget::of_current_task());
        self.send_request(|reply| GroupRequest::Token { token, request, deadline, client: self.client, budget, reply }).await?
    }

    /// Runs a query at the level in `options`, or else at `default_level`. Also returns the level that was served.
    ///
    /// # Errors
    ///
    /// The result is an error in the same cases as for [`with_token`](Self::with_token).
    pub async fn read(
        &self,
        token: ReadToken,
        options: ReadOptions,
        default_level: Level,
        body: Bytes,
        timeout: Duration,
    ) -> (Level, TokenResult) {
        let read_at_level = |level, timeout| self.with_token(token.clone(), TokenRequest::Read { level, body: body.clone() }, timeout);
        let mut level = options.level.unwrap_or(default_level);
        let may_degrade = options.degrade && level != Level::Eventual;
        let first_timeout = if may_degrade { timeout.mul_f64(FIRST_ATTEMPT_SHARE) } else { timeout };
        let mut response = read_at_level(level, first_timeout).await;
        if options.level.is_none() && matches!(response, Err(TokenRefused::TooEarly)) {
            level = Level::Strong;
            response = read_at_level(level, first_timeout).await;
        }
        if may_degrade && matches!(response, Err(TokenRefused::Refused(_) | TokenRefused::TooEarly)) {
            level = Level::Eventual;
            response = read_at_level(level, timeout - first_timeout).await;
        }
        (level, response)
    }
}

/// A caller that waits for a reply and an updated token.
pub(crate) struct TokenWaiter {
    pub(crate) token: ReadToken,
    pub(crate) is_write: bool,
    /// Whether the request is a command.
    pub(crate) is_command: bool,
    pub(crate) budget: ReplyBudget,
    pub(crate) reply: oneshot::Sender<ConfirmedTokenResult>,
}

impl TokenRequest {
    /// Whether the response covers a write by the client.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Refresh { is_write: true })
    }
}

impl TokenWaiter {
    /// Sends the response, with the token advanced to the given [`Position`](concur_base::Position).
    pub(crate) fn respond(self, response: Answer, confirmation: Option<Confirmation>, position: Option<concur_base::Position>) {
        let Self { mut token, is_write, reply, .. } = self;
        position.into_iter().for_each(|position| token.record(position, is_write));
        let _ = reply.send(response.map(|reply| (reply, token, confirmation)).map_err(TokenRefused::from));
    }
}
