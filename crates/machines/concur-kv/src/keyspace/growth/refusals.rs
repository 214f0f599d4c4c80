//! The requests that a parent or a closed child refuses. The matches are exhaustive, so a new kind of request forces a decision.

use super::state::GrowthPhase;
use crate::cross_txn::CrossCommand;
use crate::{Command, Kv, KvError, Op, Query, RangeQuery, Revision, Txn};

impl Kv {
    /// Checks that the store accepts clients' writes, and reads of its current keys.
    ///
    /// # Errors
    ///
    /// [`KvError::ShardSplit`] in a sealed parent, and [`KvError::ShardClosed`] in a closed child.
    pub fn check_serving(&self) -> Result<(), KvError> {
        match self.growth_phase() {
            GrowthPhase::Idle | GrowthPhase::Copying { .. } => Ok(()),
            GrowthPhase::Resolving { .. } | GrowthPhase::Sealed { .. } => Err(KvError::ShardSplit),
            GrowthPhase::Closed { .. } => Err(KvError::ShardClosed),
        }
    }

    /// Checks a command that has no account.
    pub(crate) fn check_growth_admits_command(&self, command: &Command) -> Result<(), KvError> {
        match command {
            Command::Txn(txn) if self.reads_only_past(txn) => self.check_opened(),
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compact { .. }
            | Command::Forget
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseRenew { .. }
            | Command::LeaseExpire { .. }
            | Command::LeaseGrace { .. }
            | Command::As { .. } => self.check_serving(),
            // A child may already have the keys, and would never learn of their removal.
            Command::Erase { .. } => self.check_idle(),
            Command::Read(query) => self.check_growth_admits_query(query),
            Command::Auth(_) => self.check_opened(),
            Command::AlarmArm { .. } | Command::AlarmDisarm { .. } | Command::SetQuota { .. } => Ok(()),
        }
    }

    /// Checks a query that has no account.
    pub(crate) fn check_growth_admits_query(&self, query: &Query) -> Result<(), KvError> {
        match query {
            Query::Range(range) => self.check_growth_admits_range(range),
            Query::Txn(txn) if self.reads_only_past(txn) => self.check_opened(),
            Query::History(history) if !history.reads_current_keys() => self.check_opened(),
            Query::Txn(_)
            | Query::History(_)
            | Query::Revalidate { .. }
            | Query::LeaseTimeToLive { .. }
            | Query::Leases
            | Query::As { .. } => self.check_serving(),
            Query::User { .. } | Query::Users | Query::Role { .. } | Query::Roles | Query::AuthStatus => self.check_opened(),
            Query::Alarms | Query::Status | Query::HashAt { .. } => Ok(()),
        }
    }

    pub(crate) fn check_growth_admits_range(&self, range: &RangeQuery) -> Result<(), KvError> {
        if self.is_past(range) { self.check_opened() } else { self.check_serving() }
    }

    /// Checks a command of a transaction. `is_decided` says that the store can no longer decide the transaction of a `Commit`.
    pub(crate) fn check_growth_admits_cross(&self, command: &CrossCommand, is_decided: bool) -> Result<(), KvError> {
        match command {
            // The client would take a refusal for "not applied", and commit again in a child.
            CrossCommand::Commit { .. } | CrossCommand::CommitGuarded { .. } if is_decided => Ok(()),
            CrossCommand::Commit { .. }
            | CrossCommand::CommitGuarded { .. }
            | CrossCommand::Prepare { .. }
            | CrossCommand::PrepareGuarded { .. }
            | CrossCommand::Lock { .. }
            | CrossCommand::Reserve { .. }
            | CrossCommand::ReserveKeys { .. }
            | CrossCommand::AwaitTurn { .. } => self.check_serving(),
            CrossCommand::AdvanceFence { .. } | CrossCommand::AdvanceFenceWithTtls { .. } => self.check_idle(),
            CrossCommand::Abort { .. }
            | CrossCommand::Resolve { .. }
            | CrossCommand::ForceResolve { .. }
            | CrossCommand::Unlock { .. }
            | CrossCommand::Release { .. }
            | CrossCommand::ReadFence
            | CrossCommand::SetScope { .. }
            | CrossCommand::SetShard { .. }
            | CrossCommand::MarkPart { .. }
            | CrossCommand::ListParts { .. }
            | CrossCommand::Settle { .. }
            | CrossCommand::Forget { .. }
            | CrossCommand::PauseReader { .. }
            | CrossCommand::Growth(_) => Ok(()),
        }
    }

    fn check_idle(&self) -> Result<(), KvError> {
        self.check_serving()?;
        if self.growth_phase() == GrowthPhase::Idle { Ok(()) } else { Err(KvError::ShardGrowing) }
    }

    fn check_opened(&self) -> Result<(), KvError> {
        if self.growth_phase().is_closed() { Err(KvError::ShardClosed) } else { Ok(()) }
    }

    fn reads_only_past(&self, txn: &Txn) -> bool {
        txn.compare.is_empty() && txn.success.iter().all(|op| matches!(op, Op::Range(range) if self.is_past(range)))
    }

    /// A later revision than a sealed parent's own belongs to its children.
    fn is_past(&self, range: &RangeQuery) -> bool {
        range.revision > Revision::CURRENT && range.revision <= self.store.revision
    }
}
