//! A member's answers to the [queries](crate::queries::enrolment) of a node that has not started yet. The router has checked their token.

use super::DirectoryHandle;
use crate::ids::member_id;
use crate::queries::enrolment::{AnnounceQuery, AuthenticationQuery, ConnectionQuery, MoveQuery, NodeStateQuery, query_presence};
use concur_directory::{Directory, DirectoryError, Lineage, NodeState, Presence};

impl DirectoryHandle {
    pub(crate) fn presence(&self) -> Presence {
        let node = &self.0.node;
        Presence::Member {
            name: self.node_name().into(),
            cluster: node.local_identity.link_cluster_id,
            is_blank: node.lineage.current().is_blank,
        }
    }

    pub(crate) async fn handle_connection_query(self, query: ConnectionQuery) -> Result<bool, String> {
        self.has_connection_to(&query.name).await
    }

    pub(crate) async fn handle_authentication_query(self, _: AuthenticationQuery) -> Result<bool, String> {
        let (directory, _) = self.read_with_members().await?;
        self.has_authentication(&directory).await
    }

    pub(crate) async fn handle_announce_query(self, AnnounceQuery { applicant }: AnnounceQuery) -> Result<u64, String> {
        let (directory, members) = self.read_with_members().await?;
        self.check_invitation(&directory, &applicant.node.name).await?;

        let snapshot = self.0.control.snapshot().await.map_err(|error| error.to_string())?;
        let environment = self.environment(&directory, &snapshot, Vec::new());
        let admission = directory.prepare_admission(&applicant.node, &members, &environment).map_err(|error| error.to_string())?;
        let (name, address) = (&applicant.node.name, &applicant.node.peer);
        self.dial_back(address, |found| matches!(found, Presence::Empty(node) if node.applicant == applicant)).await?;
        if let Some(command) = admission.command {
            self.0.execute(command, Some(directory.fingerprint())).await.map_err(|error| error.to_string())?;
            tracing::info!(name, address, replaces_disk = admission.last_incarnation != 0, "admitted an empty node");
        }
        Ok(admission.last_incarnation)
    }

    pub(crate) async fn handle_move_query(self, MoveQuery { name, address, boot }: MoveQuery) -> Result<bool, String> {
        let cluster = self.0.node.local_identity.link_cluster_id;
        self.dial_back(&address, |found| *found == Presence::Member { name: name.clone(), cluster, is_blank: false }).await?;
        if self.has_connection_to(&name).await? {
            return Err(format!("another node named {name} is running"));
        }

        let Ok((directory, members)) = self.read_with_members().await else { return Ok(false) };
        let command = match directory.prepare_move(&name, &address, boot, &members) {
            Err(DirectoryError::NotReady(_)) => return Ok(false),
            result => result.map_err(|error| error.to_string())?,
        };
        if let Some(command) = command {
            self.0.execute(command, Some(directory.fingerprint())).await.map_err(|error| error.to_string())?;
            tracing::info!(name, address, "moved a node");
        }
        Ok(true)
    }

    /// Every user of a machine reaches its loopback ports, so a protected cluster does not take an unverified caller's word for its name.
    async fn check_invitation(&self, directory: &Directory, name: &str) -> Result<(), String> {
        let Some(listing) = &self.0.node.config.listing else { return Err("it has no list of nodes".into()) };
        let is_known = listing.nodes.keys().chain(directory.nodes.keys()).any(|known| known.eq_ignore_ascii_case(name));
        if is_known || listing.trusts_peers || !self.has_authentication(directory).await? {
            return Ok(());
        }
        Err(format!(
            "the cluster is protected, and has no peer certificates. Restart a member with {name} in its --nodes, or run `concur node add`"
        ))
    }

    /// The directory's copy of the primary namespace's state can lag, and so can this node's replica. Either one is enough.
    async fn has_authentication(&self, directory: &Directory) -> Result<bool, String> {
        let primary = self.primary_entry().ok_or("it does not run the primary namespace yet")?;
        let status = primary.any_handle().status().await.map_err(|error| error.to_string())?;
        Ok(status.is_auth_enabled || directory.operators.primary.is_enabled)
    }

    /// Checks that the caller answers at the address that it claims.
    async fn dial_back(&self, address: &str, is_caller: impl FnOnce(&Presence) -> bool) -> Result<(), String> {
        if concur_tls::unix_path(address).is_some() {
            return Err("a listed node needs a TCP address".into());
        }
        let presence = query_presence(&self.0.node.config.dialer, address).await;
        let presence = presence.map_err(|reason| format!("it cannot reach {address}: {reason}"))?;
        if is_caller(&presence) { Ok(()) } else { Err(format!("it has found another node at {address}")) }
    }

    async fn has_connection_to(&self, name: &str) -> Result<bool, String> {
        let snapshot = self.0.control.snapshot().await.map_err(|error| error.to_string())?;
        let node = member_id(self.0.node.local_identity.link_cluster_id, name);
        Ok(name == self.node_name() || snapshot.connected_nodes.contains(&node))
    }

    pub(crate) async fn handle_node_state_query(
        self,
        NodeStateQuery { name }: NodeStateQuery,
    ) -> Result<(Option<NodeState>, Lineage), String> {
        let (directory, _) = self.read_with_members().await?;
        Ok((directory.nodes.get(&name).map(|node| node.state), self.0.node.lineage.current()))
    }
}
