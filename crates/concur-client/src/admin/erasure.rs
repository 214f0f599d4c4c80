//! Erasure of keys from every holder's files.
//!
//! The namespace erases the keys from its state, and the directory then orders the scrubs. The directory must not learn the keys, so these
//! are two requests. If the operation is interrupted between them, there is no receipt, and repeating it does both again.

use super::error::Result;
use super::handle::Admin;
use crate::Level;
use crate::directory::{ClusterView, DirectoryRequest};
use crate::retry::random_nonzero;
use bytes::Bytes;
use concur_kv::RangeQuery;

/// Options of [`Admin::erase`].
#[derive(Debug, Clone, Default)]
pub struct EraseOptions {
    /// The namespace; if `None`, the primary one.
    pub namespace: Option<String>,
    /// A client with the login of the namespace's `root`, if that is not the operator's.
    pub tenant: Option<Admin>,
    /// Whether to only count the keys and find the holders.
    pub dry_run: bool,
}

/// An erasure whose scrubs are ordered.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Erasure {
    /// The id of its [receipt](crate::directory::ErasureReceipt) in the audit log.
    pub id: u64,
    /// The namespace.
    pub namespace: String,
    /// The number of keys that existed.
    pub key_count: u64,
    /// The cluster's state, which lists the erasure with the nodes that must scrub.
    pub view: ClusterView,
}

impl Admin {
    /// [Erases](crate::Store::erase_range) a range of keys with the namespace's **whole history**, and orders every holder to scrub its
    /// files. Bootstraps the directory if the cluster has none.
    ///
    /// # Errors
    ///
    /// As for [`send`](Self::send) and [`Store::erase`](crate::Store::erase). The keys may be deleted but not scrubbed: repeat the call.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # use concur_client::admin::{Admin, Goal, Result};
    /// # async fn example(admin: Admin) -> Result {
    /// let erasure = admin.erase("users/alice", "", &Default::default()).await?;
    /// admin.wait_for(Goal::KeysScrubbed(erasure.id), erasure.view, None).await?;
    /// # Ok(()) }
    /// ```
    pub async fn erase(&self, key: impl Into<Bytes>, range_end: impl Into<Bytes>, options: &EraseOptions) -> Result<Erasure> {
        // With the highest bit set, every id has 16 digits.
        let id = random_nonzero() | 1 << 63;
        let context = "cannot log in to the primary namespace (--cluster-user, or else --user)";
        self.directory().await.map_err(|error| error.with_context(context))?;
        let primary_name = |view: ClusterView| view.namespaces.into_iter().find(|ns| ns.is_primary).map_or("default".into(), |ns| ns.name);
        let namespace = match &options.namespace {
            Some(name) => name.clone(),
            None => primary_name(self.send(DirectoryRequest::list()).await?),
        };
        // Nothing is deleted unless the directory exists, and would accept the erasure.
        let preview = self.send(DirectoryRequest::scrub_erased_keys(id, &namespace, 0, 0, 0).dry_run()).await?;
        let store = options.tenant.as_ref().unwrap_or(self).store(&namespace).await;
        let store = store.map_err(|error| error.with_context(&format!("cannot log in to the namespace {namespace} (--user)")))?;
        if options.dry_run {
            let range = RangeQuery { key: key.into(), range_end: range_end.into(), count_only: true, ..RangeQuery::default() };
            let key_count = store.client().diagnose(store.range(Level::Strong, range).await).await?.value.count;
            return Ok(Erasure { id, namespace, key_count, view: preview });
        }
        if !preview.has_directory {
            self.send(DirectoryRequest::bootstrap()).await?;
        }
        let erased = store.client().diagnose(store.erase_range(key, range_end).await).await?;
        let order = DirectoryRequest::scrub_erased_keys(id, &namespace, erased.epoch, erased.deleted, erased.revision.0.unsigned_abs());
        let context = "the keys are deleted, but may still be in the files; repeat the command";
        let view = self.send(order).await.map_err(|error| error.with_context(context))?;
        Ok(Erasure { id, namespace, key_count: erased.deleted, view })
    }
}
