//! [`Autopilot`] decides when to move leaders. It is a pure state machine, which sees one window at a time.

use super::advisor::{Scope, advise};
use super::result::{Advice, ClientLatency, NamespaceAdvice, Verdict, before_and_after_ms};
use concur_measure::ClusterMeasurements;
use std::collections::BTreeMap;
use std::time::Duration;

/// A move measures worse if the latency rises by this share, and by a millisecond.
const WORSE_SHARE: f64 = 0.03;
/// For how many intervals a leader that measured worse is not tried again.
const BAN_INTERVALS: u32 = 6;

/// Moves a leader once two consecutive windows advise it, and takes back a move that measures worse.
#[derive(Debug)]
pub struct Autopilot {
    interval: Duration,
    namespaces: BTreeMap<String, LeaderPolicy>,
}

/// A decision on one namespace's leader. The caller carries it out with [`Step::prefer_leader`](super::Step::prefer_leader).
#[derive(Debug, Clone, PartialEq)]
#[allow(missing_docs, reason = "the variants describe their fields")]
#[non_exhaustive]
pub enum Decision {
    /// Move the leader `to` this node.
    Move { to: String },
    /// Keep the latest move, which changed the latency from `before_ms` to `after_ms`.
    Keep { before_ms: f64, after_ms: f64 },
    /// Move the leader back `to` this node, because the latency rose from `before_ms` to `after_ms`.
    Revert { to: String, before_ms: f64, after_ms: f64 },
}

impl Autopilot {
    /// `interval` is the shortest time between two moves in a namespace; taking a move back does not wait for it.
    pub fn new(interval: Duration) -> Self {
        Self { interval, namespaces: BTreeMap::new() }
    }

    /// Handles the window that ends at `now`, on any monotonic clock. Returns the advice on leaders, and the decisions by namespace.
    pub fn observe(&mut self, now: Duration, measurements: &ClusterMeasurements) -> (Advice, BTreeMap<String, Decision>) {
        let (mut advice, mut decisions) = (advise(measurements, Scope::LEADERS), BTreeMap::new());
        for advice in &mut advice.namespaces {
            if advice.is_leader_chosen && advice.verdict == Verdict::Change {
                advice.notes.push("the autopilot leaves this to you, because an operator chose the leader".into());
            }
            let decision = self.namespaces.entry(advice.namespace.clone()).or_default().observe(now, self.interval, observation_of(advice));
            decisions.extend(decision.map(|decision| (advice.namespace.clone(), decision)));
        }
        if measurements.unreachable.is_empty() {
            let measured = measurements.namespaces();
            self.namespaces.retain(|name, _| measured.contains_key(name.as_str()));
        }
        (advice, decisions)
    }

    /// Handles a window without measurements, so that those around it do not count as consecutive.
    pub fn skip_window(&mut self) {
        self.namespaces.values_mut().for_each(|policy| policy.proposal = None);
    }
}

/// One window of a namespace that is healthy, and whose leader no operator chose.
#[derive(Debug, Clone, Copy)]
struct Observation<'a> {
    epoch: u64,
    leader: &'a str,
    advised_leader: Option<&'a str>,
    /// Empty with too few requests.
    regions: &'a [ClientLatency],
}

/// The autopilot's state for one namespace.
#[derive(Debug, Default)]
struct LeaderPolicy {
    /// The leader that the previous window advised, and its epoch.
    proposal: Option<(String, u64)>,
    moved_at: Option<Duration>,
    /// The latest move until it is judged: the old leader, the new one, and the latencies before.
    trial: Option<(String, String, Vec<ClientLatency>)>,
    /// The leader that measured worse, and until when it is avoided.
    ban: Option<(String, Duration)>,
}

/// An operator's choice of a leader overrides `lead`, so the autopilot leaves such a namespace alone.
fn observation_of(advice: &NamespaceAdvice) -> Option<Observation<'_>> {
    let leader = advice.present.as_ref()?.leader.as_deref().filter(|_| !advice.is_leader_chosen)?;
    let advised_leader = advice.recommendation().and_then(|alternative| alternative.setup.leader.as_deref());
    Some(Observation { epoch: advice.epoch, leader, advised_leader, regions: &advice.regions })
}

impl LeaderPolicy {
    fn observe(&mut self, now: Duration, interval: Duration, observation: Option<Observation<'_>>) -> Option<Decision> {
        let previous_proposal = self.proposal.take();
        let Observation { epoch, leader, advised_leader, regions } = observation?;
        let may_move = self.moved_at.is_none_or(|moved_at| now >= moved_at.saturating_add(interval));
        if let Some((from, to, before)) = self.trial.take() {
            match before_and_after_ms(&before, regions).filter(|_| leader == to) {
                Some((before_ms, after_ms)) if after_ms > before_ms * (1.0 + WORSE_SHARE) + 1.0 => {
                    (self.moved_at, self.ban) = (Some(now), Some((to, now.saturating_add(interval.saturating_mul(BAN_INTERVALS)))));
                    return Some(Decision::Revert { to: from, before_ms, after_ms });
                }
                Some((before_ms, after_ms)) => return Some(Decision::Keep { before_ms, after_ms }),
                None if !may_move || advised_leader.is_none() => self.trial = Some((from, to, before)),
                None => {}
            }
        }
        let target = advised_leader.filter(|target| self.ban.as_ref().is_none_or(|(banned, until)| banned != target || now >= *until))?;
        self.proposal = Some((target.into(), epoch));
        if self.proposal != previous_proposal || !may_move {
            return None;
        }
        (self.proposal, self.moved_at, self.trial) = (None, Some(now), Some((leader.into(), target.into(), regions.to_vec())));
        Some(Decision::Move { to: target.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each window is a minute, and has the epoch, the leader, the advised leader and the latency. A leader of `?` is an absent voter.
    fn decisions(windows: &[(u64, &str, &str, f64)]) -> Vec<(u64, Decision)> {
        let mut policy = LeaderPolicy::default();
        let observe = |(minute, &(epoch, leader, advised, measured_ms)): (u64, &(u64, &str, &str, f64))| {
            let regions = &[ClientLatency { requests_per_second: 10.0, measured_ms, ..ClientLatency::default() }];
            let observation = Observation { epoch, leader, advised_leader: Some(advised).filter(|name| !name.is_empty()), regions };
            let observation = (leader != "?").then_some(observation);
            Some((minute, policy.observe(Duration::from_secs(60 * minute), Duration::from_secs(600), observation)?))
        };
        (0..).zip(windows).filter_map(observe).collect()
    }

    #[test]
    fn only_two_consecutive_agreeing_windows_of_one_epoch_move_the_leader() {
        let windows =
            [(1, "a", "b"), (1, "a", ""), (1, "a", "b"), (1, "a", "c"), (1, "?", ""), (1, "a", "c"), (2, "a", "c"), (2, "a", "c")];
        assert_eq!(
            decisions(&windows.map(|(epoch, leader, advised)| (epoch, leader, advised, 90.0))),
            [(7, Decision::Move { to: "c".into() })]
        );
    }

    #[test]
    fn next_move_waits_for_the_interval() {
        let windows = [vec![(1, "a", "b", 90.0); 2], vec![(2, "b", "c", 60.0); 10]].concat();
        let (first, second) = (Decision::Move { to: "b".into() }, Decision::Move { to: "c".into() });
        assert_eq!(decisions(&windows), [(1, first), (2, Decision::Keep { before_ms: 90.0, after_ms: 60.0 }), (11, second)]);
    }

    #[test]
    fn worse_move_is_taken_back_and_not_repeated_for_an_hour() {
        let windows = [vec![(1, "a", "b", 90.0); 3], vec![(2, "?", "", 0.0), (2, "b", "", 120.0)], vec![(3, "a", "b", 90.0); 61]].concat();
        let (to_b, back) = (Decision::Move { to: "b".into() }, Decision::Revert { to: "a".into(), before_ms: 90.0, after_ms: 120.0 });
        assert_eq!(decisions(&windows), [(1, to_b.clone()), (4, back), (65, to_b)]);
    }
}
