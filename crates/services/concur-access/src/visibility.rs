//! Finds the namespaces that a client may see in a node's status.

use crate::access_control::AccessControl;
use crate::action::QuorumCheck;
use crate::denial::Denial;
use crate::protection::Protection;
use crate::store_auth::is_auth_enabled;
use concur_kv_service::auth::Credentials;
use concur_node::GroupEntry;
use std::collections::BTreeSet;
use std::sync::Arc;

impl AccessControl {
    /// The namespaces whose status the client may see, and the cluster's protection. An operator sees all.
    pub async fn visible_groups(&self, credentials: &Credentials) -> Result<(Vec<Arc<GroupEntry>>, Protection), Denial> {
        if self.authenticator.identify_operator(credentials).await?.is_some() {
            return Ok((self.namespaces.groups.all(), Protection::Remote));
        }
        let protection = self.namespaces.protection(QuorumCheck::Skip).await;
        Ok((self.groups_visible_to_user(&protection, credentials).await?, protection))
    }

    /// The `root` users of a protected primary namespace see all. Other clients see the protected
    /// namespaces of which they are users, and the open ones unless the cluster is known to be protected.
    async fn groups_visible_to_user(&self, protection: &Protection, credentials: &Credentials) -> Result<Vec<Arc<GroupEntry>>, Denial> {
        let entries = self.namespaces.groups.all();
        let is_user = async |group: &GroupEntry| self.authorize_user(group, credentials).await;
        let mut recognizing_ids = BTreeSet::new();
        for group in &entries {
            if self.authenticator.recognizes(group, credentials).await {
                recognizing_ids.insert(group.id);
            }
        }
        // Checking an unknown token takes a quorum, so it is skipped if the token is another namespace's.
        let may_be_user = |group: &GroupEntry| recognizing_ids.is_empty() || recognizing_ids.contains(&group.id);
        let mut first_error = None;
        if let Protection::Local(primary) = protection
            && may_be_user(primary)
        {
            match is_user(primary).await {
                Ok(()) if self.authenticator.identify_primary_root(primary, credentials).await.is_ok() => return Ok(entries),
                Ok(()) => {}
                Err(denial) => first_error = Some(denial),
            }
        }
        let is_protected_cluster = matches!(protection, Protection::Local(_) | Protection::Remote);
        let mut visible_groups = Vec::new();
        for group in &entries {
            if !is_auth_enabled(group) {
                let is_visible = !is_protected_cluster || self.authenticator.is_tenant_root(group, credentials).await;
                visible_groups.extend(is_visible.then(|| group.clone()));
            } else if self.authenticator.matches_shard(group, credentials).await {
                visible_groups.push(group.clone());
            } else if may_be_user(group) && !(first_error.is_some() && self.namespaces.is_primary(group.id)) {
                match is_user(group).await {
                    Ok(()) => visible_groups.push(group.clone()),
                    Err(denial) => drop(first_error.get_or_insert(denial)),
                }
            }
        }
        match (protection, first_error) {
            _ if !visible_groups.is_empty() => Ok(visible_groups),
            (Protection::Remote, _) => Err(self.authenticator.explain_unidentified(credentials).await),
            (_, Some(denial)) => Err(denial),
            (_, None) => Ok(visible_groups),
        }
    }
}
