//! Erasure within a deadline. One call deletes the keys, and the cluster purges and scrubs them by itself.

use super::{new_receipt_id, require_match};
use crate::admin::connection::connector::{Connector, Purpose};
use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::handle::Admin;
use crate::admin::keyspace::{KeyspaceAdmin, ShardResults, run_all};
use crate::connection::scope::Scope;
use crate::etcd_fallback::{describe_missing_service, lacks_admin_service};
use bytes::Bytes;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::operation::State;
use concur_proto::concur::admin::v1::{EraseWithinRequest, EraseWithinResponse, GetOperationRequest};
use std::time::Duration;
use tonic::Code;

/// How often a call is sent if members do not respond. Its id makes that safe.
const ATTEMPTS_MAX: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Options of [`Admin::erase_within`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct EraseWithinOptions {
    /// The time until the deadline, at most 366 days. Readers may lag by a quarter of it. Zero purges and scrubs at once.
    pub within: Duration,
    /// The namespace; if `None`, the primary one.
    pub namespace: Option<String>,
    /// The receipt's id; if `None`, a random one. Repeating a call with its id erases nothing more.
    pub id: Option<u64>,
    /// Whether to delete no live key, and only purge the history, as after a move.
    pub history_only: bool,
    /// The receipt that this erasure repeats, because a restore has undone it.
    pub repeats: Option<u64>,
    /// Spares the keys that were written after this revision.
    pub spare_after_revision: Option<u64>,
    /// See [`EraseOptions::all_shards`](crate::admin::EraseOptions::all_shards).
    pub all_shards: bool,
    /// Whether to only count the keys.
    pub dry_run: bool,
}

/// An erasure whose keys are deleted, and will leave the history and all files by its deadline.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct QueuedErasure {
    /// The id of its [receipt](concur_directory::ErasureReceipt), which all shards of a keyspace share.
    pub id: u64,
    /// The namespace.
    pub namespace: String,
    /// The number of keys that it has deleted.
    pub key_count: u64,
    /// The revision up to which the history will be purged; 0 in a namespace that is ordered per key.
    pub revision: u64,
    /// The deadline, in milliseconds since 1970; 0 after a dry run.
    pub deadline_ms: u64,
    /// The number of keys that it has spared.
    pub spared_count: u64,
    /// The first 100 of them. A repeated call has none.
    pub spared_keys: Vec<Bytes>,
    /// The name of its operation; `None` after a dry run.
    operation: Option<String>,
    member: Admin,
    found_nothing: bool,
}

impl EraseWithinOptions {
    /// The options to erase all selected keys of the primary namespace.
    pub fn new(within: Duration) -> Self {
        Self {
            within,
            namespace: None,
            id: None,
            history_only: false,
            repeats: None,
            spare_after_revision: None,
            all_shards: false,
            dry_run: false,
        }
    }
}

impl Admin {
    /// Deletes a range of a store's keys now. By the deadline, the cluster removes them from the history and from every holder's files,
    /// together with other erasures. Until then they are readable at past revisions. The user must be an `admin` or the namespace's `root`.
    ///
    /// # Errors
    ///
    /// Fails without that permission, without a quorum of the namespace or the directory, and below feature level 7. If no member has
    /// responded, the keys may be deleted: repeat the call. If no key matches, the cause is [`NothingErased`](super::NothingErased).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use concur_client::admin::{Admin, EraseWithinOptions, Result};
    /// # async fn example(admin: Admin) -> Result {
    /// let options = EraseWithinOptions::new(std::time::Duration::from_secs(24 * 3600));
    /// let erasure = admin.erase_within("users/alice", "", &options).await?;
    /// println!("receipt {:x}", erasure.id);
    /// # Ok(()) }
    /// ```
    pub async fn erase_within(
        &self,
        key: impl Into<Bytes>,
        range_end: impl Into<Bytes>,
        options: &EraseWithinOptions,
    ) -> Result<QueuedErasure> {
        let erasure = Box::pin(self.queue_erasure(key.into(), range_end.into(), options)).await?;
        require_match(&erasure.namespace, [(erasure.id, erasure.found_nothing)])?;
        Ok(erasure)
    }

    async fn queue_erasure(&self, key: Bytes, range_end: Bytes, options: &EraseWithinOptions) -> Result<QueuedErasure> {
        let namespace = match &options.namespace {
            Some(name) => name.clone(),
            None => self.primary_name().await?,
        };
        let request = EraseWithinRequest {
            namespace,
            erasure_id: options.id.unwrap_or_else(new_receipt_id),
            key,
            range_end,
            within_ms: u64::try_from(options.within.as_millis()).unwrap_or(u64::MAX),
            history_only: options.history_only,
            repeats: options.repeats,
            spare_after_revision: options.spare_after_revision,
            dry_run: options.dry_run,
            ..Default::default()
        };

        let connector = self.connector.within(Scope::of(&request.namespace), Purpose::Root);
        let mut attempt_count = 0;
        loop {
            attempt_count += 1;
            let connection = self.connect_to_erase(&connector, &request.namespace).await?;
            match queue_at_member(&connector, connection, &request).await {
                Err(error) if error.is(ErrorKind::Unreachable) && attempt_count < ATTEMPTS_MAX => {}
                result => return result,
            }
        }
    }
}

async fn queue_at_member(connector: &Connector, mut connection: Connection, request: &EraseWithinRequest) -> Result<QueuedErasure> {
    let send = async |connection: &Connection| connection.attempt(client!(AdminClient, connection).erase_within(request.clone())).await;
    let mut connector = connector.following(&connection);
    let mut result = send(&connection).await;

    // An operator may have been logged in as this namespace's user of the same name.
    if connector.options.login.is_some() && result.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied) {
        let operator = connector.within(connector.scope.clone(), Purpose::Operator);
        if let Some(operators_connection) = operator.connect().await.ok().filter(Connection::has_token) {
            (connector, connection) = (operator, operators_connection);
            result = send(&connection).await;
        }
    }

    let response = match result {
        Ok(response) => response.into_inner(),
        Err(status) if lacks_admin_service(&status) => {
            return Err(Error::failed(describe_missing_service(&connection.endpoint)));
        }
        Err(status) => {
            let kind = if request.dry_run { RequestKind::Read } else { RequestKind::Write };
            return Err(connection.diagnose_operation(kind, &status).await);
        }
    };
    let EraseWithinResponse { erasure_id, key_count, revision, deadline_ms, spared_count, spared_keys, operation, found_nothing } =
        response;
    Ok(QueuedErasure {
        id: erasure_id,
        namespace: request.namespace.clone(),
        key_count,
        revision,
        deadline_ms,
        spared_count,
        spared_keys,
        operation: operation.map(|operation| operation.name),
        member: Admin::new(connector),
        found_nothing,
    })
}

impl KeyspaceAdmin {
    /// [Erases](Admin::erase_within) a key or a range in the shards that may have it, under one receipt. It ignores
    /// [`EraseWithinOptions::namespace`].
    ///
    /// # Errors
    ///
    /// Fails if no route has those keys, and with [`NothingErased`](super::NothingErased) if no shard has any.
    pub async fn erase_within(&self, key: &[u8], range_end: &[u8], options: &EraseWithinOptions) -> Result<ShardResults<QueuedErasure>> {
        let id = Some(options.id.unwrap_or_else(new_receipt_id));
        let calls = self.erased_ranges(key, range_end, options.all_shards)?.into_iter().map(|range| {
            let options = EraseWithinOptions { namespace: Some(range.shard.clone()), id, ..options.clone() };
            (range.shard, async move { Box::pin(self.admin.queue_erasure(range.key, range.range_end, &options)).await })
        });
        let results = run_all(calls.collect()).await;
        if results.check().is_ok() {
            require_match(&self.name, results.succeeded.values().map(|erasure| (erasure.id, erasure.found_nothing)))?;
        }
        Ok(results)
    }
}

impl QueuedErasure {
    /// What the erasure waits for; `None` once the keys have left every holder's files.
    ///
    /// # Errors
    ///
    /// As for [`wait`](Self::wait).
    pub async fn wait_reason(&self) -> Result<Option<String>> {
        self.wait_reason_at(&self.member.connector.connect().await?).await
    }

    /// Waits until the keys have left every holder's files. That takes three quarters of the time until the deadline, and has no limit
    /// while a holder is down.
    ///
    /// # Errors
    ///
    /// Fails if no member responds, or if the namespace is removed or replaced meanwhile.
    pub async fn wait(&self) -> Result {
        let mut connection = self.member.connector.connect().await?;
        loop {
            let reason = match self.wait_reason_at(&connection).await {
                Ok(reason) => reason,
                // The member may have stopped, or the login may have ended.
                Err(_) => {
                    connection = self.member.connector.connect().await?;
                    self.wait_reason_at(&connection).await?
                }
            };
            if reason.is_none() {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_reason_at(&self, connection: &Connection) -> Result<Option<String>> {
        let Some(name) = self.operation.clone() else { return Ok(None) };
        let request = GetOperationRequest { name, ..Default::default() };
        let operation = connection.call(RequestKind::Read, client!(AdminClient, connection).get_operation(request)).await?;
        match operation.state() {
            State::Done => Ok(None),
            State::Failed => Err(Error::failed(operation.reason)),
            _ => Ok(Some(operation.reason)),
        }
    }
}
