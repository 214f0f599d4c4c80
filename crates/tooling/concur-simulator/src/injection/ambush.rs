//! An *ambush* strikes several machines just as one of them takes a step of a reconfiguration.
//!
//! The chase strikes one node at a time, so the others soon agree on the change. An ambush partitions the machines at random, or cuts the
//! power of about half of them, or of all. Some then know the new configuration while others still count votes by the old one, and each
//! side may look like a quorum to itself.

use crate::cluster::trace::list_replicas;
use crate::fault::split_episode;
use crate::hash::mix_u64;
use crate::world::World;
use crate::world::events::Event;
use concur_base::{ReplicaId, ReplicaSet, Rng};
use std::time::Duration;

/// The most ambushes of a run, so that its reconfigurations also finish while faults are active.
const AMBUSHES_MAX: u32 = 6;
/// The longest partition, in election timeouts. It leaves each side time to elect a leader and to commit.
const PARTITION_ELECTIONS_MAX: u32 = 4;

impl World<'_> {
    /// May schedule an ambush after a node's transition.
    pub(crate) fn maybe_plan_ambush(&mut self, node: usize, transition: &str) {
        // Every member applies a change and enters its epoch, but only one proposes it.
        let per_million = match transition {
            "reconfiguration proposed" | "promotion proposed" => 400_000,
            "reconfiguration applied" | "epoch entered" | "epoch entered as first leader" => 100_000,
            _ => return,
        };
        if !self.schedule.has_ambushes() || self.is_healed || self.run.chase.ambush_count >= AMBUSHES_MAX {
            return;
        }
        let mut rng = Rng::new(mix_u64(self.schedule.seed ^ self.now.0, node as u64));
        if !rng.chance(per_million) {
            return;
        }
        self.run.chase.ambush_count += 1;

        // The ambush comes before the node's messages arrive, or while they and their replies are in flight.
        let round_trip = self.delay_max_from(node) * 2 + self.schedule.tuning.sync.1;
        let delay = if rng.chance(400_000) { Duration::ZERO } else { random_duration(&mut rng, round_trip * 2) };
        let all_machines = ReplicaSet::first(self.nodes.len());
        let machines: ReplicaSet = all_machines.iter().filter(|&id| id == ReplicaId(node as u8) || rng.chance(400_000)).collect();

        if rng.chance(700_000) {
            let duration = random_duration(&mut rng, self.schedule.tuning.election * PARTITION_ELECTIONS_MAX);
            self.schedule_after(delay, Event::AmbushPartition { machines, is_cut: true });
            self.schedule_after(delay + duration, Event::AmbushPartition { machines, is_cut: false });
            return;
        }
        let machines = if rng.chance(500_000) { all_machines } else { machines };
        self.coverage.insert("power lost by several at a reconfiguration");
        for id in machines.iter() {
            let node = usize::from(id.0);
            let boot = self.nodes[node].boot_count;
            self.schedule_after(delay, Event::ReconfigCrash { node, boot });
        }
    }

    /// Begins or ends an ambush's partition between these machines and the others.
    pub(crate) fn set_ambush_partition(&mut self, machines: ReplicaSet, is_cut: bool) {
        if self.is_healed {
            return;
        }
        self.coverage.insert("partition at a reconfiguration");
        if let Some(trace) = &mut self.trace {
            let verb = if is_cut { "cut off" } else { "reconnected" };
            trace.push_global(self.now, format!("{verb}: {}", list_replicas(machines)));
        }
        self.links.set_partition(&split_episode(machines), &self.identity_positions(), is_cut);
        self.update_leader_reachability();
    }
}

/// A positive duration of at most `duration_max`, or a nanosecond.
fn random_duration(rng: &mut Rng, duration_max: Duration) -> Duration {
    Duration::from_nanos(1 + rng.below(duration_max.as_nanos() as u64))
}
