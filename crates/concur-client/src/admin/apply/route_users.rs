//! Gives the routes that an apply has added the users of their keyspaces.

use crate::admin::error::Result;
use crate::admin::handle::Admin;
use concur::apply::{Action, Plan, Subject};
use concur_directory::Goal;
use std::time::Duration;

/// How long the shards of a new route may take to start.
const START_TIME_MAX: Duration = Duration::from_secs(60);

impl Admin {
    /// Skips the routes that do not exist, because the apply may have failed before it added them.
    pub(super) async fn copy_users_to_new_routes(&self, plan: &Plan) -> Result {
        let is_new = |name: &str| plan.steps().any(|step| step.subject.name() == name && step.action == Action::CreateKeyspace);

        for step in plan.steps() {
            let (Subject::Route { keyspace, prefix }, Action::AddRoute(_)) = (&step.subject, &step.action) else { continue };
            if !is_new(keyspace) {
                let context = format!("the new route `{}` of {keyspace} may lack the users of the others", prefix.escape_ascii());
                self.copy_users_when_ready(keyspace, prefix).await.map_err(|error| error.with_context(&context))?;
            }
        }
        Ok(())
    }

    async fn copy_users_when_ready(&self, name: &str, prefix: &[u8]) -> Result {
        let view = self.list().await?;
        let has_other_routes = view.keyspace(name).is_some_and(|keyspace| keyspace.route(prefix).is_some() && keyspace.routes.len() > 1);
        // Custom state machines have no users.
        let has_stores = view.namespaces.iter().any(|shard| shard.keyspace.as_deref() == Some(name) && shard.kind.is_empty());
        if !has_other_routes || !has_stores {
            return Ok(());
        }

        self.wait_for(Goal::KeyspaceReady(name), view, Some(START_TIME_MAX)).await?;
        self.keyspace_admin(name).await?.copy_users_to_route(prefix).await
    }
}
