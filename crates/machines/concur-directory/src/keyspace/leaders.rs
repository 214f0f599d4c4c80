//! Spreads the leaders of each route's shards over their voters, and likewise those of all other namespaces.
//!
//! Every node computes the same preferred leaders from its copy of the directory. A shard begins with its highest voter by rendezvous
//! hashing, so that a move changes few other shards' leaders. Chains of transfers then even out the counts.

use crate::Directory;
use concur_base::GroupId;
use concur_peers::{Configuration, Member};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Fewer ordinary namespaces keep their elected leaders: an imbalance costs less than the pauses of the transfers.
const SPREAD_NAMESPACES_MIN: usize = 16;

impl Directory {
    /// The node that should lead each shard or other namespace for which no operator prefers a leader.
    pub fn shard_leaders(&self) -> BTreeMap<GroupId, String> {
        let mut leaders = BTreeMap::new();
        for shards in self.shards_by_route().into_values() {
            let shards = Vec::from_iter(shards.into_values().map(|(id, shard)| (id, &shard.configuration)));
            leaders.extend(spread_leaders(&shards).into_iter().map(|(id, member)| (id, member.name.clone())));
        }

        let primary = self.primary_namespace().map(|(id, _)| id);
        let others = self.live_namespaces().filter(|(id, _)| !leaders.contains_key(id) && Some(*id) != primary);
        let mut others = Vec::from_iter(others.map(|(id, namespace)| (id, &namespace.configuration)));
        // A leader in another region would change the latency.
        others.retain(|(_, configuration)| {
            let voters = configuration.members.iter().filter(|member| member.role.votes());
            BTreeSet::from_iter(voters.map(|voter| self.nodes.get(&voter.name).map_or(&voter.region, |node| &node.region))).len() == 1
        });
        if others.len() >= SPREAD_NAMESPACES_MIN {
            leaders.extend(spread_leaders(&others).into_iter().map(|(id, member)| (id, member.name.clone())));
        }
        leaders
    }
}

fn spread_leaders<'a>(shards: &[(GroupId, &'a Configuration)]) -> BTreeMap<GroupId, &'a Member> {
    let voters = |shard: usize| shards[shard].1.members.iter().filter(|member| member.role.votes());
    let mut led: BTreeMap<&str, Vec<usize>> = (0..shards.len()).flat_map(voters).map(|voter| (voter.name.as_str(), Vec::new())).collect();
    for (shard, (id, _)) in shards.iter().enumerate() {
        let rank = |voter: &&Member| concur_base::helpers::fnv1a([voter.name.as_bytes(), &id.0.to_le_bytes()].concat());
        voters(shard).max_by_key(rank).into_iter().for_each(|voter| led.entry(&voter.name).or_default().push(shard));
    }
    // A node from which no chain leads to a less busy one is final, provided that no busier node is left.
    let mut open_nodes = Vec::from_iter(led.keys().copied());
    while let Some(&busiest) = open_nodes.iter().max_by_key(|node| led[*node].len()) {
        let (mut queue, mut transfers) = (VecDeque::from([busiest]), BTreeMap::new());
        while let Some(from) = queue.front().copied().filter(|node| led[node].len() + 1 >= led[busiest].len()) {
            queue.pop_front();
            for (shard, to) in led[from].iter().flat_map(|&shard| voters(shard).map(move |voter| (shard, voter.name.as_str()))) {
                if to != busiest && !transfers.contains_key(to) {
                    transfers.insert(to, (from, shard));
                    queue.push_back(to);
                }
            }
        }
        let Some(mut to) = queue.pop_front() else {
            open_nodes.retain(|node| *node != busiest);
            continue;
        };
        while let Some(&(from, shard)) = transfers.get(to) {
            led.entry(from).or_default().retain(|other| *other != shard);
            led.entry(to).or_default().push(shard);
            to = from;
        }
    }
    let assignments = led.into_iter().flat_map(|(node, own)| own.into_iter().map(move |shard| (shards[shard], node)));
    assignments.filter_map(|((id, configuration), node)| Some((id, configuration.member_by_name(node)?))).collect()
}
