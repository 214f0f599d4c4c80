//! Checks that two members decide by the same rules.
//!
//! The members agree on every configuration that results from a change. But each builds the first one, and the one after a restore, from its
//! own file and flags. If those differ, one member may commit with a quorum that another's quorums do not intersect, and lose the write.

use crate::ids::hash_strings;
use crate::peers::peer_info::GroupListing;
use concur_proto::concur::peer::v1::DecisionRules;

pub(super) fn to_message(group: &GroupListing) -> DecisionRules {
    DecisionRules { group: group.id.0, epoch: group.configuration.epoch.0, digest: hash_strings([describe(group).as_str()].into_iter()) }
}

/// The reason to reject a peer, if it has other rules for the same epoch of a group. `own_name` is this node's name.
pub(super) fn find_mismatch(groups: &[GroupListing], peer_rules: &[DecisionRules], own_name: &str, peer_name: &str) -> Option<String> {
    let differs = |group: &&GroupListing| {
        let own = to_message(group);
        peer_rules.iter().any(|peer| (peer.group, peer.epoch) == (own.group, own.epoch) && peer.digest != own.digest)
    };
    let group = groups.iter().find(differs)?;
    Some(format!(
        "{own_name} and {peer_name} were started with different strategies, orders, voters or quorums for the namespace {}; {own_name} has {}. \
         Give all members the same file and flags, and move away the data directory of a member that had wrong ones",
        group.namespace,
        describe(group)
    ))
}

/// The rules as text. Its hash is compared between releases, so its form must not change.
fn describe(GroupListing { configuration, is_per_key, .. }: &GroupListing) -> String {
    let voters = configuration.members.iter().filter(|member| member.role.votes()).map(|member| {
        let weight = if member.weight == 1 { String::new() } else { format!(" (weight {})", member.weight) };
        let region = if configuration.quorums_by_region { format!(" in {}", member.region.to_ascii_lowercase()) } else { String::new() };
        format!("{}{weight}{region}", member.name)
    });
    let quorums = match configuration.counts {
        Some((prepare, accept, fast)) => format!("prepare {prepare}, accept {accept} and fast {fast}"),
        None if configuration.quorums_by_region => "quorums by region".into(),
        None => "default quorums".into(),
    };
    let order = if *is_per_key { "per-key" } else { "total" };
    let kind = if configuration.kind.is_empty() { String::new() } else { format!("a {}, ", configuration.kind) };
    format!("{kind}{}, {order} order and {quorums} of {}", configuration.strategy, voters.collect::<Vec<_>>().join(", "))
}
