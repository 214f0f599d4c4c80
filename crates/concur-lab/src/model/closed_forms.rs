//! Latencies from network delay alone, computed from the strategy's [`CommitPath`] or its own formula, and the round trips.
//!
//! A client uses the nearest replica, its *entry replica*; the round trip to it is the *access* time. If an observer is nearer, the client
//! uses that, and its entry replica is the observer's source. Evaluating a candidate takes about a microsecond, so all placements can be.

use crate::model::candidate::Candidate;
use crate::model::distribution::Distribution;
use crate::model::fault::Fault;
use crate::model::own_formula::OwnFormula;
use crate::model::search_space::SearchSpace;
use crate::model::text::to_ms;
use crate::model::zones::ZONES_PER_REGION;
use concur::{DecisionMaking, Execution, Fanout, Level, Objective, Order, Quorums};
use concur_base::{CommitPath, DirectWrite, Ordering, Phase, QuorumRule, QuorumSystem, ReplicaId, ReplicaSet};

/// The weight of the mean in a quantile's closed form. It breaks the ties between candidates that serve that one client alike.
const TIE_BREAK_WEIGHT: f64 = 0.01;
/// The share of a cost's closed form that a millisecond adds, so that the faster of two equally expensive candidates comes first.
const COST_SHARE_PER_MS: f64 = 1e-4;
/// A replica whose read index is faster asks no quorum itself.
const QUORUM_READ_INDEX_MIN_MS: f64 = 10.0;
/// The same with direct votes.
const DIRECT_QUORUM_READ_INDEX_MIN_MS: f64 = 2.0;

impl SearchSpace<'_> {
    /// Whether a candidate meets the constraints: the goals, and a quorum after every configured loss.
    pub fn allows(&self, candidate: &Candidate) -> bool {
        self.survives_losses(&candidate.replicas, QuorumShape::of(candidate))
            && self.latency_excess_ms(candidate, &self.observers(candidate)) == 0.0
    }

    /// By how much a candidate misses `goals.write_latency` and `p99_max`; 0 if it meets them.
    pub(crate) fn latency_excess_ms(&self, candidate: &Candidate, observers: &[usize]) -> f64 {
        if self.goals.write_latency.or(self.p99_max).is_none() {
            return 0.0;
        }
        let routing = ClientRouting::new(self, &candidate.replicas, observers, &[]);
        ReplicaRtts::of(self, candidate, observers, &[]).map_or(f64::INFINITY, |rtts| rtts.latency_excess_ms(self, candidate, &routing))
    }

    /// Whether quorums of this shape remain after each configured loss, and after the loss of any `regions_lost` regions.
    pub(crate) fn survives_losses(&self, replicas: &[usize], shape: QuorumShape) -> bool {
        if self.survives_either_region {
            return self.two_regions(replicas).is_some();
        }

        let Some(tolerated_failures) = shape.tolerated_failures(replicas.len()) else {
            let regions = || replicas.chunk_by(PartialEq::eq);
            let lost_counts = self.losses.iter().map(|lost_regions| regions().filter(|region| lost_regions.contains(&region[0])).count());
            let goal_count = self.goals.regions_lost.max(self.correlated_loss_count(regions().map(|region| region[0])));
            return lost_counts.fold(goal_count, usize::max) < regions().count().div_ceil(2);
        };
        let mut by_region = [0; REPLICAS_MAX];
        by_region.iter_mut().zip(replicas.chunk_by(PartialEq::eq)).for_each(|(count, group)| *count = group.len());
        by_region.sort_unstable();
        by_region.iter().rev().take(self.goals.regions_lost).sum::<usize>() <= tolerated_failures
            && self.correlated_loss_count(replicas.iter().copied()) <= tolerated_failures
            && (!self.needs_only_zones() || by_region[REPLICAS_MAX - 1].div_ceil(ZONES_PER_REGION) <= tolerated_failures)
            && self
                .losses
                .iter()
                .all(|lost_regions| replicas.iter().filter(|region| lost_regions.contains(region)).count() <= tolerated_failures)
    }

    /// The latency of a write from the slowest region with clients or replicas, which `goals.write_latency` bounds.
    pub(crate) fn slowest_write_ms(&self, candidate: &Candidate) -> f64 {
        let observers = &self.observers(candidate);
        let routing = ClientRouting::new(self, &candidate.replicas, observers, &[]);
        ReplicaRtts::of(self, candidate, observers, &[]).map_or(f64::INFINITY, |rtts| rtts.slowest_write_ms(self, candidate, &routing))
    }

    /// The mean latency of all clients' operations in ms after the members in these regions were lost; infinite if writes stop.
    pub fn mean_ms(&self, candidate: &Candidate, lost_regions: &[usize]) -> f64 {
        self.predicted_ms(Objective::Mean, candidate, &self.observers(candidate), lost_regions)
    }

    /// The worst mean latency after a configured loss of regions.
    pub fn mean_after_loss_ms(&self, candidate: &Candidate) -> f64 {
        self.healthy_and_worst_ms(Objective::Mean, candidate).1
    }

    /// An objective's latency when healthy, and after the worst loss that the candidate promises to survive.
    pub(crate) fn healthy_and_worst_ms(&self, objective: Objective, candidate: &Candidate) -> (f64, f64) {
        let observers = self.observers(candidate);
        let healthy_ms = self.predicted_ms(objective, candidate, &observers, &[]);
        if objective == Objective::Cost {
            // A failure is too brief to change the bill.
            return (healthy_ms, healthy_ms);
        }

        let after_regions =
            self.scored_losses(candidate, &observers).into_iter().map(|lost| self.predicted_ms(objective, candidate, &observers, &lost));
        let after_zones =
            self.zone_losses(candidate).into_iter().map(|(space, moved, lost)| space.predicted_ms(objective, &moved, &observers, &lost));
        (healthy_ms, after_regions.chain(after_zones).fold(healthy_ms, f64::max))
    }

    pub(crate) fn predicted_ms(&self, objective: Objective, candidate: &Candidate, observers: &[usize], lost_regions: &[usize]) -> f64 {
        ReplicaRtts::of(self, candidate, observers, lost_regions).map_or(f64::INFINITY, |rtts| {
            rtts.objective_ms(self, objective, candidate, &ClientRouting::new(self, &candidate.replicas, observers, lost_regions))
        })
    }

    /// The configured loss after which a candidate is slowest.
    pub fn worst_loss(&self, candidate: &Candidate) -> Option<&Vec<usize>> {
        let by_latency = |a: &&Vec<usize>, b: &&Vec<usize>| self.mean_ms(candidate, a).total_cmp(&self.mean_ms(candidate, b));
        self.losses.iter().filter(|lost_regions| candidate.survives(lost_regions)).max_by(by_latency)
    }

    /// The faults under which a candidate is simulated first: the loss after which it is slowest, and every fault other than a loss.
    pub fn faults_of(&self, candidate: &Candidate) -> Vec<Fault> {
        self.losses_by_severity(candidate).into_iter().take(1).map(Fault::Lost).chain(self.other_faults.iter().cloned()).collect()
    }

    /// The [scored losses](Self::scored_losses) that a candidate survives, the worst for the objective first.
    pub(crate) fn losses_by_severity(&self, candidate: &Candidate) -> Vec<Vec<usize>> {
        let observers = self.observers(candidate);
        let objective = self.speed_objective();
        let mut losses = self.scored_losses(candidate, &observers);
        losses.retain(|lost| candidate.survives(lost));
        losses.sort_by_cached_key(|lost| std::cmp::Reverse((self.predicted_ms(objective, candidate, &observers, lost) * 1e3) as u64));
        losses
    }

    /// The replica that leads after the loss of these regions.
    pub(crate) fn leader_after_loss(&self, candidate: &Candidate, lost_regions: &[usize]) -> usize {
        ReplicaRtts::of(self, candidate, &[], lost_regions).map_or(0, |rtts| rtts.leader)
    }

    /// The write latency of a client in `region`, in ms.
    pub fn write_ms(&self, candidate: &Candidate, region: usize, lost_regions: &[usize]) -> f64 {
        self.write_and_read_ms(candidate, region, lost_regions).0
    }

    /// The read latency of a client in `region`, in ms.
    pub fn read_ms(&self, candidate: &Candidate, region: usize, lost_regions: &[usize]) -> f64 {
        self.write_and_read_ms(candidate, region, lost_regions).1
    }

    fn write_and_read_ms(&self, candidate: &Candidate, region: usize, lost_regions: &[usize]) -> (f64, f64) {
        let observers = self.observers(candidate);
        let route = Route::new(self, &candidate.replicas, &observers, lost_regions, region);
        ReplicaRtts::of(self, candidate, &observers, lost_regions)
            .map_or((f64::INFINITY, f64::INFINITY), |rtts| rtts.route_ms(self, candidate, &route))
    }

    /// The longest time after a write's acknowledgement during which a client in `region` can begin a read that misses it at the nearest
    /// replica, over all writers. Only network delay counts: the leader, or the writer's replica if there is none, commits and notifies the
    /// others at once. A thrifty leader notifies those outside its nearest quorum up to a heartbeat interval later. With `everywhere`, no
    /// read misses an acknowledged write.
    pub fn staleness_ms(&self, candidate: &Candidate, region: usize) -> f64 {
        let Some(rtts) = ReplicaRtts::of(self, candidate, &[], &[]) else { return f64::INFINITY };
        if self.execution == Execution::Everywhere {
            return 0.0;
        }
        let Route { access_ms, entry_replica, observer } = Route::new(self, &candidate.replicas, &self.observers(candidate), &[], region);
        let feed_ms = observer.map_or(0.0, |observer| self.rtt_ms[observer][candidate.replicas[entry_replica]]);
        let notice_delay_ms = self.thrifty_notice_delay_ms(candidate, &rtts, entry_replica);
        let staleness_for = |&(writer, _): &(usize, f64)| {
            let (writer_access_ms, origin) = self.nearest_replica(&candidate.replicas, &[], writer);
            let committer = if candidate.strategy.0.traits.delay == CommitPath::Leader { rtts.leader } else { origin };
            let committer_rtts = &rtts.rtts_between[committer];
            let delay_ms = if origin == entry_replica { 0.0 } else { notice_delay_ms };
            // With direct votes, the writer's replica learns of the commit before the leader's notice arrives.
            let head_start_ms = match candidate.strategy.0.has_direct_votes() && origin != entry_replica {
                true => rtts.via_leader_ms(origin) - rtts.direct_commit_ms(self, origin),
                false => 0.0,
            };
            delay_ms
                + head_start_ms
                + ((committer_rtts[entry_replica] + feed_ms - access_ms) - (committer_rtts[origin] + writer_access_ms)) / 2.0
        };
        self.clients.iter().map(staleness_for).fold(0.0, f64::max)
    }

    /// How long a leader may delay its commit notices to a replica without waiting clients.
    fn thrifty_notice_delay_ms(&self, candidate: &Candidate, rtts: &ReplicaRtts, replica: usize) -> f64 {
        if self.volume.fanout() == Fanout::Broadcast || candidate.strategy.0.traits.delay != CommitPath::Leader || replica == rtts.leader {
            return 0.0;
        }
        let is_near = |other: &usize| rtts.rtts_between[rtts.leader][*other] <= rtts.quorum_ms(Phase::Accept, rtts.leader);
        let other_near_replicas = (0..rtts.replica_count).filter(|other| *other != replica).filter(is_near);
        if candidate.quorum_system().is_quorum(Phase::Accept, other_near_replicas.map(|other| ReplicaId(other as u8)).collect()) {
            to_ms(self.own_timeouts(candidate).heartbeat)
        } else {
            0.0
        }
    }

    /// The round trip from `client_region` to its nearest replica, and that replica.
    pub(crate) fn nearest_replica(&self, replicas: &[usize], lost_regions: &[usize], client_region: usize) -> (f64, usize) {
        let access_ms = |(replica, region): (usize, &usize)| (self.rtt_ms[client_region][*region], replica);
        let survivors = replicas.iter().enumerate().filter(|(_, region)| !lost_regions.contains(region)).map(access_ms);
        survivors.min_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or((f64::INFINITY, 0))
    }

    fn conflict_rate(&self, candidate: &Candidate) -> f64 {
        match candidate.order {
            // In a total order, all commands conflict.
            Order::Total if candidate.strategy.0.traits.order != Ordering::Total => 1.0,
            _ => (self.workload.conflict_rate() + self.shared_key_conflicts).min(1.0),
        }
    }
}

/// The most replicas in a group.
const REPLICAS_MAX: usize = 13;

/// The way of one region's clients to the voters.
struct Route {
    /// The round trip to their nearest member.
    access_ms: f64,
    /// That member's region, if it is an observer.
    observer: Option<usize>,
    entry_replica: usize,
}

impl Route {
    fn new(space: &SearchSpace<'_>, replicas: &[usize], observers: &[usize], lost_regions: &[usize], region: usize) -> Self {
        let (access_ms, entry_replica) = space.nearest_replica(replicas, lost_regions, region);
        match space.nearest_replica(observers, lost_regions, region) {
            (observer_ms, index) if observer_ms < access_ms => {
                let entry_replica = space.nearest_replica(replicas, lost_regions, observers[index]).1;
                Self { access_ms: observer_ms, observer: Some(observers[index]), entry_replica }
            }
            _ => Self { access_ms, observer: None, entry_replica },
        }
    }
}

/// The members that the clients use and the round trips to them, which are the same for every strategy and leader.
#[derive(Default)]
pub(crate) struct ClientRouting {
    /// Each region's share of the clients, and its route.
    routes: Vec<(f64, Route)>,
    pub(crate) observers: Vec<usize>,
    /// The share of clients whose region has no member.
    remote_share: f64,
    /// The share of clients that use each replica.
    shares: [f64; REPLICAS_MAX],
    /// The mean round trip between a client and its member.
    access_ms: f64,
    /// The longest round trip of any client of each replica.
    longest_access_ms: [f64; REPLICAS_MAX],
    total_share: f64,
}

impl ClientRouting {
    pub(crate) fn new(space: &SearchSpace<'_>, replicas: &[usize], observers: &[usize], lost_regions: &[usize]) -> Self {
        let mut routing = Self { routes: Vec::with_capacity(space.clients.len()), observers: observers.to_vec(), ..Self::default() };
        for &(region, share) in &space.clients {
            let route @ Route { access_ms, entry_replica, .. } = Route::new(space, replicas, observers, lost_regions, region);
            routing.shares[entry_replica] += share;
            routing.longest_access_ms[entry_replica] = routing.longest_access_ms[entry_replica].max(access_ms);
            routing.access_ms += share * access_ms;
            routing.total_share += share;
            routing.remote_share += if route.observer.unwrap_or(replicas[entry_replica]) == region { 0.0 } else { share };
            routing.routes.push((share, route));
        }
        routing
    }

    /// The mean client latency, given the latency of an operation at each replica.
    fn mean_ms(&self, latency_at_ms: impl Fn(usize) -> f64) -> f64 {
        let used_replicas = self.shares.iter().enumerate().filter(|(_, share)| **share > 0.0);
        let sum: f64 = used_replicas.map(|(entry_replica, share)| share * latency_at_ms(entry_replica)).sum();
        if self.total_share > 0.0 { (self.access_ms + sum) / self.total_share } else { 0.0 }
    }
}

/// The properties of a quorum system that the closed forms depend on.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum QuorumShape {
    /// Any replicas of this number, for each of the [`PHASES`].
    Sizes([usize; 3]),
    /// A majority of the regions, with a majority in each.
    ByRegion,
    /// The quorums that this strategy defines by weights or by groups of voters.
    Own(DecisionMaking),
}

impl QuorumShape {
    pub(crate) fn of(candidate: &Candidate) -> Self {
        if candidate.quorum_rule() == Quorums::ByRegion {
            return Self::ByRegion;
        }
        let quorums = candidate.quorum_system();
        match quorums.rule {
            QuorumRule::Majority | QuorumRule::Counts { .. } => Self::Sizes(PHASES.map(|phase| quorums.size(phase))),
            QuorumRule::Weighted { .. } | QuorumRule::Regions { .. } => Self::Own(candidate.strategy),
        }
    }

    /// The number of arbitrary replicas that may fail; `None` if that depends on their regions.
    pub(crate) fn tolerated_failures(self, replica_count: usize) -> Option<usize> {
        match self {
            Self::Sizes([prepare, accept, _]) => Some(replica_count.saturating_sub(prepare.max(accept))),
            Self::ByRegion => None,
            Self::Own(strategy) => Some((strategy.0.quorums)(ReplicaSet::first(replica_count)).tolerated_failures()),
        }
    }
}

/// The round trips in ms among the surviving replicas, the round trip to each one's quorums, and the leader.
pub(crate) struct ReplicaRtts {
    replica_count: usize,
    regions: [usize; REPLICAS_MAX],
    rtts_between: [[f64; REPLICAS_MAX]; REPLICAS_MAX],
    /// The rows of `rtts_between`, each in ascending order.
    sorted_rtts: [[f64; REPLICAS_MAX]; REPLICAS_MAX],
    /// The round trip from each replica to the farthest one that survives.
    farthest_ms: [f64; REPLICAS_MAX],
    /// The regions of the surviving observers, if writes wait for them.
    awaited_observers: Vec<usize>,
    execution: Execution,
    shape: QuorumShape,
    own_formula: Option<OwnFormula>,
    /// The round trip from each replica to its nearest quorum, by phase.
    quorum_ms: [[f64; REPLICAS_MAX]; 3],
    pub(crate) leader: usize,
}

const PHASES: [Phase; 3] = [Phase::Prepare, Phase::Accept, Phase::Fast];

impl ReplicaRtts {
    /// `None` if the surviving replicas are not a quorum.
    fn of(space: &SearchSpace<'_>, candidate: &Candidate, observers: &[usize], lost_regions: &[usize]) -> Option<Self> {
        if !lost_regions.is_empty() && !candidate.survives(lost_regions) {
            return None;
        }
        let mut rtts = Self::new(space, &candidate.replicas, lost_regions);
        rtts.set_protocol(candidate, QuorumShape::of(candidate));
        rtts.set_observers(observers, lost_regions);
        rtts.leader = candidate.leader.unwrap_or_default();
        if lost_regions.contains(&candidate.replicas[rtts.leader]) {
            // The replica that serves the clients best becomes leader.
            let routing = ClientRouting::new(space, &candidate.replicas, &[], lost_regions);
            let mean_latency =
                |leader: usize| routing.mean_ms(|entry_replica| rtts.rtts_between[entry_replica][leader]) + rtts.quorum_ms[1][leader];
            let survivors = (0..candidate.replicas.len()).filter(|replica| !lost_regions.contains(&candidate.replicas[*replica]));
            rtts.leader = survivors.min_by(|a, b| mean_latency(*a).total_cmp(&mean_latency(*b)))?;
        }
        Some(rtts)
    }

    /// The round trips of a placement. Its protocol and its leader are set afterwards.
    pub(crate) fn new(space: &SearchSpace<'_>, replicas: &[usize], lost_regions: &[usize]) -> Self {
        let replica_count = replicas.len().min(REPLICAS_MAX);
        let mut rtts = Self {
            replica_count,
            regions: [0; REPLICAS_MAX],
            rtts_between: [[0.0; REPLICAS_MAX]; REPLICAS_MAX],
            sorted_rtts: [[0.0; REPLICAS_MAX]; REPLICAS_MAX],
            farthest_ms: [0.0; REPLICAS_MAX],
            awaited_observers: Vec::new(),
            execution: space.execution,
            shape: QuorumShape::ByRegion,
            own_formula: None,
            quorum_ms: [[0.0; REPLICAS_MAX]; 3],
            leader: 0,
        };
        for a in 0..replica_count {
            rtts.regions[a] = replicas[a];
            for b in 0..replica_count {
                let is_lost = lost_regions.contains(&replicas[a]) || lost_regions.contains(&replicas[b]);
                rtts.rtts_between[a][b] = match a == b {
                    true => 0.0,
                    false if is_lost => f64::INFINITY,
                    false => space.rtt_ms[replicas[a]][replicas[b]],
                };
            }
            rtts.sorted_rtts[a] = rtts.rtts_between[a];
            let row = &mut rtts.sorted_rtts[a][..replica_count];
            row.sort_unstable_by(f64::total_cmp);
            rtts.farthest_ms[a] = row.iter().copied().rfind(|rtt_ms| rtt_ms.is_finite()).unwrap_or_default();
        }
        rtts
    }

    pub(crate) fn set_observers(&mut self, observers: &[usize], lost_regions: &[usize]) {
        if self.execution == Execution::Everywhere {
            self.awaited_observers = observers.iter().copied().filter(|observer| !lost_regions.contains(observer)).collect();
        }
    }

    /// Sets the formula and the quorums of a candidate, whose own placement is ignored.
    pub(crate) fn set_protocol(&mut self, candidate: &Candidate, shape: QuorumShape) {
        self.shape = shape;
        self.own_formula = OwnFormula::new(candidate, &self.regions[..self.replica_count], |from, to| self.rtts_between[from][to]);
        for replica in 0..self.replica_count {
            let row = &self.sorted_rtts[replica][..self.replica_count];
            let by_phase = match shape {
                QuorumShape::Sizes(sizes) => sizes.map(|size| row.get(size.wrapping_sub(1)).copied().unwrap_or(f64::INFINITY)),
                QuorumShape::ByRegion => [self.region_quorum_ms(&self.rtts_between[replica]); 3],
                QuorumShape::Own(strategy) => {
                    let quorums = (strategy.0.quorums)(ReplicaSet::first(self.replica_count));
                    PHASES.map(|phase| self.own_quorum_ms(&quorums, phase, &self.rtts_between[replica]))
                }
            };
            [self.quorum_ms[0][replica], self.quorum_ms[1][replica], self.quorum_ms[2][replica]] = by_phase;
        }
    }

    /// When a quorum has responded, given when each replica does.
    fn own_quorum_ms(&self, quorums: &QuorumSystem, phase: Phase, response_ms: &[f64; REPLICAS_MAX]) -> f64 {
        let responders = |at_ms: f64| quorums.voters.iter().filter(|id| response_ms[usize::from(id.0)] <= at_ms).collect();
        let times_ms = response_ms[..self.replica_count].iter().copied();
        times_ms.filter(|&at_ms| quorums.is_quorum(phase, responders(at_ms))).fold(f64::INFINITY, f64::min)
    }

    /// When a majority in each of a majority of regions has responded, given when each replica does.
    fn region_quorum_ms(&self, response_ms: &[f64; REPLICAS_MAX]) -> f64 {
        let mut response_ms = *response_ms;
        let (mut remaining_ms, mut majority_ms) = (&mut response_ms[..], Vec::new());
        for region in self.regions[..self.replica_count].chunk_by(PartialEq::eq) {
            let (region_ms, rest) = remaining_ms.split_at_mut(region.len());
            region_ms.sort_unstable_by(f64::total_cmp);
            majority_ms.push(region_ms[region.len() / 2]);
            remaining_ms = rest;
        }
        majority_ms.sort_unstable_by(f64::total_cmp);
        majority_ms[majority_ms.len() / 2]
    }

    fn quorum_ms(&self, phase: Phase, replica: usize) -> f64 {
        self.quorum_ms[PHASES.iter().position(|known| *known == phase).unwrap_or(0)][replica]
    }

    pub(crate) fn latency_excess_ms(&self, space: &SearchSpace<'_>, candidate: &Candidate, routing: &ClientRouting) -> f64 {
        let write_excess_ms = space.goals.write_latency.map_or(0.0, |goal| self.slowest_write_ms(space, candidate, routing) - to_ms(goal));
        let p99_excess_ms = space.p99_max.map_or(0.0, |limit| self.objective_ms(space, Objective::P99, candidate, routing) - to_ms(limit));
        write_excess_ms.max(p99_excess_ms).max(0.0)
    }

    /// The monthly cost of the nodes, and of sending values to remote clients and members.
    fn monthly_cost(&self, space: &SearchSpace<'_>, candidate: &Candidate, routing: &ClientRouting) -> f64 {
        let workload = &space.workload;
        let mean_ms = self.objective_ms(space, Objective::Mean, candidate, routing);
        let rate = workload.rate.unwrap_or(workload.clients as f64 * 1e3 / mean_ms.max(1.0));
        let remote_voters = self.regions[..self.replica_count].iter().filter(|&&region| region != self.regions[self.leader]);
        let copies = routing.remote_share + (1.0 - workload.reads) * (remote_voters.count() + routing.observers.len()) as f64;

        let cost = space.monthly_cost(self.replica_count + routing.observers.len(), rate * copies * workload.value_bytes as f64);
        cost.total * (1.0 + COST_SHARE_PER_MS * mean_ms)
    }

    /// The latency or the cost that an objective minimises. Throughput has no closed form, so the mean stands for it.
    pub(crate) fn objective_ms(
        &self,
        space: &SearchSpace<'_>,
        objective: Objective,
        candidate: &Candidate,
        routing: &ClientRouting,
    ) -> f64 {
        if objective == Objective::Cost {
            return self.monthly_cost(space, candidate, routing);
        }
        let is_mean = matches!(objective, Objective::Mean | Objective::Throughput);
        if (is_mean && routing.observers.is_empty()) || routing.routes.is_empty() {
            return routing.mean_ms(|entry_replica| self.operation_ms(space, candidate, entry_replica));
        }
        let (reads, mut mean_ms, mut worst_ms, mut samples) = (space.workload.reads, 0.0, 0.0_f64, Vec::new());
        for (share, route) in &routing.routes {
            let (write_ms, read_ms) = self.route_ms(space, candidate, route);
            let region_ms = (1.0 - reads) * write_ms + reads * read_ms;
            (mean_ms, worst_ms) = (mean_ms + region_ms * share / routing.total_share, worst_ms.max(region_ms));
            if !is_mean {
                samples.extend([(write_ms, share * (1.0 - reads)), (read_ms, share * reads)]);
            }
        }
        let latency_ms = match objective {
            Objective::Median => Distribution::of_weighted(samples).quantile_ms(0.5),
            Objective::P99 => Distribution::of_weighted(samples).quantile_ms(0.99),
            Objective::WorstRegion => worst_ms,
            _ => return mean_ms,
        };
        latency_ms + TIE_BREAK_WEIGHT * mean_ms
    }

    /// The latencies of a write and of a read on a route.
    fn route_ms(&self, space: &SearchSpace<'_>, candidate: &Candidate, route: &Route) -> (f64, f64) {
        let (delay, entry_replica) = (candidate.strategy.0.traits.delay, route.entry_replica);
        let (committer, write_detour_ms, read_detour_ms) = route.observer.map_or((entry_replica, 0.0, 0.0), |observer| {
            // An observer forwards to the leader, or else to its nearest voter. The decision returns through the feed.
            let round_trip_ms = |replica: usize| space.rtt_ms[observer][self.regions[replica]];
            let committer = if delay == CommitPath::Leader { self.leader } else { entry_replica };
            let circuit_ms = round_trip_ms(committer) + self.rtts_between[committer][entry_replica] + round_trip_ms(entry_replica);
            let extra_confirmation_ms = self.confirmation_ms(space, observer) - self.confirmation_ms(space, self.regions[committer]);
            (committer, circuit_ms / 2.0 + extra_confirmation_ms, round_trip_ms(entry_replica))
        });
        (
            route.access_ms + write_detour_ms + self.write_ms(space, candidate, committer),
            route.access_ms + self.read_ms(space, candidate, entry_replica, read_detour_ms),
        )
    }

    /// The mean latency of an operation at the client's replica, without the client's round trip.
    fn operation_ms(&self, space: &SearchSpace<'_>, candidate: &Candidate, entry_replica: usize) -> f64 {
        let workload = &space.workload;
        let write = if workload.reads < 1.0 { self.write_ms(space, candidate, entry_replica) } else { 0.0 };
        let read = if workload.reads > 0.0 { self.read_ms(space, candidate, entry_replica, 0.0) } else { 0.0 };
        (1.0 - workload.reads) * write + workload.reads * read
    }

    pub(crate) fn slowest_write_ms(&self, space: &SearchSpace<'_>, candidate: &Candidate, routing: &ClientRouting) -> f64 {
        (0..self.replica_count)
            .map(|entry_replica| routing.longest_access_ms[entry_replica] + self.write_ms(space, candidate, entry_replica))
            .chain(
                routing
                    .routes
                    .iter()
                    .filter(|(_, route)| route.observer.is_some())
                    .map(|(_, route)| self.route_ms(space, candidate, route).0),
            )
            .fold(0.0, f64::max)
    }

    /// How long a member in `region` waits for the other members to confirm a write.
    fn confirmation_ms(&self, space: &SearchSpace<'_>, region: usize) -> f64 {
        if self.execution == Execution::OnCommit || self.replica_count + self.awaited_observers.len() == 1 {
            return 0.0;
        }
        let survivors = (0..self.replica_count).filter(|&replica| self.rtts_between[self.leader][replica].is_finite());
        let members = survivors.map(|replica| &self.regions[replica]).chain(&self.awaited_observers);
        members.map(|&member| space.rtt_ms[region][member]).fold(0.0, f64::max)
    }

    fn write_ms(&self, space: &SearchSpace<'_>, candidate: &Candidate, entry_replica: usize) -> f64 {
        let confirmation_ms = self.confirmation_ms(space, self.regions[entry_replica]);
        if !candidate.strategy.0.has_direct_votes() {
            return self.commit_ms(candidate.strategy.0.traits.delay, entry_replica, space.conflict_rate(candidate)) + confirmation_ms;
        }

        let write = self.direct_write(space, entry_replica);
        let must_confirm =
            |&other: &usize| self.execution == Execution::Everywhere && other != entry_replica && write.from_leader[other].is_finite();
        let direct_ms = self.direct_commit_ms(space, entry_replica) + confirmation_ms;
        (0..self.replica_count).filter(must_confirm).map(|other| write.confirmation_arrival(other)).fold(direct_ms, f64::max)
    }

    /// The round trip to the leader, and the leader's own to an accept quorum.
    fn via_leader_ms(&self, replica: usize) -> f64 {
        self.rtts_between[replica][self.leader] + self.quorum_ms(Phase::Accept, self.leader)
    }

    fn direct_write(&self, space: &SearchSpace<'_>, origin: usize) -> DirectWrite<'_> {
        DirectWrite {
            from_leader: &self.rtts_between[self.leader],
            from_origin: &self.rtts_between[origin],
            origin,
            leader_round: self.quorum_ms(Phase::Accept, self.leader),
            is_thrifty: space.volume.fanout() == Fanout::Thrifty,
        }
    }

    fn direct_commit_ms(&self, space: &SearchSpace<'_>, origin: usize) -> f64 {
        let write = self.direct_write(space, origin);
        let mut vote_ms = [f64::INFINITY; REPLICAS_MAX];
        for (voter, arrival_ms) in vote_ms[..self.replica_count].iter_mut().enumerate() {
            *arrival_ms = write.vote_arrival(voter);
        }

        let quorum_ms = match self.shape {
            QuorumShape::ByRegion => self.region_quorum_ms(&vote_ms),
            QuorumShape::Own(strategy) => {
                self.own_quorum_ms(&(strategy.0.quorums)(ReplicaSet::first(self.replica_count)), Phase::Accept, &vote_ms)
            }
            QuorumShape::Sizes([_, accept, _]) => {
                vote_ms[..self.replica_count].sort_unstable_by(f64::total_cmp);
                vote_ms.get(accept.wrapping_sub(1)).copied().unwrap_or(f64::INFINITY)
            }
        };
        write.commit_latency(quorum_ms)
    }

    /// A strong read under a leader: the faster of its read index and a quorum read. The latter also waits until the last write that the
    /// quorum has voted for is committed, so its mean depends on the rate of writes, which arrive at random. With direct votes, the
    /// reader learns of that commit as it would of its own write.
    fn leader_read_ms(&self, space: &SearchSpace<'_>, has_direct_votes: bool, replica: usize) -> f64 {
        let (index_ms, quorum_ms) = (self.via_leader_ms(replica), self.quorum_ms(Phase::Prepare, replica));
        let index_min_ms = if has_direct_votes { DIRECT_QUORUM_READ_INDEX_MIN_MS } else { QUORUM_READ_INDEX_MIN_MS };
        if index_ms <= quorum_ms.max(index_min_ms) {
            return index_ms;
        }

        let (from_leader, from_reader) = (&self.rtts_between[self.leader], &self.rtts_between[replica]);
        let quorum = (0..self.replica_count).filter(|&voter| from_reader[voter] <= quorum_ms);
        let write_ms = if has_direct_votes { self.direct_commit_ms(space, replica) } else { index_ms };
        let commit_ms = |voter: usize| write_ms - (from_leader[replica] + from_leader[voter] - from_reader[voter]) / 2.0;
        let wait_max_ms = quorum.map(commit_ms).fold(quorum_ms, f64::max).min(index_ms) - quorum_ms;

        let workload = &space.workload;
        let operations_per_ms = workload.rate.map_or(workload.clients.saturating_sub(1) as f64 / index_ms, |rate| rate / 1e3);
        let writes_per_ms = operations_per_ms * (1.0 - workload.reads);
        if writes_per_ms > 0.0 { quorum_ms + wait_max_ms + (-writes_per_ms * wait_max_ms).exp_m1() / writes_per_ms } else { quorum_ms }
    }

    fn commit_ms(&self, delay: CommitPath, entry_replica: usize, conflict_rate: f64) -> f64 {
        let latency_min = delay.min_latency_with(
            |phase, replica| self.quorum_ms(phase, replica),
            |a, b| self.rtts_between[a][b],
            self.leader,
            entry_replica,
        );
        let slow_round_ms = self.quorum_ms(Phase::Accept, entry_replica);
        if let Some(lone_ms) = self.own_formula.as_ref().and_then(|formula| formula.write_ms(self.leader, entry_replica)) {
            return match delay {
                CommitPath::Leader | CommitPath::Turns => lone_ms,
                CommitPath::Fast => lone_ms + conflict_rate * slow_round_ms,
                CommitPath::TwoRounds => lone_ms + conflict_rate * latency_min,
            };
        }
        match delay {
            CommitPath::Leader => latency_min,
            // Without a fast quorum every write takes both rounds.
            CommitPath::Fast if latency_min.is_infinite() => slow_round_ms * 2.0,
            CommitPath::Fast => latency_min + conflict_rate * slow_round_ms,
            CommitPath::TwoRounds => latency_min * (1.0 + conflict_rate),
            // Idle replicas have to skip their slots.
            CommitPath::Turns => latency_min.max(self.farthest_ms[entry_replica]),
        }
    }

    fn read_ms(&self, space: &SearchSpace<'_>, candidate: &Candidate, entry_replica: usize, detour_ms: f64) -> f64 {
        let strong_ms = detour_ms
            + match candidate.strategy.0.traits.delay {
                CommitPath::Leader => self.leader_read_ms(space, candidate.strategy.0.has_direct_votes(), entry_replica),
                _ => self.quorum_ms(Phase::Prepare, entry_replica),
            };
        match space.workload.read_level() {
            Level::Strong => strong_ms,
            // The replica cannot renew its proof of freshness within so short a bound.
            Level::Bounded(bound) if to_ms(bound) < 2.0 * strong_ms => strong_ms,
            _ => 0.0,
        }
    }
}
