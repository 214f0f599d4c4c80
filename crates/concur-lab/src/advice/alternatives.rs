//! The setups that are compared with the present one. All keep the order and the number of voters, and survive as many failures.

use super::findings::saturation;
use super::model::Model;
use super::steps::Setup;
use concur::{DecisionMaking, System};
use concur_measure::{ClusterMeasurements, NamespaceRules};
use serde::Serialize;

/// What an alternative changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ChangeKind {
    /// Another voter leads.
    Leader,
    /// The quorums get other sizes.
    Quorums,
    /// Another protocol decides.
    Strategy,
    /// Other nodes vote.
    Placement,
    /// The clients connect to their nearest members. The setup stays.
    Endpoints,
}

impl ChangeKind {
    /// How disruptive the change is, from 0.
    pub(super) fn disruption(self) -> u8 {
        match self {
            Self::Leader => 0,
            Self::Quorums | Self::Endpoints => 1,
            Self::Strategy => 2,
            Self::Placement => 3,
        }
    }
}

impl Model<'_> {
    /// The present setup with each other leader, one for each site.
    pub(super) fn other_leaders(&self) -> Vec<Setup> {
        let present = &self.profile.setup;
        let site = |setup: &Setup| setup.leader.as_ref().and_then(|leader| self.topology.site_of(leader));
        let mut setups: Vec<Setup> = self.with_each_leader(present).filter(|setup| site(setup) != site(present)).collect();
        setups.sort_by_key(site);
        setups.dedup_by_key(|setup| site(setup));
        setups
    }

    /// The best other quorums, if the strategy has a leader.
    pub(super) fn other_quorums(&self) -> Option<Setup> {
        let (present, count) = (&self.profile.setup, self.profile.setup.voters.len() as u64);
        present.leader.as_ref()?;
        let sizes = (2..=count / 2).map(|accept| Some((count + 1 - accept, accept, count)));
        let setups = sizes.chain([None]).map(|quorum_sizes| Setup { quorum_sizes, quorums_by_region: false, ..present.clone() });
        let setups: Vec<Setup> = setups.filter(|setup| setup != present && self.survives_as_much(setup)).collect();
        self.best(setups.iter().flat_map(|setup| self.with_each_leader(setup)))
    }

    /// Each other leaderless strategy, and direct votes. Protocols with a leader wait for the same messages, so one represents them.
    pub(super) fn other_strategies(&self, measurements: &ClusterMeasurements) -> Vec<Setup> {
        let present = &self.profile.setup;
        let with_strategy = |name: &str, leader| Setup { strategy: name.into(), leader, quorum_sizes: None, ..present.clone() };
        let leaderless =
            concur::strategies().iter().filter(|strategy| !strategy.traits.has_leader && strategy.traits.name != present.strategy);
        let mut setups: Vec<Setup> = leaderless.map(|strategy| with_strategy(strategy.traits.name, None)).collect();
        if present.leader.is_none() {
            setups.extend(
                self.best(self.with_each_leader(&with_strategy(System::default().decision_making.0.traits.name, Some(String::new())))),
            );
        }
        setups.retain(|setup| !setup.quorums_by_region && self.survives_as_much(setup));

        let led_setup = [present].into_iter().chain(&setups).find(|setup| setup.leader.is_some());
        setups.extend(led_setup.filter(|_| !measurements.lacks_direct_votes).and_then(|setup| self.with_direct_votes(setup)));
        setups
    }

    /// A setup with direct votes and its best leader, unless another leader alone gains as much. The switch keeps the quorums.
    fn with_direct_votes(&self, setup: &Setup) -> Option<Setup> {
        let strategy = DecisionMaking::from(concur::find(&setup.strategy)?).with_direct_votes()?;
        let switched = Setup { strategy: strategy.0.traits.name.into(), ..setup.clone() };
        let (direct, plain) = (self.best(self.with_each_leader(&switched))?, self.best(self.with_each_leader(setup))?);
        (self.score(&direct) < self.score(&plain) - 1.0).then_some(direct)
    }

    /// The best placement that replacing one voter after the other reaches, on active, unsaturated nodes in the allowed regions.
    pub(super) fn other_placement(&self, measurements: &ClusterMeasurements, rules: &NamespaceRules) -> Option<Setup> {
        let present = &self.profile.setup;
        let mut spares: Vec<_> = measurements.nodes.iter().filter(|node| measurements.active_nodes.contains(&node.name)).collect();
        spares.retain(|node| {
            let is_allowed = rules.allowed_regions.as_ref().is_none_or(|regions| regions.contains(&node.region));
            let is_healthy = node.errors.is_empty() && saturation(node).is_none();
            let is_member = self.profile.view.members.iter().any(|member| member.name == node.name);
            let is_spare = if rules.is_on_every_node { !present.voters.contains(&node.name) } else { !is_member };
            is_allowed && is_healthy && is_spare
        });
        spares.sort_by_key(|node| (self.topology.site_of(&node.name), node.namespaces.len()));
        spares.dedup_by_key(|node| self.topology.site_of(&node.name));
        let mut best = self.best(self.with_each_leader(present).chain([present.clone()]))?;
        for _ in 0..present.voters.len() {
            let replace = |index: usize, name: &String| {
                let mut setup = best.clone();
                setup.voters[index].clone_from(name);
                setup.voters.sort_unstable();
                setup
            };
            let unused = spares.iter().filter(|node| !best.voters.contains(&node.name));
            let swaps: Vec<Setup> = unused.flat_map(|node| (0..best.voters.len()).map(|index| replace(index, &node.name))).collect();
            let mut better: Vec<(f64, Setup)> =
                swaps.iter().flat_map(|setup| self.with_each_leader(setup)).map(|setup| (self.score(&setup), setup)).collect();
            let best_score = self.score(&best);
            better.retain(|(score, _)| *score < best_score - 1.0);
            better.sort_by(|a, b| a.0.total_cmp(&b.0));
            let keeps_weak_readers = |setup: &Setup| {
                let mut readers = self.profile.demands.iter().filter(|demand| demand.weak_read_count > 0);
                readers.all(|demand| demand.access_ms[self.entry_site(demand, setup)] <= demand.access_ms[demand.site] + 1.0)
            };
            match better.into_iter().find(|(_, setup)| keeps_weak_readers(setup) && self.survives_as_much(setup)) {
                Some((_, setup)) => best = setup,
                None => break,
            }
        }
        (best.voters != present.voters).then_some(best)
    }

    /// A setup with each voter that is not draining as its leader; a leaderless one as it is.
    fn with_each_leader(&self, setup: &Setup) -> impl Iterator<Item = Setup> {
        let leaders = setup.voters.iter().filter(|voter| setup.leader.is_none() || !self.topology.draining_nodes.contains(voter));
        let leaders = leaders.take(if setup.leader.is_some() { usize::MAX } else { 1 });
        leaders.map(|voter| Setup { leader: setup.leader.as_ref().map(|_| voter.clone()), ..setup.clone() })
    }

    fn best(&self, setups: impl Iterator<Item = Setup>) -> Option<Setup> {
        setups.map(|setup| (self.score(&setup), setup)).min_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, setup)| setup)
    }

    /// The closed-form latency, averaged over both weightings.
    fn score(&self, setup: &Setup) -> f64 {
        let means = self.closed_form_ms(setup).map(|latencies| self.profile.means(|index, _| latencies[index]));
        means.map_or(f64::INFINITY, |means| (means.by_requests + means.by_clients) / 2.0)
    }
}
