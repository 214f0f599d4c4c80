//! `TransactionStore` admits clients' commands of transactions across namespaces, and asks other stores about them.

use crate::metadata::rejection;
use crate::status::{kv_error_status, rejection_status};
use bytes::Bytes;
use concur_base::{Epoch, ErrorCause, RESERVATION_DELAY, Wire};
use concur_directory::{AdminRequest, Directory, StoreFate};
use concur_kv::cross_txn::{
    CrossCommand, CrossError, CrossReply, CrossStatus, FenceState, Inquiry, InquiryAnswer, LARGE_PART_LEVEL, SNAPSHOT_LEVEL, STORES_MAX,
    StoreId, TURN_WAIT_MAX, Turn,
};
use concur_kv::{Account, Kv, KvError, Txn};
use concur_kv_service::{StoreHandle, StoreRequestError};
use concur_node::handle::{ClientId, Level};
use concur_node::{DirectoryHandle, GroupEntry};
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::admin::v1::rejection::Reason;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Status;

/// One history of a store on this node.
#[derive(Debug, Clone)]
pub struct TransactionStore {
    /// Its id in transactions.
    pub id: StoreId,
    pub(crate) handle: StoreHandle,
    pub(crate) timeout: Duration,
}

impl TransactionStore {
    /// Returns `None` unless the group is a store.
    pub fn of(group: &GroupEntry, timeout: Duration) -> Option<Self> {
        let handle = group.service::<StoreHandle>()?.clone();
        Some(Self { id: StoreId { group: group.id, history: Epoch(handle.serving_state().history()) }, handle, timeout })
    }

    /// Checks a client's command, and encodes it for the log. It may name only stores of this scope: an invented home would never
    /// release the locks, and an invented participant would never let its outcome go.
    pub async fn admit(&self, directory: &DirectoryHandle, account: &Account, command: &CrossCommand) -> Result<Bytes, Status> {
        // A joining member may not know the store's history yet.
        if !self.handle.serving_state().is_member() {
            return Err(Status::unavailable("this node is not a current member of the namespace; use another member"));
        }
        if self.handle.serving_state().auth().is_enabled() && *account == Account::Nobody {
            return Err(kv_error_status(KvError::UserEmpty));
        }
        let level = self.required_level(command).await?;

        let others = match command {
            CrossCommand::Commit { votes, .. } | CrossCommand::CommitGuarded { votes, .. } | CrossCommand::Resolve { votes, .. }
                if votes.len() >= STORES_MAX =>
            {
                return Err(cross_error_status(CrossError::InvalidParts));
            }
            CrossCommand::Prepare { id, .. }
            | CrossCommand::PrepareGuarded { id, .. }
            | CrossCommand::Lock { id, is_only_part: false, .. } => vec![id.home],
            CrossCommand::Commit { votes, .. } | CrossCommand::CommitGuarded { votes, .. } => votes.iter().map(|vote| vote.store).collect(),
            CrossCommand::Reserve { .. } | CrossCommand::Lock { .. } => Vec::new(),
            _ if command.uses_fence() => Vec::new(),
            CrossCommand::Abort { .. }
            | CrossCommand::Resolve { .. }
            | CrossCommand::Release { .. }
            | CrossCommand::Unlock { .. }
            | CrossCommand::AwaitTurn { .. } => {
                return Ok(command.encode_at_level(account, self.id, level));
            }
            _ => return Err(kv_error_status(KvError::PermissionDenied)),
        };
        // A sealed parent, which may have left its scope, takes no new locks. Its own reply says so, or has a commit's recorded outcome.
        if self.handle.serving_state().growth_phase().is_sealed() {
            return Ok(command.encode_at_level(account, self.id, level));
        }

        let needs_scope = level < SNAPSHOT_LEVEL || !others.is_empty() || command.uses_fence();
        if needs_scope && self.check_scope(directory.local_copy(), &others).is_err() {
            let copy = directory.newest_copy().await;
            let lists_scope = copy.as_ref().is_some_and(|copy| copy.txn_scope(self.id.group).is_some());
            if let Err(refusal) = self.check_scope(copy, &others) {
                // A restored store has its scope before the directory does.
                let awaits_directory = !lists_scope && self.status(Level::Eventual).await.is_ok_and(|status| status.scope.is_some());
                return Err(if awaits_directory { ErrorCause::Unavailable.attach(refusal) } else { refusal });
            }
        }

        if let CrossCommand::Prepare { id, part, .. } | CrossCommand::PrepareGuarded { id, part, .. } = command
            && account.user_name().is_some()
            && part.is_read_only()
        {
            self.check_readers_home(directory, account.clone(), part.clone(), id.home).await?;
        }
        Ok(command.encode_at_level(account, self.id, level))
    }

    /// Answers an [admitted](Self::admit) `AwaitTurn`, within half of `timeout`. `None` for any other command.
    pub async fn await_turn(&self, admitted: &Bytes, timeout: Duration) -> Result<Option<CrossReply>, Status> {
        let Some((account, _, CrossCommand::AwaitTurn { age, part, wait_ms, checks_conditions })) = CrossCommand::decode(admitted) else {
            return Ok(None);
        };
        let end = tokio::time::Instant::now() + Duration::from_millis(wait_ms.into()).min(TURN_WAIT_MAX).min(timeout / 2);
        let state = self.handle.serving_state().clone();
        let begin = move |kv: &Kv| Turn::new(kv, &account, age, part, checks_conditions).map(|turn| state.await_turn(turn, kv));

        let reply = match self.read(Level::Eventual, begin).await? {
            Ok(receiver) => tokio::time::timeout_at(end, receiver).await.ok().and_then(Result::ok),
            Err(error) => Some(CrossReply::Refused(error)),
        };
        // A client for which there was no room must not ask again at once.
        if reply.is_none() {
            tokio::time::sleep_until(end.min(tokio::time::Instant::now() + RESERVATION_DELAY)).await;
        }
        Ok(reply.or(Some(CrossReply::Conflict)))
    }

    /// Commits a command of the node itself.
    pub async fn execute(&self, command: &CrossCommand) -> Result<CrossReply, Status> {
        match self.commit(command).await.map_err(rejection_status)? {
            CrossReply::Refused(error) => Err(cross_error_status(error)),
            reply => Ok(reply),
        }
    }

    /// Like [`execute`](Self::execute), but a refusal is a reply.
    pub(crate) async fn commit(&self, command: &CrossCommand) -> Result<CrossReply, StoreRequestError> {
        let encoded = command.encode(&Account::Node, self.id);
        let (reply, _) = self.handle.execute(ClientId::default(), encoded, Instant::now() + self.timeout).await?;
        Ok(CrossReply::decode(&reply))
    }

    /// Reads the summary of the store's transactions.
    pub async fn status(&self, level: Level) -> Result<CrossStatus, Status> {
        self.read(level, Kv::cross_status).await
    }

    /// Asks another store, and commits the consequence here. Returns that command; `None` if either store has not answered.
    pub async fn inquire(&self, directory: &DirectoryHandle, inquiry: Inquiry) -> Option<CrossCommand> {
        let fate = match directory.local_copy()?.store_fate(inquiry.target())? {
            StoreFate::Lost => directory.current_copy().await?.store_fate(inquiry.target())?,
            fate => fate,
        };
        let command = inquiry.follow_up(match fate {
            StoreFate::Live(id) => InquiryAnswer::Reply(CrossReply::decode(&directory.call_group(id, inquiry.command().to_bytes()).await?)),
            StoreFate::Drained => InquiryAnswer::Removed,
            StoreFate::Lost => InquiryAnswer::RemovedByForce,
        })?;
        self.execute(&command).await.ok().map(|_| command)
    }

    /// Like [`inquire`](Self::inquire), for an operator. A store that was restored alone first needs a directory, to find its homes lost.
    pub async fn inquire_for_operator(&self, directory: &DirectoryHandle, inquiry: Inquiry) -> Result<Option<CrossCommand>, Status> {
        if directory.local_copy().is_none() {
            directory.request(AdminRequest::Bootstrap, false, Vec::new(), "").await.map_err(|error| rejection(Reason::NotReady, error))?;
        }
        Ok(self.inquire(directory, inquiry).await)
    }

    pub(crate) async fn read<T: Send + 'static>(&self, level: Level, read: impl FnOnce(&Kv) -> T + Send + 'static) -> Result<T, Status> {
        self.handle.read(level, self.handle.metadata_footprint(), Instant::now() + self.timeout, read).await.map_err(rejection_status)
    }

    /// The store's feature level, provided that every member can apply the command.
    async fn required_level(&self, command: &CrossCommand) -> Result<u32, Status> {
        let level = || self.handle.serving_state().feature_level();
        let is_new =
            command.needs_snapshot_level() || matches!(command, CrossCommand::AdvanceFence { state: Some(FenceState::Moved(_)), .. });
        let (needed, subject) = match is_new {
            _ if command.needs_history_level() => (concur_kv::HISTORY_LEVEL, "a guard against later changes"),
            _ if command.needs_large_part_level() => {
                (LARGE_PART_LEVEL, "a part with a TTL, or with more than 128 conditions or operations,")
            }
            true => (SNAPSHOT_LEVEL, "the request"),
            false => return Ok(level()),
        };
        // This member may be behind.
        if level() < needed && self.status(Level::Strong).await.map(|_| level())? < needed {
            return Err(rejection(Reason::NotReady, format!("{subject} needs feature level {needed}; upgrade every member first")));
        }
        Ok(level())
    }

    /// Only the home can end an abandoned part, so a user without write permission may not name one that is down.
    async fn check_readers_home(&self, directory: &DirectoryHandle, account: Account, part: Txn, home: StoreId) -> Result<(), Status> {
        let is_reader = self.read(Level::Eventual, move |kv| kv.is_readers_part(&account, &part)).await?;
        let probe = CrossCommand::ListParts { home: self.id.group }.to_bytes();
        if is_reader && directory.call_group(home.group, probe).await.is_none() {
            return Err(Status::unavailable("the transaction's home does not answer this namespace"));
        }
        Ok(())
    }

    fn check_scope(&self, directory: Option<Arc<Directory>>, others: &[StoreId]) -> Result<(), Status> {
        let no_directory = || format!("{}. A restored cluster regains its scopes once all its nodes have started", CrossError::NotInScope);
        let directory = directory.ok_or_else(|| rejection(Reason::NotReady, no_directory()))?;
        let scope = directory.txn_scope(self.id.group).ok_or_else(|| cross_error_status(CrossError::NotInScope))?;
        let awaits_restore = directory.awaits_restore(self.id.group);
        if others.iter().any(|other| directory.awaits_restore(other.group) != awaits_restore) {
            let cause = format!("the scope `{scope}` is partly restored, so the transaction would lose a part");
            return Err(ErrorCause::Unavailable.attach(rejection(Reason::NotReady, format!("{cause}; `concur status` shows what remains"))));
        }
        if others.iter().all(|other| directory.is_in_txn_scope(other.group, other.history, scope)) {
            return Ok(());
        }
        let cause = format!("another namespace of the transaction is not in the scope `{scope}`, or has just been recovered or restored");
        let refusal = rejection(Reason::NotReady, format!("{cause}; `concur namespace describe` shows its scope"));

        // Only the history differs if each store, or its successor, is in the scope.
        let continues_in_scope = |other: &StoreId| match directory.store_fate(other.group) {
            Some(StoreFate::Live(current)) => directory.txn_scope(current) == Some(scope),
            _ => false,
        };
        Err(if others.iter().all(continues_in_scope) { ErrorCause::Unavailable.attach(refusal) } else { refusal })
    }
}

/// The status for a command that a store has rejected.
pub fn cross_error_status(error: CrossError) -> Status {
    match error {
        CrossError::Store(error) => kv_error_status(error),
        CrossError::NotInScope | CrossError::NotInDoubt => rejection(Reason::NotReady, error),
        CrossError::HistoryChanged => ErrorCause::Unavailable.attach(rejection(Reason::NotReady, error)),
        CrossError::ReadOnly => ErrorCause::ReadOnlyShard.attach(rejection(Reason::NotReady, error)),
        // After the code of `NotReady`, a native client would try the other members.
        CrossError::Moved(_) => ErrorCause::ReadOnlyShard.attach(rejection(Reason::Invalid, error)),
        CrossError::TooManyDeletes => ErrorCause::TooManyDeletes.attach(rejection(Reason::Invalid, error)),
        CrossError::LeasedKey => ErrorCause::LeasedKey.attach(rejection(Reason::Invalid, error)),
        _ => rejection(Reason::Invalid, error),
    }
}

/// Answers another store's inquiry. Neither command's reply has a key or a value.
pub(crate) fn answer_inquiry(
    group: Arc<GroupEntry>,
    request: Bytes,
    timeout: Duration,
) -> Pin<Box<dyn Future<Output = Option<Bytes>> + Send>> {
    Box::pin(async move {
        let is_inquiry = |command: &CrossCommand| matches!(command, CrossCommand::Abort { .. } | CrossCommand::ListParts { .. });
        let command = CrossCommand::from_bytes(&request).ok().filter(is_inquiry)?;
        let store = TransactionStore::of(&group, timeout).filter(|store| store.handle.serving_state().is_member())?;
        Some(store.execute(&command).await.ok()?.to_bytes())
    })
}
