//! `cluster.toml`, the file of the recommended node list, and the notes on what it still needs.

use crate::model::cluster_kind::{has_fixed_members, is_deployed, primary_name};
use crate::model::search_space::DEFAULT_NAMESPACE;
use crate::output::file_edit::{EditError, edit_file};
use crate::search::comparison::Comparison;
use crate::search::recommended_survival::unnamed_zones_note;
use concur::Member;
use concur::directory::Survival;

/// The comment at the top of `cluster.toml`.
const FILE_HEADER: &str = "\
# Written by `concur lab`: the recommendation as a node list. `concur config validate` checks this file, and `concur lab` reads it again.
#
# `concur init cluster.toml --hosts REGION=HOST,…` turns it into a protected cluster. To deploy it by hand instead:
#  1. Set each member's `peer` and `client` to its machine's addresses, such as \"https://10.0.1.5:2380\". For a cluster that already
#     runs, use its nodes' names too, or give the lab its file instead.
#  2. Name certificates under [security.peer] and [security.client]. On a trusted network, `insecure = true` under [security] allows
#     addresses without TLS.
#  3. Set `data_dir` to a directory on a durable disk, and `cluster_token` to a name that no other cluster has.
#  4. Copy this file to every new machine, and start its node there: concur serve --config cluster.toml --name NAME
#     For a new cluster, add `--initial-cluster-state new` at the first start only.
#  5. Review the plan with `concur diff cluster.toml`, and carry it out with `concur apply cluster.toml`.

";

impl Comparison<'_> {
    /// The file of [`cluster_system`](Self::cluster_system), with the scenario's tables and comments on how to deploy it.
    pub fn cluster_toml(&self) -> String {
        FILE_HEADER.to_owned() + &self.cluster_scenario().to_toml()
    }

    /// Writes [`cluster_system`](Self::cluster_system) into `text`, the file of the scenario, and keeps its comments and layout.
    ///
    /// # Errors
    ///
    /// Fails unless the file describes a valid system, both before and after the change.
    pub fn edit_cluster_toml(&self, text: &str) -> Result<String, EditError> {
        edit_file(text, &self.cluster_system())
    }

    /// The name of the file to apply to the scenario's cluster: `system.toml` if it has fixed members, and otherwise `cluster.toml`.
    pub fn apply_file_name(&self) -> &'static str {
        if has_fixed_members(&self.space.scenario.system) { "system.toml" } else { "cluster.toml" }
    }

    /// What the node list does not deploy as recommended, or deploys in a way that needs explaining.
    pub(crate) fn cluster_notes(&self) -> Vec<String> {
        let stated = &self.space.scenario.system;
        let system = self.cluster_system();
        let mut notes = Vec::new();

        let is_new = |member: &&Member| stated.members.iter().all(|old| old.name != member.name);
        for member in system.members.iter().filter(is_new).filter(|_| is_deployed(stated)) {
            notes.push(format!("the cluster needs a new node in {}; give {} its addresses, and start it", member.region, member.name));
        }

        let primary = primary_name(&system);
        if primary != DEFAULT_NAMESPACE {
            notes.push(format!(
                "{primary} is the primary namespace, so the file does not choose the voters or quorums of {DEFAULT_NAMESPACE}"
            ));
        }

        // A node's label is permanent, so the lab does not guess the zones of the user's machines.
        if self.space.needs_only_zones() {
            let recommendations = self.recommendations();
            let others = recommendations.iter().filter(|recommendation| recommendation.namespace != primary);
            notes.extend(others.filter_map(|recommendation| unnamed_zones_note(stated, recommendation)));
        }
        for namespace in system.namespaces.iter().filter(|namespace| !namespace.members.is_empty()) {
            let before = stated.namespaces.iter().find(|before| before.name == namespace.name && before.survive != Survival::Node);
            if let Some(before) = before {
                let (name, survive) = (&namespace.name, before.survive.name());
                notes.push(format!("the recommended `members` of {name} replace its `survive = \"{survive}\"`"));
            }
        }

        let etcd_namespace = self.system().etcd_namespace;
        let with_own_port = system.namespaces.iter().find(|namespace| namespace.name == etcd_namespace && namespace.name != primary);
        if let Some(port) = with_own_port.and_then(|namespace| namespace.etcd_port) {
            notes.push(format!("etcd's clients reach {etcd_namespace} on port {port}, because the client port serves {primary}"));
        }
        notes
    }
}
