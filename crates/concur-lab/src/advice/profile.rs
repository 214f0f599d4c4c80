//! [`Profile`] is one namespace as measured: its present setup, and its clients' demand.

use super::steps::Setup;
use super::topology::Topology;
use concur::{Execution, Scenario, Workload};
use concur_base::MemberState;
use concur_measure::{Merge, NamespaceMeasurements, NamespaceRules, NodeMeasurements, WorkloadCounters, describe_alarm};
use std::time::Duration;

/// The fewest requests on which advice is based.
pub(super) const REQUESTS_MIN: u64 = 30;
/// Clients within this distance of the nearest member count as using it.
pub(super) const NEAREST_MARGIN_MS: f64 = 2.0;

/// The views of a namespace's reachable members.
pub(super) type Views<'a> = [(&'a NodeMeasurements, &'a NamespaceMeasurements)];

#[derive(Debug, Clone)]
pub(super) struct Profile {
    pub(super) setup: Setup,
    /// One voter's view.
    pub(super) view: NamespaceMeasurements,
    pub(super) demands: Vec<Demand>,
    pub(super) counters: WorkloadCounters,
    pub(super) write_count: u64,
    /// The mean sync of the members' logs.
    pub(super) sync_ms: f64,
    pub(super) heartbeat: Duration,
}

/// The requests of one region's clients at one member. *Quorum requests* are writes and strong reads.
#[derive(Debug, Clone)]
pub(super) struct Demand {
    pub(super) region: String,
    /// Whether the clients named a region whose distances are known. Otherwise they count at their member's.
    pub(super) is_located: bool,
    pub(super) member: String,
    pub(super) site: usize,
    /// The clients' round trip to each site.
    pub(super) access_ms: Vec<f64>,
    pub(super) count: u64,
    /// Quorum requests per second.
    pub(super) rate: f64,
    /// The share of strong reads among them.
    pub(super) read_share: f64,
    pub(super) weak_read_count: u64,
    /// The mean latency of quorum requests at the member, and its standard error.
    pub(super) service_ms: f64,
    pub(super) error_ms: f64,
    pub(super) strong_read_ms: f64,
}

/// A mean under two weightings. Clients that wait for each reply send fewer requests from afar, so `by_requests` underrates them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Means {
    pub(super) by_requests: f64,
    pub(super) by_clients: f64,
}

impl Demand {
    /// The mean latency that the clients see.
    pub(super) fn measured_ms(&self) -> f64 {
        self.service_ms + self.access_ms[self.site]
    }

    /// The mean number of waiting clients, by Little's law.
    pub(super) fn waiting_clients(&self) -> f64 {
        self.rate * self.measured_ms() / 1e3
    }
}

impl Profile {
    /// Fails, with the reason, unless the namespace is healthy and at rest.
    pub(super) fn of(topology: &Topology, views: &Views<'_>, rules: Option<&NamespaceRules>) -> Result<Self, String> {
        let (node, view) = views
            .iter()
            .filter(|(_, view)| view.role == MemberState::Voter)
            .max_by_key(|(_, view)| view.epoch)
            .ok_or("no voter has responded")?;
        let voters: Vec<_> = view.members.iter().filter(|member| member.role == MemberState::Voter).collect();
        let strategy = concur::find(&view.strategy).ok_or_else(|| format!("this program does not know {}", view.strategy))?;
        for voter in &voters {
            let own_view = views.iter().find(|(node, _)| node.name == voter.name).filter(|_| voter.is_connected);
            let (_, own_view) = own_view.ok_or_else(|| format!("the voter {} is absent", voter.name))?;
            if own_view.leader.is_empty() || own_view.epoch != view.epoch || (strategy.traits.has_leader && own_view.leader != view.leader)
            {
                return Err("its leader or its epoch is changing".into());
            }
        }
        if let Some((alarm, _)) = describe_alarm(views) {
            return Err(format!("it {alarm}"));
        }
        if rules.is_some_and(|rules| rules.is_moving) || view.members.iter().any(|member| member.role == MemberState::Joining) {
            return Err("its members are changing".into());
        }
        if voters.len() > 9 || voters.iter().any(|voter| voter.weight != voters[0].weight) {
            return Err("the lab models at most nine voters, with equal weights".into());
        }
        let sites: Vec<usize> = views.iter().filter_map(|(node, _)| topology.site_of(&node.name)).collect();
        if sites.iter().any(|a| sites.iter().any(|b| !topology.is_measured(*a, *b))) {
            return Err("a round trip between its members has not been measured yet".into());
        }
        let (mut counters, mut syncs) = (WorkloadCounters::default(), concur_measure::Latencies::default());
        for (node, view) in views {
            counters.merge(&view.traffic.counters);
            syncs.merge(&node.syncs);
        }
        let mut names: Vec<String> = voters.iter().map(|voter| voter.name.clone()).collect();
        names.sort_unstable();
        Ok(Self {
            setup: Setup {
                strategy: view.strategy.clone(),
                voters: names,
                leader: strategy.traits.has_leader.then(|| view.leader.clone()),
                quorum_sizes: view.quorum_sizes,
                quorums_by_region: view.quorums_by_region,
            },
            // In later epochs, only the leader knows that an operator chose it.
            view: NamespaceMeasurements {
                is_leader_chosen: views.iter().any(|(node, own_view)| node.name == view.leader && own_view.is_leader_chosen),
                ..(*view).clone()
            },
            demands: views.iter().flat_map(|(node, view)| demands_at(topology, node, view)).collect(),
            counters,
            write_count: views.iter().flat_map(|(_, view)| &view.traffic.regions).map(|row| row.writes.count).sum(),
            sync_ms: syncs.mean_ms(),
            heartbeat: Duration::from_millis(node.heartbeat_ms.max(1)),
        })
    }

    /// The member nearest to a demand's clients and its site, if they use a more distant one.
    pub(super) fn nearer_member(&self, topology: &Topology, demand: &Demand) -> Option<(&str, usize)> {
        let usable = self.view.members.iter().filter(|member| member.is_connected && !topology.draining_nodes.contains(&member.name));
        let sites = usable.filter_map(|member| Some((member.name.as_str(), topology.site_of(&member.name)?)));
        let nearest = sites.min_by(|a, b| demand.access_ms[a.1].total_cmp(&demand.access_ms[b.1]));
        nearest.filter(|(_, site)| demand.access_ms[*site] + NEAREST_MARGIN_MS < demand.access_ms[demand.site])
    }

    pub(super) fn request_count(&self) -> u64 {
        self.demands.iter().map(|demand| demand.count).sum()
    }

    /// The mean of a value of each demand.
    pub(super) fn means(&self, value: impl Fn(usize, &Demand) -> f64) -> Means {
        let mean = |weight: fn(&Demand) -> f64| {
            let sum: f64 = self.demands.iter().enumerate().map(|(index, demand)| weight(demand) * value(index, demand)).sum();
            sum / self.demands.iter().map(weight).sum::<f64>().max(f64::MIN_POSITIVE)
        };
        Means { by_requests: mean(|demand| demand.rate), by_clients: mean(Demand::waiting_clients) }
    }

    pub(super) fn measured_ms(&self) -> Means {
        self.means(|_, demand| demand.measured_ms())
    }

    /// The share of operations on one hot key at which the sampled writes would conflict as often as `conflicting_writes` of them.
    pub(super) fn hot_key_share(&self, conflicting_writes: u64) -> f64 {
        let observed = conflicting_writes as f64 / self.counters.sampled_writes.max(1) as f64;
        let rate_elsewhere = |own: &Demand| {
            self.demands.iter().filter(|other| other.member != own.member).map(|other| other.rate * (1.0 - other.read_share)).sum::<f64>()
        };
        let concurrent: Vec<f64> = self.demands.iter().map(|demand| rate_elsewhere(demand) * demand.service_ms / 1e3).collect();
        // A write conflicts if it uses the hot key, and a write to that key arrives through another member within its latency.
        let expected = |share: f64| self.means(|index, _| share * (1.0 - (-share * concurrent[index]).exp())).by_requests;
        (0..100).map(|percent| f64::from(percent) / 100.0).find(|share| expected(*share) >= observed).unwrap_or(1.0)
    }

    /// The lab's scenario, with the clients at the sites of their members.
    pub(super) fn scenario(&self, topology: &Topology) -> Scenario {
        let waiting = |demand: &Demand| demand.rate * demand.service_ms / 1e3;
        let waiting_at = |site: usize| self.demands.iter().filter(|demand| demand.site == site).map(waiting).sum::<f64>();
        // Sites at which a request is nearly always in flight behave like a closed loop.
        let is_closed_loop = self.means(|_, demand| f64::from(waiting_at(demand.site) >= 0.8)).by_clients >= 0.9;
        let weight = |demand: &Demand| if is_closed_loop { waiting(demand) } else { demand.rate };
        let (mut scenario, value_bytes) = (topology.scenario(), (self.counters.value_bytes / self.write_count.max(1)).max(1) as usize);
        let total: f64 = self.demands.iter().map(weight).sum();
        scenario.clients = self.demands.iter().map(|demand| (topology.sites[demand.site].clone(), weight(demand))).collect();
        scenario.workload = Workload {
            clients: if is_closed_loop { total.round().max(1.0) as usize } else { Workload::default().clients },
            rate: (!is_closed_loop).then_some(total),
            reads: self.means(|_, demand| demand.read_share).by_requests,
            conflicts: self.hot_key_share(self.counters.conflicting_writes),
            value_bytes,
            ..Workload::default()
        };
        scenario.system.limits.request_bytes_max = scenario.system.limits.request_bytes_max.max(value_bytes);
        scenario.system.execution = if self.view.executes_everywhere { Execution::Everywhere } else { Execution::OnCommit };
        scenario
    }
}

fn demands_at(topology: &Topology, node: &NodeMeasurements, view: &NamespaceMeasurements) -> Vec<Demand> {
    let Some(site) = topology.site_of(&node.name).filter(|_| view.window_ms > 0) else { return Vec::new() };
    let demand = |row: &concur_measure::RegionTraffic| {
        let (strong_reads, access_ms) = (row.strong_read_count(), topology.access_ms(&row.region));
        let count = row.writes.count.saturating_add(strong_reads);
        Some(Demand {
            region: if access_ms.is_some() { &row.region } else { &topology.sites[site] }.clone(),
            is_located: access_ms.is_some(),
            member: node.name.clone(),
            site,
            access_ms: access_ms.or_else(|| topology.access_ms(&topology.sites[site]))?,
            count,
            rate: count as f64 * 1e3 / view.window_ms as f64,
            read_share: strong_reads as f64 / count.max(1) as f64,
            weak_read_count: row.reads.count.saturating_sub(strong_reads),
            service_ms: (row.writes.total_us as f64 + row.strong_read_total_us as f64) / 1e3 / count.max(1) as f64,
            error_ms: if row.writes.count >= strong_reads { &row.writes } else { &row.reads }.standard_error_ms(),
            strong_read_ms: row.strong_read_total_us as f64 / 1e3 / strong_reads.max(1) as f64,
        })
    };
    view.traffic.regions.iter().filter_map(demand).collect()
}
