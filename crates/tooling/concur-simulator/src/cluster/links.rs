//! Links between nodes, and between clients and nodes.

use super::bad_link::{BadLink, Impairment};
use crate::fault::{Episode, Fault};
use crate::schedule::Network;
use concur_base::{ReplicaId, ReplicaSet, Rng, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// The state of all links.
#[derive(Debug)]
pub struct Links {
    node_count: usize,
    /// The number of episodes that cut each link, indexed by from × to.
    cut_counts: Vec<u16>,
    /// The number of episodes that partition each node from its clients.
    client_cut_counts: Vec<u16>,
    /// The active episodes that lose, duplicate or delay messages.
    message_faults: Vec<Episode>,
    /// Flapping partitions that are cut at this moment.
    flapping_episodes: Vec<usize>,
    /// The impaired links, by sender and receiver.
    bad_links: BTreeMap<(usize, usize), BadLink>,
    loss_per_million: u32,
}

/// The delays after which a message and its duplicate arrive, if they do.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Delivery {
    pub(crate) original_delay: Option<Duration>,
    pub(crate) duplicate_delay: Option<Duration>,
    /// Whether the duplicate is delivered even if the link is cut by then.
    pub(crate) is_stale: bool,
}

impl Links {
    pub(crate) fn new(node_count: usize, network: &Network) -> Self {
        let (cut_counts, client_cut_counts) = (vec![0; node_count * node_count], vec![0; node_count]);
        Self {
            node_count,
            cut_counts,
            client_cut_counts,
            message_faults: Vec::new(),
            flapping_episodes: Vec::new(),
            bad_links: BTreeMap::new(),
            loss_per_million: network.loss_per_million,
        }
    }

    fn cut_count_mut(&mut self, from: usize, to: usize) -> &mut u16 {
        &mut self.cut_counts[from * self.node_count + to]
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut_counts[from * self.node_count + to] > 0
    }

    pub fn is_client_cut(&self, node: usize) -> bool {
        self.client_cut_counts[node] > 0
    }

    /// Removes all link faults permanently.
    pub(crate) fn heal(&mut self) {
        self.cut_counts.fill(0);
        self.client_cut_counts.fill(0);
        self.message_faults.clear();
        self.flapping_episodes.clear();
        self.bad_links.clear();
        self.loss_per_million = 0;
    }

    /// Begins or ends an episode that loses, duplicates or delays messages.
    pub(crate) fn set_message_faults(&mut self, episode: &Episode, is_active: bool) {
        if is_active {
            self.message_faults.push(episode.clone());
        } else if let Some(index) = self.message_faults.iter().position(|other| other == episode) {
            self.message_faults.remove(index);
        }
    }

    /// Begins or ends a partition. `positions` maps each machine to its position among the members.
    pub(crate) fn set_partition(&mut self, episode: &Episode, positions: &[usize], is_active: bool) {
        for from in 0..self.node_count {
            for to in 0..self.node_count {
                if from == to || !cuts_link(episode, positions, from, to) {
                    continue;
                }
                let cut_count = self.cut_count_mut(from, to);
                *cut_count = if is_active { *cut_count + 1 } else { cut_count.saturating_sub(1) };
            }
        }
    }

    /// Cuts or restores the link between two nodes, in both directions.
    pub(crate) fn set_link_cut(&mut self, a: usize, b: usize, is_active: bool) {
        self.set_direction_cut(a, b, is_active);
        self.set_direction_cut(b, a, is_active);
    }

    /// Cuts or restores one direction of a link.
    pub fn set_direction_cut(&mut self, from: usize, to: usize, is_active: bool) {
        let cut_count = self.cut_count_mut(from, to);
        *cut_count = if is_active { *cut_count + 1 } else { cut_count.saturating_sub(1) };
    }

    /// Impairs or repairs one direction of a link.
    pub fn set_impairment(&mut self, from: usize, to: usize, impairment: Option<Impairment>) {
        match impairment {
            Some(impairment) => self.bad_links.insert((from, to), BadLink::new(impairment)),
            None => self.bad_links.remove(&(from, to)),
        };
    }

    /// Delays or drops a delivery if its link is impaired.
    pub(crate) fn impair(&mut self, link: (usize, usize), size_bytes: usize, delivery: &mut Delivery, now: Time, rng: &mut Rng) {
        if let Some(bad_link) = self.bad_links.get_mut(&link) {
            delivery.original_delay = delivery.original_delay.and_then(|delay| Some(delay + bad_link.delay(size_bytes, now, rng)?));
        }
    }

    /// Starts or heals a flapping partition.
    pub(crate) fn set_flapping_partition(&mut self, episode_index: usize, episode: &Episode, positions: &[usize], is_active: bool) {
        if is_active == self.flapping_episodes.contains(&episode_index) {
            return;
        }
        self.flapping_episodes.retain(|&other| other != episode_index);
        self.flapping_episodes.extend(is_active.then_some(episode_index));
        self.set_partition(episode, positions, is_active);
    }

    /// Begins or ends a partition between clients and these nodes.
    pub(crate) fn set_client_partition(&mut self, nodes: ReplicaSet, is_active: bool) {
        for node in nodes.iter() {
            let cut_count = &mut self.client_cut_counts[usize::from(node.0)];
            *cut_count = if is_active { *cut_count + 1 } else { cut_count.saturating_sub(1) };
        }
    }

    /// Generates the delivery of a message over a link that is not cut.
    pub(crate) fn generate_delivery(&self, network: &Network, from: usize, to: usize, rng: &mut Rng) -> Delivery {
        let base_delay = network.one_way[from][to];
        let jitter = network.jitter.as_nanos() as u64;
        let delay = if jitter == 0 { base_delay } else { base_delay + Duration::from_nanos(rng.below(jitter)) };
        let mut delivery = Delivery { original_delay: Some(delay), ..Delivery::default() };
        if self.loss_per_million > 0 && rng.chance(self.loss_per_million) {
            delivery.original_delay = None;
        }
        for episode in &self.message_faults {
            if episode.nodes.contains(ReplicaId(from as u8)) || episode.nodes.contains(ReplicaId(to as u8)) {
                apply_message_fault(episode, &mut delivery, delay, rng);
            }
        }
        delivery
    }
}

fn apply_message_fault(episode: &Episode, delivery: &mut Delivery, delay: Duration, rng: &mut Rng) {
    let strength = episode.strength;
    match episode.fault {
        Fault::Loss if rng.chance(strength * 6_000) => delivery.original_delay = None,
        Fault::Duplicate if rng.chance(strength * 5_000) => {
            delivery.duplicate_delay = Some(delay + Duration::from_micros(rng.below(30_000)))
        }
        Fault::Reorder if rng.chance(300_000) => {
            let extra_delay = Duration::from_micros(rng.below(u64::from(strength) * 1_000));
            delivery.original_delay = delivery.original_delay.map(|original_delay| original_delay + extra_delay);
        }
        // From 1 ms to 10 s, with each power of ten equally likely.
        Fault::Delay if rng.chance(300_000) => {
            let delay_max_us = 10_u64.pow(3 + rng.below(1 + u64::from(strength) * 4 / 100) as u32);
            let extra_delay = Duration::from_micros(rng.between(1_000, delay_max_us.max(1_001)));
            delivery.original_delay = delivery.original_delay.map(|original_delay| original_delay + extra_delay);
        }
        Fault::Stale if rng.chance(strength * 300) => {
            delivery.duplicate_delay = Some(Duration::from_millis(rng.between(300, 10_000)));
            delivery.is_stale = true;
        }
        _ => {}
    }
}

/// Whether an episode cuts the link `from` → `to`.
fn cuts_link(episode: &Episode, positions: &[usize], from: usize, to: usize) -> bool {
    let is_inside = |node: usize| episode.nodes.contains(ReplicaId(node as u8));
    let size = positions.iter().max().map_or(1, |last| last + 1);
    let first = episode.nodes.iter().next().map_or(0, |id| positions[usize::from(id.0)]);
    // Positions are relative to the episode's first node.
    let position = |node: usize| (positions[node] + size - first) % size;
    match episode.fault {
        Fault::Split | Fault::Flap => is_inside(from) != is_inside(to),
        Fault::OneWay => is_inside(from) && !is_inside(to),
        Fault::Bridge => {
            let side = |node: usize| position(node) <= size / 2;
            position(from) != 0 && position(to) != 0 && side(from) != side(to)
        }
        Fault::Chain => position(from).abs_diff(position(to)) > 1,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn episode(fault: Fault, nodes: &[u8]) -> Episode {
        let nodes = nodes.iter().map(|&n| ReplicaId(n)).collect();
        Episode { fault, start: Duration::ZERO, lasts: Duration::ZERO, nodes, strength: 50 }
    }

    fn network() -> Network {
        Network { one_way: vec![vec![Duration::ZERO; 5]; 5], jitter: Duration::ZERO, loss_per_million: 0, client: Duration::ZERO }
    }

    #[test]
    fn each_partition_kind_cuts_the_expected_links() {
        for (fault, nodes, cut, open) in [
            (Fault::Split, &[0_u8, 1][..], (0, 2), (0, 1)),
            (Fault::OneWay, &[0], (0, 1), (1, 0)),
            (Fault::Bridge, &[2], (3, 0), (3, 2)),
            (Fault::Bridge, &[2], (1, 4), (2, 1)),
            (Fault::Chain, &[0], (0, 2), (1, 2)),
        ] {
            let mut links = Links::new(5, &network());
            links.set_partition(&episode(fault, nodes), &[0, 1, 2, 3, 4], true);
            assert!(links.is_cut(cut.0, cut.1), "{fault}");
            assert!(!links.is_cut(open.0, open.1), "{fault}");
            links.set_partition(&episode(fault, nodes), &[0, 1, 2, 3, 4], false);
            assert!(links.cut_counts.iter().all(|&cut| cut == 0));
        }
    }
}
