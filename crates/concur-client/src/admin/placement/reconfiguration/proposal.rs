//! Submits a change of one namespace, and repeats it while the members reject it for a temporary reason.

use super::group_view::GroupView;
use super::request::Reconfiguration;
use super::transport;
use crate::admin::connection::connector::Connector;
use crate::admin::connection::{Connection, RequestKind};
use crate::admin::error::{Error, ErrorKind, Result};
use crate::connection::search::Search;
use crate::error::status_failure;
use crate::retry::retry_loop::{self, Failover, RepeatPolicy, RetryState};
use concur::membership::{Change, Configuration};
use concur_proto::concur::admin::v1::rejection::Reason;
use std::time::{Duration, Instant};
use tonic::Code;

/// The pause before a change is proposed again.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A change that a member has accepted.
pub(super) struct AcceptedChange {
    pub(super) view_before: GroupView,
    pub(super) change: Change,
    pub(super) configuration: Configuration,
}

/// The cause of an error that says that the epoch of a change has ended already.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(in crate::admin) struct SupersededChange(pub(super) String);

enum ProposalFailure {
    /// The change had no effect, and another member may accept it.
    WrongMember(Error),
    /// The change had no effect, and the group may accept it later.
    NotReady(Error),
    /// Every member has been asked.
    NoMemberLeft,
    /// The change is invalid, or its outcome is unknown.
    Final(Error),
}

impl From<ProposalFailure> for Error {
    fn from(failure: ProposalFailure) -> Self {
        match failure {
            ProposalFailure::WrongMember(error) | ProposalFailure::NotReady(error) | ProposalFailure::Final(error) => error,
            ProposalFailure::NoMemberLeft => Self::unreachable("no member responded"),
        }
    }
}

/// Submits a change to one member, whose current view is `view`. Until `deadline`, it waits for the group's other changes to end.
pub(super) async fn propose_at_member(
    connection: &Connection,
    namespace: &str,
    view: GroupView,
    request: &Reconfiguration,
    deadline: Instant,
) -> Result<AcceptedChange> {
    let attempt = |view_before: GroupView| async move {
        let change = request.to_change(&view_before).map_err(ProposalFailure::Final)?;
        let (reason, failure) = match transport::send(connection, &view_before, &change, None).await {
            Ok(Ok(configuration)) => return Ok(AcceptedChange { view_before, change, configuration }),
            Ok(Err(rejection)) => rejection,
            Err(status) => return Err(ProposalFailure::Final(connection.diagnose(RequestKind::Write, &status).await)),
        };
        let error = Error::new(ErrorKind::of_change(reason), failure);
        Err(if reason == Reason::NotReady { ProposalFailure::NotReady(error) } else { ProposalFailure::Final(error) })
    };
    let mut failover = SameMember { connection, namespace, first_view: Some(view), deadline };
    retry_loop::run(RepeatPolicy::OnlyIfNotApplied, &mut failover, attempt).await
}

struct SameMember<'c> {
    connection: &'c Connection,
    namespace: &'c str,
    first_view: Option<GroupView>,
    deadline: Instant,
}

impl Failover for SameMember<'_> {
    type Target = GroupView;
    type Failure = ProposalFailure;
    type Error = Error;

    async fn choose_target(&mut self, _: RetryState) -> Result<GroupView> {
        match self.first_view.take() {
            Some(view) => Ok(view),
            // A change takes its defaults from the configuration, which the other change may have replaced.
            None => GroupView::fetch(self.connection, self.namespace).await,
        }
    }

    fn proves_not_applied(&self, failure: &ProposalFailure) -> bool {
        !matches!(failure, ProposalFailure::Final(_))
    }

    async fn handle_failure(&mut self, failure: ProposalFailure, _: RetryState) -> Result<Option<Duration>> {
        if Instant::now() < self.deadline { Ok(Some(RETRY_INTERVAL)) } else { Err(failure.into()) }
    }
}

/// Submits a change that is valid only in `epoch` to any member, and returns the next epoch.
pub(super) async fn propose_in_epoch(connector: &Connector, namespace: &str, request: &Reconfiguration, epoch: u64) -> Result<u64> {
    let attempt = |connection: Option<Connection>| async move {
        let connection = connection.ok_or(ProposalFailure::NoMemberLeft)?;
        let view = GroupView::fetch(&connection, namespace).await.map_err(ProposalFailure::WrongMember)?;
        let change = request.to_change(&view).map_err(ProposalFailure::Final)?;
        let failure = match transport::send(&connection, &view, &change, Some(epoch)).await {
            Ok(Ok(configuration)) => return Ok(configuration.epoch.0),
            // The members of a new epoch have not exchanged their first reports yet.
            Ok(Err((Reason::NoQuorum | Reason::NotReady, failure))) => ProposalFailure::NotReady(Error::new(ErrorKind::NoQuorum, failure)),
            Ok(Err((Reason::NotMember, failure))) => ProposalFailure::WrongMember(Error::unreachable(failure)),
            Ok(Err((Reason::Conflict, failure))) => {
                ProposalFailure::Final(Error::caused_by(ErrorKind::Failed, SupersededChange(failure.to_string())))
            }
            Ok(Err((_, failure))) => ProposalFailure::Final(Error::failed(failure)),
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::NotFound) => {
                ProposalFailure::WrongMember(Error::unreachable(status_failure(&status)))
            }
            Err(status) => ProposalFailure::Final(connection.diagnose(RequestKind::Write, &status).await),
        };
        Err(failure)
    };
    let mut failover = EachMember { connector, search: None, deadline: Instant::now() + connector.timeout(), last_rejection: None };
    retry_loop::run(RepeatPolicy::OnlyIfNotApplied, &mut failover, attempt).await
}

/// Asks the members in rounds, with a pause between two rounds.
struct EachMember<'c> {
    connector: &'c Connector,
    /// The search of the current round, or `None` between two rounds.
    search: Option<Search<'c>>,
    /// No round begins after this time.
    deadline: Instant,
    last_rejection: Option<ProposalFailure>,
}

impl Failover for EachMember<'_> {
    type Target = Option<Connection>;
    type Failure = ProposalFailure;
    type Error = Error;

    async fn choose_target(&mut self, _: RetryState) -> Result<Option<Connection>> {
        if self.search.is_none() && Instant::now() >= self.deadline {
            return Err(self.last_rejection.take().unwrap_or(ProposalFailure::NoMemberLeft).into());
        }
        let connector = self.connector;
        let search = self.search.get_or_insert_with(|| connector.search());
        Ok(connector.connect_to_next(search).await.ok())
    }

    fn proves_not_applied(&self, failure: &ProposalFailure) -> bool {
        !matches!(failure, ProposalFailure::Final(_))
    }

    async fn handle_failure(&mut self, failure: ProposalFailure, _: RetryState) -> Result<Option<Duration>> {
        let continues_round = matches!(failure, ProposalFailure::WrongMember(_));
        if !matches!(failure, ProposalFailure::NoMemberLeft) {
            self.last_rejection = Some(failure);
        }
        if continues_round {
            return Ok(None);
        }
        self.search = None;
        Ok(Some(RETRY_INTERVAL))
    }
}
