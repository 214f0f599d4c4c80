//! `LoginFailover` offers a login to one node of a search after another. A search returns only nodes within its scope, so no other node
//! gets the credentials.

use super::Connection;
use super::connector::{Connector, Purpose};
use crate::admin::error::{Error, ErrorKind, Result};
use crate::connection::scope::Scope;
use crate::connection::search::Search;
use crate::retry::retry_loop::{self, Failover, RepeatPolicy, RetryState};
use std::time::Duration;

impl Connector {
    /// Connects to a search's next node that accepts the login. A wrong password is final, since the other nodes would reject it too.
    pub(in crate::admin) async fn connect_to_next(&self, search: &mut Search<'_>) -> Result<Connection> {
        let mut failover = LoginFailover { connector: self, search, outage: None, unverified: None };
        let Candidate { connection, needs_login } = retry_loop::run(RepeatPolicy::Read, &mut failover, Candidate::log_in).await?;
        if !needs_login {
            return Ok(connection);
        }

        // Only the members of the primary namespace can verify this operator.
        let at_primary = self.preferring(std::iter::once(connection.endpoint)).within(Scope::Primary, self.purpose);
        Box::pin(at_primary.connect_to_next(&mut at_primary.search())).await
    }
}

struct LoginFailover<'f, 's> {
    connector: &'f Connector,
    search: &'f mut Search<'s>,
    /// The first failure for lack of a quorum, or else the last transient one.
    outage: Option<Error>,
    /// The first node that cannot verify the user.
    unverified: Option<Connection>,
}

struct Candidate {
    connection: Connection,
    needs_login: bool,
}

enum LoginFailure {
    /// This node cannot verify the user.
    Unverified(Box<Connection>),
    Failed {
        error: Error,
        is_preferred: bool,
    },
}

impl Candidate {
    /// Logs in if that is needed. An operator whom the node cannot verify still needs a login afterwards.
    async fn log_in(self) -> Result<Self, LoginFailure> {
        if !self.needs_login {
            return Ok(self);
        }

        let connection = self.connection;
        let result = connection.log_in().await;
        match result {
            Ok(true) => Ok(Self { connection, needs_login: false }),
            Ok(false) if connection.connector.scope == Scope::Cluster => Ok(Self { connection, needs_login: true }),
            Ok(false) => Err(LoginFailure::Unverified(Box::new(connection))),
            Err(error) => Err(LoginFailure::Failed { error, is_preferred: connection.is_preferred }),
        }
    }
}

impl From<LoginFailure> for Error {
    fn from(failure: LoginFailure) -> Self {
        match failure {
            LoginFailure::Unverified(connection) => Self::failed(format!("{} cannot verify the user", connection.label())),
            LoginFailure::Failed { error, .. } => error,
        }
    }
}

impl LoginFailover<'_, '_> {
    /// The namespace that verifies the user, unless the user is an operator.
    fn namespace(&self) -> Option<&str> {
        self.connector.scope.namespace().filter(|_| self.connector.purpose != Purpose::Operator)
    }
}

impl Failover for LoginFailover<'_, '_> {
    type Target = Candidate;
    type Failure = LoginFailure;
    type Error = Error;

    async fn choose_target(&mut self, _: RetryState) -> Result<Candidate> {
        if let Some(node) = self.search.next().await {
            let mut connection = self.connector.connection(node.endpoint, node.channel)?;
            connection.voters.clone_from(&self.search.voters);
            connection.is_preferred = node.is_preferred;
            return Ok(Candidate { connection, needs_login: self.connector.needs_login() });
        }
        if let Some(outage) = self.outage.take() {
            return Err(outage);
        }
        let Some(connection) = self.unverified.take() else {
            return Err(self.connector.search_error(self.search));
        };

        // If no member can verify the user, the call may still need none. Otherwise the member explains its refusal.
        if let Some(name) = self.namespace() {
            self.connector.warn(&format!("no member of {name} knows --user as an operator, so the request is anonymous"));
        }
        Ok(Candidate { connection, needs_login: false })
    }

    async fn handle_failure(&mut self, failure: LoginFailure, _: RetryState) -> Result<Option<Duration>> {
        match failure {
            LoginFailure::Unverified(connection) => {
                self.unverified.get_or_insert(*connection);
            }
            LoginFailure::Failed { error, is_preferred } => {
                // The search returns the members that have a quorum first.
                let is_quorum_lost = error.is(ErrorKind::NoQuorum) && self.namespace().is_some() && !is_preferred;
                if is_quorum_lost || !error.is_transient() {
                    return Err(error);
                }
                if self.outage.as_ref().is_none_or(|first| !first.is(ErrorKind::NoQuorum)) {
                    self.outage = Some(error);
                }
            }
        }
        Ok(None)
    }
}
