//! Gives the routes that [`Cluster::apply`] has added the users of their keyspaces.

use crate::apply::{Action, Plan, Subject};
use crate::cluster::store::REQUEST_TIMEOUT;
use crate::directory::ClusterView;
use crate::{Cluster, RunningMember};
use concur_base::Level;
use concur_kv::{AuthEntry, Command, Kv, RouteUsers, RouteUsersPlan};
use concur_kv_service::StoreHandle;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

impl Cluster {
    /// Returns why a route may still lack users. Repeating the call is harmless.
    pub(super) async fn copy_users_to_new_routes(&self, plan: &Plan, view: &ClusterView) -> Result<(), String> {
        for step in plan.steps() {
            let (Subject::Route { keyspace, prefix }, Action::AddRoute(_)) = (&step.subject, &step.action) else { continue };
            let Some(keyspace) = view.keyspace(keyspace).filter(|keyspace| keyspace.routes.len() > 1) else { continue };
            // Custom state machines have no users.
            if keyspace.shards().filter_map(|shard| view.namespace(shard)).any(|shard| !shard.kind.is_empty()) {
                continue;
            }

            let mut users = BTreeMap::new();
            for shard in keyspace.shards() {
                users.insert(shard, self.read_users(shard).await?);
            }

            let mut new_route = RouteUsers::new();
            let mut other_routes = Vec::new();
            for route in &keyspace.routes {
                let shards = RouteUsers::from_iter(route.shards.iter().map(|shard| (shard.as_str(), &users[shard.as_str()])));
                if route.prefix == *prefix {
                    new_route = shards;
                } else {
                    other_routes.push(shards);
                }
            }

            for (shard, commands) in RouteUsersPlan::new(&new_route, &other_routes).commands {
                let store = self.voter_of(&shard)?.store(&shard).ok_or_else(|| format!("{shard} has stopped"))?;
                for command in commands {
                    store.execute(Command::Auth(command).by_node()).await.map_err(|error| format!("{shard}: {error}"))?;
                }
            }
        }
        Ok(())
    }

    async fn read_users(&self, shard: &str) -> Result<BTreeSet<AuthEntry>, String> {
        let group = self.voter_of(shard)?.group(shard);
        let store = group.and_then(|group| group.service::<StoreHandle>().cloned()).ok_or_else(|| format!("{shard} has stopped"))?;
        let read = store.read(Level::Strong, store.metadata_footprint(), Instant::now() + REQUEST_TIMEOUT, |kv: &Kv| kv.auth().entries());
        read.await.map_err(|error| format!("{shard}: {error}"))
    }

    fn voter_of(&self, shard: &str) -> Result<&RunningMember, String> {
        let voter = self.members.iter().find(|member| member.is_running() && member.votes_in(shard));
        voter.ok_or_else(|| format!("no running member votes in {shard}"))
    }
}
