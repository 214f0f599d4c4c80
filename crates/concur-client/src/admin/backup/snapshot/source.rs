//! The choice of the member from which a snapshot is saved. A member without a quorum may lack any number of acknowledged writes.

use super::confirmation::Confirmation;
use super::destination::SaveError;
use super::transfer::{SavedSnapshot, Staleness, Transfer};
use crate::admin::connection::Connection;
use crate::admin::connection::connector::Connector;
use crate::admin::error::Error;
use crate::retry::retry_loop::{self, Failover, RepeatPolicy, RetryState};
use std::time::{Duration, Instant};

/// How long a snapshot waits for members that are sending other snapshots, unless the timeout is longer.
const BUSY_WAIT_TIME: Duration = Duration::from_secs(60);
/// The first and the longest pause between two attempts of that wait.
const BUSY_BACKOFF_MIN: Duration = Duration::from_millis(100);
const BUSY_BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The number of pauses after which the wait is reported. A member needs a moment to notice that its last transfer has ended.
const QUIET_RETRIES_MAX: u32 = 4;

/// A saved snapshot, of which its member does not know yet.
pub(crate) struct SentSnapshot {
    pub(crate) saved: SavedSnapshot,
    pub(crate) confirmation: Confirmation,
}

/// The result of asking the members for a current snapshot.
enum Source {
    Current(Box<SavedSnapshot>),
    /// No member has a quorum, and this is the most advanced one that responds.
    Stale(Box<Connection>),
}

/// Tries one member after another, until one has a quorum and is idle. `allow_stale` applies if none has a quorum.
pub(crate) async fn save_from_any_member(transfer: &Transfer<'_>, allow_stale: bool) -> Result<SentSnapshot, SaveError> {
    let connector = &transfer.member_connector().logged_in().await.map_err(Error::not_found_as_failure)?;
    let connection = &match retry_while_busy(connector, || save_current(transfer, connector)).await? {
        Source::Current(saved) => return Ok(SentSnapshot::new(transfer, connector, *saved)),
        Source::Stale(connection) if allow_stale => *connection,
        Source::Stale(_) => return Err(SaveError::Stale),
    };

    let saved = retry_while_busy(connector, || save(transfer, connection, Staleness::Allowed)).await?;
    let consequence = "the snapshot contains this member's applied state, and may lack the latest writes";
    let namespace = if transfer.namespace.is_empty() { "the primary namespace" } else { transfer.namespace };
    connector.note(&format!("{} could not reach a quorum of {namespace}: {consequence}", connection.endpoint));
    Ok(SentSnapshot::new(transfer, connector, saved))
}

/// One attempt, at a member whose state is current and undisputed. After a failure, [`save_from_any_member`] finds the cause.
pub(crate) async fn save_from_first_member(transfer: &Transfer<'_>) -> Option<SentSnapshot> {
    let connector = transfer.member_connector();
    let mut search = connector.search();
    let node = search.next().await.filter(|node| node.is_preferred && !node.is_disputed)?;
    search.put_back(node);

    let connection = connector.connect_through(&mut search).await.ok()?;
    let saved = save(transfer, &connection, Staleness::Rejected).await.ok()?;
    Some(SentSnapshot::new(transfer, &connector.following(&connection), saved))
}

impl SentSnapshot {
    fn new(transfer: &Transfer<'_>, connector: &Connector, saved: SavedSnapshot) -> Self {
        Self { confirmation: Confirmation::new(transfer, connector, &saved), saved }
    }
}

async fn retry_while_busy<T, F>(connector: &Connector, attempt: impl Fn() -> F) -> Result<T, SaveError>
where
    F: Future<Output = Result<T, SaveError>>,
{
    let deadline = Instant::now() + BUSY_WAIT_TIME.max(connector.options.timeout);
    retry_loop::run(RepeatPolicy::Read, &mut BusyWait { connector, deadline }, move |()| attempt()).await
}

/// Waits for members that are sending other snapshots.
struct BusyWait<'c> {
    connector: &'c Connector,
    deadline: Instant,
}

impl Failover for BusyWait<'_> {
    type Target = ();
    type Failure = SaveError;
    type Error = SaveError;

    async fn choose_target(&mut self, _: RetryState) -> Result<(), SaveError> {
        Ok(())
    }

    async fn handle_failure(&mut self, failure: SaveError, state: RetryState) -> Result<Option<Duration>, SaveError> {
        let rejection = match failure {
            SaveError::Busy(rejection) if Instant::now() < self.deadline => rejection,
            failure => return Err(failure),
        };
        if state.backoff_count == QUIET_RETRIES_MAX {
            self.connector.note(&format!("waiting for a member: {rejection}"));
        }
        Ok(Some(state.backoff(BUSY_BACKOFF_MIN, BUSY_BACKOFF_MAX)))
    }
}

/// Asks each member once.
async fn save_current(transfer: &Transfer<'_>, connector: &Connector) -> Result<Source, SaveError> {
    let mut search = connector.search();
    let (mut stale_member, mut busy_rejection, mut first_failure) = (None, None, None);
    while let Some(node) = search.next().await {
        let connection = connector.connection(node.endpoint, node.channel)?;
        match save(transfer, &connection, Staleness::Rejected).await {
            Ok(saved) => {
                if node.is_disputed {
                    let (name, endpoint) = (transfer.namespace, &connection.endpoint);
                    connector.warn(&format!("the members of {name} differ, and this is the state of {endpoint}; see `concur status`"));
                }
                return Ok(Source::Current(Box::new(SavedSnapshot { is_disputed: node.is_disputed, ..saved })));
            }
            Err(SaveError::Stale) => {
                let position = applied_position(&connection).await;
                if stale_member.as_ref().is_none_or(|(best, _)| position > *best) {
                    stale_member = Some((position, connection.clone()));
                }
            }
            Err(SaveError::Busy(rejection)) => busy_rejection = Some(rejection),
            // A later member may also fail because it cannot verify the token.
            Err(SaveError::Failed(failure))
                if failure.is_transient() || stale_member.is_some() || busy_rejection.is_some() || first_failure.is_some() =>
            {
                first_failure.get_or_insert(failure);
            }
            Err(error) => return Err(error),
        }
        if search.voters.is_empty() {
            search.extend(connection.list_members().await.unwrap_or_default().into_iter().flat_map(|member| member.client_ur_ls));
        }
    }

    // A busy member may have a quorum, or be the only one that has the cut.
    match (busy_rejection, stale_member) {
        (Some(rejection), _) => Err(SaveError::Busy(rejection)),
        (None, Some((_, connection))) => Ok(Source::Stale(Box::new(connection))),
        (None, None) => Err(first_failure.unwrap_or_else(|| connector.search_error(&search)).into()),
    }
}

/// The epoch of a member's state, and the decisions that it has applied in it.
async fn applied_position(connection: &Connection) -> Option<(u64, u64)> {
    let namespace = connection.namespace_name().await?;
    let group = connection.native_status().await.ok()?.groups.into_iter().find(|group| group.namespace == namespace)?;
    Some((group.epoch, group.executed))
}

/// Logs in again if the token has ended during the attempts at other members, or is unknown at this one.
async fn save(transfer: &Transfer<'_>, connection: &Connection, staleness: Staleness) -> Result<SavedSnapshot, SaveError> {
    match transfer.save(connection, staleness).await {
        Err(SaveError::Failed(failure)) if connection.may_cure_by_login(&failure) => {
            connection.log_in().await?;
            transfer.save(connection, staleness).await
        }
        result => result,
    }
}
