//! [`GrowthCost`] is what the growth of a route needs of the nodes, and its part of a plan's text.

use super::page::Page;
use super::{Action, Observed, PlannedChange, Subject};
use concur_base::helpers::pluralise;

/// The memory that a store's index takes for a key, besides the key itself.
const INDEX_BYTES_PER_KEY: u64 = 100;

/// What the new shards of a route need on the node that gets the most of them. The old shards keep theirs until they are removed.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct GrowthCost {
    /// The route.
    #[serde(skip)]
    pub subject: Subject,
    /// The number of nodes that get new shards.
    pub node_count: usize,
    /// The most new shards on one node.
    pub shards_per_node: u32,
    /// Their size; `None` if an old shard has not reported its own.
    pub disk_bytes_per_node: Option<u64>,
    /// The memory of their index, without the bytes of the keys; `None` if an old shard has not reported its number of keys.
    pub memory_bytes_per_node: Option<u64>,
}

impl GrowthCost {
    /// The cost of a change that orders a growth.
    pub(super) fn predict(change: &PlannedChange, observed: &Observed) -> Option<Self> {
        let Subject::Route { keyspace, prefix } = &change.subject else { return None };
        let parents = &observed.view.keyspace(keyspace)?.route(prefix)?.shards;
        let shards_per_node = change.new_shard_counts.values().copied().max()?;
        let shard_count = change.steps.iter().find_map(|step| match step.action {
            Action::Grow { shard_count } => Some(shard_count),
            _ => None,
        })?;

        let share_of = |total: u64| total.div_ceil(u64::from(shard_count)) * u64::from(shards_per_node);
        let used_bytes: Option<u64> = parents.iter().map(|parent| observed.used_bytes.get(parent)).sum();
        let key_count: Option<u64> = parents.iter().map(|parent| observed.key_counts.get(parent)).sum();
        Some(Self {
            subject: change.subject.clone(),
            node_count: change.new_shard_counts.len(),
            shards_per_node,
            disk_bytes_per_node: used_bytes.map(share_of),
            memory_bytes_per_node: key_count.map(|count| share_of(count * INDEX_BYTES_PER_KEY)),
        })
    }

    pub(super) fn write(&self, page: &mut Page) {
        let disk = self.disk_bytes_per_node.map_or("their share of the route's size on disk".into(), |bytes| mebibytes(bytes) + " of disk");
        let memory = match self.memory_bytes_per_node {
            Some(bytes) => mebibytes(bytes) + " of memory",
            None => format!("{INDEX_BYTES_PER_KEY} bytes of memory for each key"),
        };
        page.blank_line();
        let nodes = pluralise(self.node_count, "node");
        let placement = format!("The new shards go to {nodes}, at most {} to each.", self.shards_per_node);
        let needs = format!("Such a node needs about {disk} and {memory} for them, plus the keys' own length in memory.");
        page.paragraph(2, &format!("{placement} {needs} The old shards free theirs ten minutes after the new ones have opened."));

        let backups = "Run `concur backup save` first, because the new shards have no older versions of the keys. Run it again afterwards, \
                       because an earlier backup restores the old number of shards.";
        page.paragraph(2, backups);
        page.blank_line();
    }
}

fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20).max(1))
}
