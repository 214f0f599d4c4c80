//! Reads what the planner must know of a running cluster: the directory's listing, and the nodes' reports.

use super::progress::PollTimer;
use crate::admin::access::tenant::list_at;
use crate::admin::connection::connector::Connector;
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::directory::{ClusterView, DirectoryRequest, NodeView};
use concur::apply::Observed;
use concur_directory::health::stalled_move;
use concur_directory::merge_listing;
use futures_util::future::join_all;
use std::time::Instant;

impl Admin {
    /// Reads the cluster's layout, the sizes of its namespaces and the settings of its nodes, for [`concur::apply::plan`]. It changes nothing, and a
    /// `viewer` may call it. It warns if the directory has no quorum.
    ///
    /// # Errors
    ///
    /// Fails if no node responds, or the cluster is protected and the user is not an operator.
    pub async fn observe(&self) -> Result<Observed> {
        let deadline = Instant::now() + self.connector.options.timeout;
        let mut timer = PollTimer::default();
        let mut view = self.list_all_namespaces().await?;

        // A node list serves clients a moment before it has a directory, and would be taken for a cluster of fixed members.
        while view.is_node_list_starting() {
            if Instant::now() >= deadline {
                return Err(Error::unreachable("the cluster has not finished its bootstrap; `concur status` shows what it waits for"));
            }
            timer.sleep().await;
            view = self.list_all_namespaces().await?;
        }

        self.warn_if_stale(&view);
        self.add_reports(view).await
    }

    /// Completes a listing with the reports of the nodes that respond.
    pub(super) async fn add_reports(&self, mut view: ClusterView) -> Result<Observed> {
        let reports = Box::pin(self.directory().await?.reports()).await?;
        for namespace in &mut view.namespaces {
            namespace.blocked = stalled_move(&reports.nodes, namespace).or(namespace.blocked.take());
        }

        let mut observed = Observed::new(view);
        for node in reports.nodes {
            for replica in node.replicas {
                if observed.view.namespace(&replica.namespace).is_some() {
                    let key_count = observed.key_counts.entry(replica.namespace.clone()).or_default();
                    *key_count = replica.key_count.max(*key_count);
                    let used_bytes = observed.used_bytes.entry(replica.namespace).or_default();
                    *used_bytes = replica.used_bytes.max(*used_bytes);
                }
            }
            if !node.settings.is_empty() {
                observed.node_settings.insert(node.name, node.settings.into_iter().collect());
            }
        }
        Ok(observed)
    }

    /// Lists the cluster. Without a directory, a node lists only its own namespaces, so this adds those of the others.
    pub(in crate::admin) async fn list_all_namespaces(&self) -> Result<ClusterView> {
        let mut view = Box::pin(self.send(DirectoryRequest::list())).await?;
        if view.has_directory {
            return Ok(view);
        }

        for other_view in self.list_at_each_node(&view).await? {
            merge_listing(&mut view, other_view);
        }
        Ok(view)
    }

    /// The own listing of each node that responds.
    async fn list_at_each_node(&self, view: &ClusterView) -> Result<Vec<ClusterView>> {
        let connector = &self.directory().await?.connector.with_status_timeout();
        let mut listings = Vec::new();
        for node in &view.nodes {
            if node.is_reachable && !node.client.is_empty() {
                listings.push(list_at_node(connector, node));
            }
        }
        Ok(join_all(listings).await.into_iter().flatten().collect())
    }
}

async fn list_at_node(connector: &Connector, node: &NodeView) -> Option<ClusterView> {
    let address = connector.check.address_of(&node.name, &node.client);
    let connection = connector.connect_to(&address).await.ok()?;
    list_at(&connection).await.ok()
}
