//! Erasure of keys from every holder's files.
//!
//! A member erases the keys from the namespace's state, and the directory then orders the scrubs without learning the keys. If the operation
//! is interrupted between the two, there is no receipt, and repeating it does both again.
//!
//! `erasure` in `concur-directory` describes the later steps.

pub(super) mod receipts;
pub(super) mod repetition;
mod two_steps;
pub(super) mod within;

use super::access::tenant::list_at;
use super::connection::connector::{Connector, Purpose};
use super::connection::{Connection, RequestKind, client};
use super::error::{Error, ErrorKind, Result};
use super::handle::Admin;
use crate::ClientError;
use crate::connection::scope::Scope;
use crate::directory::{ClusterView, DirectoryRequest};
use crate::error::texts::{Cause, DecodeCause};
use crate::retry::random_nonzero;
use bytes::Bytes;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::{EraseRequest, EraseResponse};
use std::collections::BTreeSet;
use tonic::Code;

/// Options of [`Admin::erase`].
#[derive(Debug, Clone, Default)]
pub struct EraseOptions {
    /// The namespace; if `None`, the primary one.
    pub namespace: Option<String>,
    /// A client that orders the scrubs under another login, which a cluster below feature level 5 needs if the passwords differ.
    pub operator: Option<Admin>,
    /// Whether to only count the keys and find the holders.
    pub dry_run: bool,
    /// In a keyspace, whether to include every shard of the keys' routes. Their logs may have a key as the bound of a range.
    pub all_shards: bool,
}

/// An erasure whose scrubs are ordered.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Erasure {
    /// The id of its [receipt](concur_directory::ErasureReceipt) in the audit log.
    pub id: u64,
    /// The namespace.
    pub namespace: String,
    /// The number of keys that existed.
    pub key_count: u64,
    /// The cluster's state, which lists the erasure with the nodes that must scrub.
    pub view: ClusterView,
    /// The client with which to wait for the scrubs and read the receipt. For a tenant's `root`, it sees only this namespace.
    pub admin: Admin,
    pub(crate) found_nothing: bool,
}

/// The [cause](Error::downcast_ref) of an erasure's error if no key matched, neither a live one nor one in the history.
///
/// The nodes scrub their files anyway, which removes the keys that were deleted and compacted before.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "no key matches in {place}, so none was deleted. Check the name, and whether it is a prefix or in another namespace. Keys that were \
     deleted before still leave the files, under receipt {}",
    Vec::from_iter(receipts.iter().map(|id| format!("{id:x}"))).join(", ")
)]
#[non_exhaustive]
pub struct NothingErased {
    /// The namespace or the keyspace.
    pub place: String,
    /// The id of the receipt. Without a deadline, each shard of a keyspace has its own.
    pub receipts: BTreeSet<u64>,
}

/// Fails if every part of an erasure has found nothing. Each part is a receipt's id, and whether it has found nothing.
pub(super) fn require_match(place: &str, parts: impl IntoIterator<Item = (u64, bool)>) -> Result {
    let mut receipts = BTreeSet::new();
    for (id, found_nothing) in parts {
        if !found_nothing {
            return Ok(());
        }
        receipts.insert(id);
    }
    Err(Error::caused_by(ErrorKind::Failed, NothingErased { place: place.into(), receipts }))
}

impl Admin {
    /// [Erases](crate::Store::erase_range) a range of keys with all their versions, and orders every holder to scrub its files.
    /// Bootstraps the directory if the cluster has none. The user must be an `admin` or the namespace's `root`.
    ///
    /// In a store, it warns that paged reads and lagging watches fail, which [`erase_within`](Self::erase_within) avoids. In a tree,
    /// `key` is a node's path, and the range of that prefix stands for its subtree.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send) and [`Store::erase`](crate::Store::erase). The keys may be deleted but not scrubbed: repeat the call.
    /// If no key matches, the cause is [`NothingErased`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use concur_client::admin::{Admin, Goal, Result};
    /// # async fn example(admin: Admin) -> Result {
    /// let erasure = admin.erase("users/alice", "", &Default::default()).await?;
    /// erasure.admin.wait_for(Goal::KeysScrubbed(erasure.id), erasure.view, None).await?;
    /// # Ok(()) }
    /// ```
    pub async fn erase(&self, key: impl Into<Bytes>, range_end: impl Into<Bytes>, options: &EraseOptions) -> Result<Erasure> {
        let erasure = Box::pin(self.erase_without_warnings(key.into(), range_end.into(), options)).await?;

        let is_tree = erasure.view.namespace(&erasure.namespace).is_some_and(|namespace| namespace.kind == concur_tree::KIND);
        if !is_tree {
            self.warn_of_failing_readers(&erasure.namespace);
        }
        require_match(&erasure.namespace, [(erasure.id, erasure.found_nothing)])?;
        Ok(erasure)
    }

    /// Also logs the warning, because the default listener discards it.
    pub(super) fn warn_of_failing_readers(&self, place: &str) {
        let message = format!(
            "without --within, an erasure makes the paged reads and lagging watches of {place} fail. With a deadline such as 24h, \
             they continue"
        );
        tracing::warn!("{message}");
        self.connector.warn(&message);
    }

    /// A keyspace warns once for all its shards.
    pub(super) async fn erase_without_warnings(&self, key: Bytes, range_end: Bytes, options: &EraseOptions) -> Result<Erasure> {
        let id = new_receipt_id();
        let namespace = match &options.namespace {
            Some(name) => name.clone(),
            None => options.operator.as_ref().unwrap_or(self).primary_name().await?,
        };
        let dry_run = options.dry_run;
        let request = EraseRequest { namespace, erasure_id: id, key, range_end, dry_run, include_cluster: true, ..Default::default() };
        match &options.operator {
            Some(operator) => operator.erase_in_two_steps(self, request).await,
            None => self.erase_at_member(request).await,
        }
    }

    pub(super) async fn primary_name(&self) -> Result<String> {
        let view = self.send(DirectoryRequest::list()).await?;
        Ok(view.namespaces.into_iter().find(|namespace| namespace.is_primary).map_or("default".into(), |namespace| namespace.name))
    }

    /// Logs in at a member of a namespace, as its `root` or an operator.
    pub(super) async fn connect_to_erase(&self, connector: &Connector, namespace: &str) -> Result<Connection> {
        let error = match connector.connect().await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        match &connector.options.login {
            // The directory rejects a caller without credentials before it looks at the name.
            None if error.is_not_found() && connector.options.token.is_empty() => self.send(DirectoryRequest::list()).await.and(Err(error)),
            // A namespace without auth verifies only its `root`, so the password has only been compared with the operators'.
            Some(login) if error.error_cause() == Cause::WrongPassword && is_open(connector).await => Err(Error::failed(format!(
                "permission denied: erasing needs an `admin` or the `root` of {namespace}, and the login of {} is neither",
                login.user
            ))),
            _ => Err(error),
        }
    }

    async fn erase_at_member(&self, request: EraseRequest) -> Result<Erasure> {
        let connector = self.connector.within(Scope::of(&request.namespace), Purpose::Root);
        let connection = self.connect_to_erase(&connector, &request.namespace).await?;
        let connector = connector.following(&connection);
        let status =
            match connection.attempt(client!(AdminClient, connection).erase(request.clone())).await.map(tonic::Response::into_inner) {
                Ok(response) => {
                    let view =
                        response.cluster.unwrap_or_default().try_into().map_err(|_| ClientError::Malformed("the cluster is invalid"))?;
                    let EraseResponse { erasure_id: id, key_count, found_nothing, .. } = response;
                    return Ok(Erasure { id, namespace: request.namespace, key_count, view, admin: Self::new(connector), found_nothing });
                }
                Err(status) => status,
            };
        // Until the directory holds the operators, only the primary namespace verifies one, and an operator may have been logged in as this
        // namespace's user of the same name.
        let is_referral = Cause::of(&status) == Cause::UnverifiableCaller;
        let may_be_operator = connector.options.login.is_some() && matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
        let operator = connector.within(connector.scope.clone(), Purpose::Operator);
        if is_referral || (may_be_operator && operator.connect().await.is_ok_and(|connection| connection.has_token())) {
            return self.erase_in_two_steps(self, request).await;
        }
        let failure = connection.diagnose_operation(if request.dry_run { RequestKind::Read } else { RequestKind::Write }, &status).await;
        let lacks_directory = failure.is_transient() && list_at(&connection).await.is_ok_and(|view| view.is_stale);
        Err(if lacks_directory { failure.with_context("the directory has no quorum, which an erasure needs") } else { failure })
    }
}

/// Whether the connector's namespace serves its data without a login.
async fn is_open(connector: &Connector) -> bool {
    let connection = connector.within(connector.scope.clone(), Purpose::Data).connect().await;
    connection.is_ok_and(|connection| !connection.has_token())
}

/// With the highest bit set, every id has 16 digits.
pub(super) fn new_receipt_id() -> u64 {
    random_nonzero() | 1 << 63
}
