//! The directory's rules for *local reads*, with which every member of a namespace serves strong reads from its own copy.
//!
//! The directory stores the lease as a setting, and the namespace's leader copies it into the next epoch's configuration. The replicas act
//! only on that copy, so none of these rules is needed for safety. They refuse the namespaces that would work badly with slow writes.

use crate::DirectoryError::{self, Invalid, NotReady};
use crate::{Directory, Environment, Namespace, NamespaceSettings, keyspace_of_shard};
use concur_base::GroupId;
use concur_peers::{Change, Configuration, LOCAL_READS_LEVEL, LOCAL_READS_MS_MAX};
use std::time::Duration;

/// How much longer each write takes in a namespace whose local reads have this lease.
pub fn local_reads_wait(lease: Duration) -> Duration {
    lease.saturating_add(lease / 4)
}

/// The namespace that a request would give local reads.
pub(crate) struct LocalReadsTarget<'a> {
    pub(crate) id: GroupId,
    pub(crate) name: &'a str,
    pub(crate) is_per_key: bool,
    pub(crate) configuration: &'a Configuration,
}

impl Directory {
    /// Checks the lease in a request's settings.
    pub(crate) fn check_local_reads(
        &self,
        target: &LocalReadsTarget<'_>,
        settings: &mut NamespaceSettings,
        environment: &Environment,
    ) -> Result<(), DirectoryError> {
        let LocalReadsTarget { id, name, is_per_key, configuration } = *target;
        if environment.feature_level < LOCAL_READS_LEVEL && settings.local_reads_ms == Some(0) {
            // Local reads are off anyway, and an earlier release could not decode the value.
            settings.local_reads_ms = None;
        }
        let Some(lease_ms) = settings.local_reads_ms.filter(|lease_ms| *lease_ms != 0) else { return Ok(()) };

        if lease_ms > LOCAL_READS_MS_MAX {
            return Err(Invalid(format!("`local_reads` of `{name}` is {lease_ms} ms, but the limit is {LOCAL_READS_MS_MAX} ms").into()));
        }
        let refusal = |reason: &str| Err(Invalid(format!("`{name}` cannot have `local_reads`: {reason}").into()));
        if id == self.primary_namespace().map_or(environment.primary_group, |(id, _)| id) {
            return refusal("it is the cluster's primary namespace; keep the data in another namespace");
        }
        if configuration.kind == "tree" {
            return refusal("it is a tree, whose members answer ZooKeeper's reads locally already; use a store");
        }
        if is_per_key {
            return refusal("it is ordered per key; use a namespace with total order");
        }
        if keyspace_of_shard(name).is_some_and(|keyspace| self.keyspaces.contains_key(keyspace)) {
            return refusal("it is a shard of a keyspace; use a namespace of its own");
        }
        if self.txn_scope(id).is_some() || self.is_txn_scope_pending(id) {
            return refusal("it is in a transaction scope, whose locks would last for several slow writes; leave the scope first");
        }

        if environment.feature_level < LOCAL_READS_LEVEL {
            return Err(NotReady(format!("`local_reads` needs feature level {LOCAL_READS_LEVEL}; upgrade and start every node").into()));
        }
        Ok(())
    }
}

impl Namespace {
    /// The change that gives its configuration the lease of its specification.
    pub(crate) fn local_reads_change(&self) -> Option<Change> {
        // The group would clamp a longer lease, and the two would then differ for ever.
        let lease_ms = self.spec.settings.local_reads_ms.filter(|lease_ms| *lease_ms != 0).map(|lease_ms| lease_ms.min(LOCAL_READS_MS_MAX));
        let is_due = self.configuration.level >= LOCAL_READS_LEVEL && self.configuration.local_reads_ms != lease_ms;
        is_due.then_some(Change::LocalReads { lease_ms })
    }
}
