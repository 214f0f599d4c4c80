//! Requests with a read token, which orders them after what their client has read and written at any member.

use super::{Answer, Ask, Handle, InSession, Refused, Reply};
use bytes::Bytes;
use concur_core::{Freshness, OtherHistory, ReadToken, StateMachine};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The feature level from which on members know the number of their history, without which no token can be trusted.
pub(crate) const TOKEN_LEVEL: u32 = 2;

/// The share of a read's time after which it is answered at a weaker level, if the client allows that.
const FIRST_SHARE: f64 = 0.75;

/// What a caller asks of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReadOptions {
    /// The level; if `None`, that of the namespace.
    pub level: Option<Freshness>,
    /// Whether the member may answer at the level `eventual` if it cannot serve the level in time.
    pub degrade: bool,
}

/// What is asked with a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tokened {
    /// Answer a query in the state machine's encoding.
    Read {
        /// The read's consistency level.
        level: Freshness,
        /// The query.
        body: Bytes,
    },
    /// Wait until a read at this level could be served, and return no data. Later reads on this member meet that level too.
    Wait {
        /// The consistency level to wait for.
        level: Freshness,
    },
    /// Return at once, with no data and a token that covers all earlier reads on this member.
    Covered {
        /// Whether the client wrote.
        wrote: bool,
    },
    /// Apply a command.
    Write {
        /// Its place in a session, if it has one.
        session: Option<InSession>,
        /// In the state machine's encoding.
        body: Bytes,
    },
}

/// Why a request with a token was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefused {
    /// For a reason that also applies to requests without a token.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The token is from another history, so the writes that it covers may be gone.
    #[error(transparent)]
    OtherHistory(#[from] OtherHistory),
    /// Some member runs an earlier release.
    #[error("levels that use a token are served once every member runs this release")]
    TooEarly,
}

/// An answer, and the token that covers it.
pub type TokenAnswer = Result<(Reply, ReadToken), TokenRefused>;

impl<M: StateMachine> Handle<M> {
    /// Sends a request with the client's read token. The token that comes back covers this answer too.
    pub async fn with_token(&self, token: ReadToken, what: Tokened, timeout: Duration) -> TokenAnswer {
        let deadline = Instant::now() + timeout;
        self.ask(|reply| Ask::Token { token, what, deadline, reply }).await?
    }

    /// Answers a query at the level that `options` names, or else at `default`. Returns the level served too.
    pub async fn read(
        &self,
        token: ReadToken,
        options: ReadOptions,
        default: Freshness,
        body: Bytes,
        timeout: Duration,
    ) -> (Freshness, TokenAnswer) {
        let read = |level, timeout| self.with_token(token.clone(), Tokened::Read { level, body: body.clone() }, timeout);
        let mut level = options.level.unwrap_or(default);
        let may_be_older = options.degrade && level != Freshness::Eventual;
        let first = if may_be_older { timeout.mul_f64(FIRST_SHARE) } else { timeout };
        let mut answer = read(level, first).await;
        if options.level.is_none() && matches!(answer, Err(TokenRefused::TooEarly)) {
            level = Freshness::Strong;
            answer = read(level, first).await;
        }
        if may_be_older && matches!(answer, Err(TokenRefused::Refused(_) | TokenRefused::TooEarly)) {
            level = Freshness::Eventual;
            answer = read(level, timeout - first).await;
        }
        (level, answer)
    }
}

/// A caller that waits for an answer with a token.
pub(crate) struct TokenWaiter {
    pub(crate) token: ReadToken,
    pub(crate) wrote: bool,
    pub(crate) reply: oneshot::Sender<TokenAnswer>,
}

impl Tokened {
    /// Whether the answer covers something that the client wrote.
    pub(crate) fn wrote(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Covered { wrote: true })
    }
}

impl TokenWaiter {
    /// Hands over the answer, with the token as [`Position`](concur_core::Position) `at` leaves it.
    pub(crate) fn answer(self, answer: Answer, at: Option<concur_core::Position>) {
        let Self { mut token, wrote, reply } = self;
        at.into_iter().for_each(|at| token.note(at, wrote));
        let _ = reply.send(answer.map(|reply| (reply, token)).map_err(TokenRefused::from));
    }
}
