//! ZooKeeper's quotas on subtrees.
//!
//! The quota of `/a` is declared by the node `/zookeeper/quota/a/zookeeper_limits`. Its sibling `zookeeper_stats` shows the usage, and is
//! updated without a new version or an event. Only the deepest quota above a node applies to it.

use crate::nodes::NodeId;
use crate::{QUOTA_PATH, Tree, TreeError};
use std::collections::BTreeMap;
use std::fmt::Write as _;

const LIMITS_NAME: &str = "zookeeper_limits";
const STATS_NAME: &str = "zookeeper_stats";

/// The size above which the data of a limits or stats node is treated as empty, because every write beneath the quota parses it.
const COUNTERS_BYTES_MAX: usize = 1024;

/// The data of a limits or stats node, such as `count=5,bytes=-1=;byteHardLimit=100`. Malformed pairs are ignored.
#[derive(Default)]
struct Counters<'a>(BTreeMap<&'a str, i64>);

impl<'a> Counters<'a> {
    fn parse(data: Option<&'a [u8]>) -> Self {
        let text = data.filter(|data| data.len() <= COUNTERS_BYTES_MAX).and_then(|data| str::from_utf8(data).ok()).unwrap_or("");
        let parse_pair = |pair: &'a str| {
            let mut parts = pair.split('=');
            Some((parts.next()?, parts.next()?.parse().ok()?))
        };
        Self(text.split([',', ';']).filter_map(parse_pair).collect())
    }

    fn get(&self, key: &str) -> i64 {
        self.0.get(key).copied().unwrap_or(-1)
    }

    /// The text with these values of `count` and `bytes`.
    fn format(&self, count: i64, bytes: i64) -> String {
        let mut text = format!("count={count},bytes={bytes}");
        for (index, (key, value)) in self.0.iter().filter(|(key, _)| !matches!(**key, "count" | "bytes")).enumerate() {
            let _ = write!(text, "{};{key}={value}", if index == 0 { "=" } else { "" });
        }
        text
    }
}

impl Tree {
    /// Checks a write's growth against the quota above `path`, and returns whether it exceeds a soft limit.
    pub(crate) fn check_subtree_quota(&self, path: &str, count: i64, bytes: i64) -> Result<bool, TreeError> {
        let quota = if self.header.settings.enforces_quotas { self.find_quota(path) } else { None };
        let Some((_, limits, stats)) = quota else { return Ok(false) };
        let (limits, usage) = (Counters::parse(self.nodes[limits].data()), Counters::parse(self.nodes[stats].data()));
        let mut exceeds_soft_limit = false;
        for (growth, key, hard_key) in [(count, "count", "countHardLimit"), (bytes, "bytes", "byteHardLimit")] {
            let exceeds = |limit: i64| growth != 0 && limit >= 0 && usage.get(key).saturating_add(growth) > limit;
            if exceeds(limits.get(hard_key)) {
                return Err(TreeError::QuotaExceeded);
            }
            exceeds_soft_limit |= limits.get(hard_key) < 0 && exceeds(limits.get(key));
        }
        Ok(exceeds_soft_limit)
    }

    /// Adds a change at `path` to the stats node of its quota.
    pub(crate) fn add_quota_usage(&mut self, path: &str, count: i64, bytes: i64) {
        let Some((prefix, _, stats)) = self.find_quota(path) else { return };
        let usage = Counters::parse(self.nodes[stats].data());
        let text = usage.format(usage.get("count").wrapping_add(count), usage.get("bytes").wrapping_add(bytes));
        self.nodes.set_data(stats, Some(text.as_bytes()));
        self.nodes.mark_dirty(stats, &format!("{QUOTA_PATH}{prefix}/{STATS_NAME}"));
    }

    /// If this is a stats node, sets its data to the current totals of the subtree that it describes.
    pub(crate) fn recount_quota_usage(&mut self, id: NodeId, path: &str) {
        let subtree = path.strip_prefix(QUOTA_PATH).and_then(|rest| rest.strip_suffix(STATS_NAME)?.strip_suffix('/'));
        let Some(subtree) = subtree.filter(|subtree| subtree.starts_with('/')) else { return };
        let (count, bytes) = self.nodes.find(subtree).map_or((0, 0), |root| {
            let (count, bytes) = self.nodes[root].descendant_totals();
            (count + 1, bytes + self.nodes[root].data_len() as u64)
        });
        self.nodes.set_data(id, Some(Counters::default().format(count as i64, bytes as i64).as_bytes()));
    }

    /// The longest prefix of a valid path that has a limits node, with that node and its stats node.
    fn find_quota<'a>(&self, path: &'a str) -> Option<(&'a str, NodeId, NodeId)> {
        let (mut id, mut prefix_len, mut deepest) = (self.nodes.find(QUOTA_PATH)?, 0, None);
        for name in path.split('/').skip(1) {
            let Some(child) = self.nodes[id].child(name) else { break };
            (id, prefix_len) = (child, prefix_len + 1 + name.len());
            deepest = self.nodes[id].child(LIMITS_NAME).map(|limits| (prefix_len, id, limits)).or(deepest);
        }
        let (prefix_len, parent, limits) = deepest?;
        Some((&path[..prefix_len], limits, self.nodes[parent].child(STATS_NAME)?))
    }
}
