//! The routes of restored shards. A store registers its own with the directory when it starts; a custom state machine's is in the manifest.

use super::options::RestoreOptions;
use super::report::RestoreReport;
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::admin::keyspace::shard_messages::missing_shards;
use crate::directory::{ClusterView, DirectoryRequest, KeyspaceChange, NewRoute};
use concur_backup::{MergedBackup, SavedBackup};
use concur_directory::{Progress, RequestInternals, keyspace_of_shard};
use std::collections::BTreeSet;
use std::time::Duration;

const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks that the cluster has no other route for the keys of a saved shard, which could then never serve them.
pub(super) fn check_routes(merged: &MergedBackup<'_>, view: &ClusterView) -> Result {
    for (_, entry) in merged.snapshots() {
        let keyspace = keyspace_of_shard(&entry.name).and_then(|name| view.keyspace(name));
        let Some((keyspace, (prefix, _))) = keyspace.zip(entry.route.as_ref()) else { continue };
        // The new shards of a growth may still need the keys of a parent that has lost its quorum.
        let mut growths = keyspace.routes.iter().filter_map(|route| route.growth.as_ref());
        let has_outage = view.namespace(&entry.name).is_some_and(|shard| shard.outage.is_some());
        if has_outage && growths.any(|growth| growth.parents.contains(&entry.name)) {
            continue;
        }

        let mut overlapping = keyspace.routes.iter().filter(|route| route.prefix.starts_with(prefix) || prefix.starts_with(&route.prefix));
        if let Some(route) = overlapping.find(|route| route.is_removing || !route.shards.contains(&entry.name)) {
            let (name, prefix) = (&keyspace.name, route.prefix.escape_ascii());
            if route.earlier_routes.iter().any(|shards| shards.contains(&entry.name)) {
                return Err(Error::invalid(format!(
                    "nothing was changed: the route `{prefix}` of {name} has grown since this backup. To read a saved shard and its history, \
                     run `concur restore {} --from BACKUP --as NAME`. To go back, first remove the route, and its data, with \
                     `concur keyspace remove-route`",
                    entry.name
                )));
            }
            return Err(Error::invalid(format!(
                "nothing was changed: the route `{prefix}` of {name} is not the saved one, but has the same keys; first remove it, and its \
                 data, with `concur keyspace remove-route`"
            )));
        }
    }
    Ok(())
}

impl Admin {
    /// Lists the routes of custom state machines, also for shards that an earlier or an offline restore has brought back.
    pub(super) async fn list_custom_routes(&self, backups: &[SavedBackup], options: &RestoreOptions, report: &mut RestoreReport) -> Result {
        let entries = backups.iter().flat_map(|backup| &backup.manifest.namespaces).filter(|entry| entry.route.is_some());
        let entries = Vec::from_iter(entries.filter(|entry| options.namespace.as_ref().is_none_or(|name| *name == entry.name)));
        if entries.is_empty() {
            return Ok(());
        }
        let mut view = self.send(DirectoryRequest::list()).await?;
        for entry in entries {
            let keyspace = keyspace_of_shard(&entry.name).filter(|name| options.keyspace.as_ref().is_none_or(|only| only == name));
            let Some((keyspace, (prefix, shard_count))) = keyspace.zip(entry.route.clone()) else { continue };
            if view.serving_namespaces().any(|it| it.name == entry.name && it.keyspace.is_none() && !it.kind.is_empty()) {
                let mut route = NewRoute::new(prefix, shard_count);
                route.restored_shard = Some(entry.name.clone());
                match self.send(DirectoryRequest::change_keyspace(keyspace, KeyspaceChange::AddRoute(route)).reviewed()).await {
                    Ok(next_view) => view = next_view,
                    Err(error) => drop(report.failed.insert(entry.name.clone(), error.with_context("its route is not listed"))),
                }
            }
        }
        Ok(())
    }

    /// Waits until the restored shards serve their routes, and warns of those that the routes still lack.
    pub(super) async fn await_routes(&self, report: &mut RestoreReport) -> Result {
        let shards = Vec::from_iter(report.restored.iter().map(|it| it.name.clone()).filter(|name| keyspace_of_shard(name).is_some()));
        if shards.is_empty() {
            return Ok(());
        }
        let progress = |view: &ClusterView| {
            let mut namespaces = shards.iter().filter_map(|shard| view.namespace(shard));
            match namespaces.all(|it| it.keyspace.is_some() && (it.txn_scope.is_some() || !it.kind.is_empty()) && !it.is_txn_scope_pending)
            {
                true => Progress::Done,
                false => Progress::Waiting("the restored shards are joining their routes".into()),
            }
        };
        let view = self.send(DirectoryRequest::list()).await?;
        let view = self.directory().await?.wait(view, Some(REGISTRATION_TIMEOUT), progress, None).await?;
        for name in BTreeSet::from_iter(shards.iter().filter_map(|shard| keyspace_of_shard(shard))) {
            let Some(keyspace) = view.keyspace(name) else { continue };
            missing_shards(&view, keyspace).iter().for_each(|warning| report.warn(self, warning));
            if keyspace.shards().filter_map(|shard| view.namespace(shard)).any(|shard| !shard.former_holders.is_empty()) {
                self.connector
                    .note(&format!("the replaced data of {name} stays on its disks until `concur keyspace release {name} --yes`"));
            }
        }
        Ok(())
    }
}
