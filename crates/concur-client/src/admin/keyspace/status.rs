//! [`KeyspaceStatus`] joins a keyspace's routes with the health and the size of each shard.

use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::handle::Admin;
use crate::admin::keyspace::shard_messages::{fold_shard_messages, missing_shards, unknown_keyspace, unrouted_shards};
use crate::directory::{ClusterView, KeyspaceView};
use concur_directory::health::{Cause, ReportedFinding};
use concur_proto::concur::admin::v1::{NamespaceHealth, Problem, ReplicaStatus, problem};
use std::collections::BTreeMap;

/// The status of a keyspace.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct KeyspaceStatus {
    /// Its routes.
    pub keyspace: KeyspaceView,
    /// The directory, which has the shards' members and settings.
    pub directory: ClusterView,
    /// Every shard of its routes, by namespace.
    pub shards: BTreeMap<String, ShardStatus>,
}

/// The status of one shard.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ShardStatus {
    /// Its health.
    pub health: NamespaceHealth,
    /// Its errors and warnings.
    pub problems: Vec<Problem>,
    /// The report of its most up-to-date reachable replica.
    pub replica: Option<ReplicaStatus>,
}

impl Admin {
    /// The status of a keyspace. It needs no quorum and, in a protected cluster, an operator of any role.
    ///
    /// # Errors
    ///
    /// As for [`status`](Self::status), and if there is no such keyspace.
    pub async fn keyspace_status(&self, name: &str) -> Result<KeyspaceStatus> {
        let directory = self.list().await?;
        let keyspace = directory.keyspace(name).ok_or_else(|| unknown_keyspace(name))?.clone();
        let health = self.health().await?;
        let mut shards = BTreeMap::from_iter(keyspace.shards().map(|shard| (shard.to_owned(), ShardStatus::default())));
        for namespace in health.namespaces {
            if let Some(shard) = shards.get_mut(&namespace.name) {
                (shard.health, shard.problems) = (namespace.health(), namespace.problems);
            }
        }
        // A namespace's own problems omit what only the whole directory shows, such as the lack of a third site.
        for finding in health.findings.iter().filter(|finding| finding.known_cause().is_some_and(Cause::is_unmet_need)) {
            if let Some(shard) = shards.get_mut(&finding.namespace) {
                shard.problems.push(Problem { message: finding.text(), ..Default::default() });
            }
        }
        for replica in health.nodes.into_iter().flat_map(|node| node.replicas) {
            if let Some(shard) = shards.get_mut(&replica.namespace) {
                shard.replica = shard.replica.take().into_iter().chain([replica]).max_by_key(|it| (it.epoch, it.has_quorum, it.applied));
            }
        }
        Ok(KeyspaceStatus { keyspace, directory, shards })
    }
}

impl KeyspaceStatus {
    /// Checks the health of the shards.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unhealthy`] if a shard is missing or has no route, has an error, or has an unreachable voter, and if a
    /// growth cannot continue.
    pub fn check(&self) -> Result {
        let mut errors = self.messages(true);
        errors.extend(missing_shards(&self.directory, &self.keyspace));
        errors.extend(unrouted_shards(&self.directory, Some(&self.keyspace.name)));
        for growth in self.keyspace.routes.iter().filter_map(|route| route.growth.as_ref()) {
            errors.extend(growth.obstacle(&self.directory).map(|obstacle| format!("a route is stuck ({growth}): {obstacle}")));
        }
        if errors.is_empty() { Ok(()) } else { Err(Error::new(ErrorKind::Unhealthy, errors.join("\n"))) }
    }

    /// The problems that do not fail the [check](Self::check).
    pub fn warnings(&self) -> Vec<String> {
        self.messages(false)
    }

    fn messages(&self, fails_check: bool) -> Vec<String> {
        let problems = self.shards.iter().flat_map(|(name, shard)| shard.problems.iter().map(move |problem| (name.as_str(), problem)));
        let problems = problems.filter(|(_, it)| (it.is_error || it.kind() == problem::Kind::VoterUnreachable) == fails_check);
        fold_shard_messages(
            problems.map(|(name, it)| (name, if it.is_error { it.message.clone() } else { format!("{name}: {}", it.message) })),
        )
    }
}
