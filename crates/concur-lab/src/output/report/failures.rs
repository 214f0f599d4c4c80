//! The figures for failures, and the *pause* of writes: the longest gap between acknowledged writes during a fault.
//!
//! A pause belongs to the system and not to its workload, so it is measured with a load of its own: a few clients that only write, at a
//! steady pace, through replicas that survive. Reads would fill a gap, a low rate would have gaps of its own, and the queues of a high
//! rate would lengthen it. The figures and the verdict use the same runs, so they state the same pause.

use crate::model::candidate::Candidate;
use crate::model::downscale::ScaledWorkload;
use crate::model::fault::Fault;
use crate::model::parallel::parallel_map;
use crate::model::search_space::SearchSpace;
use crate::model::text::to_ms;
use crate::model::trial::{Conditions, build_load, has_shortened_election};
use crate::output::captioned::Captioned;
use crate::search::candidate_result::CandidateResult;
use crate::search::comparison::Comparison;
use crate::search::successive_halving::{Runner, SearchError};
use concur::Workload;
use concur_base::{Phase, ReplicaId};
use concur_charts::{FaultTimeline, Line, Loss, LossMatrix, Outcome, Span};
use concur_simulator::load::{Answer, Load, LoadError, LoadFault, run};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::PoisonError;
use std::time::Duration;

const SHORTENED_NOTE: &str = "Real pauses are longer: the lab has simulated an election timeout of one minute instead of yours.";
const PROBE_NOTE: &str = "Each system gets light writes through its surviving nodes, at its own pace. The heights are not capacities.";
/// The timeline shows at least this multiple of the longest pause.
const PAUSE_MARGIN: f64 = 1.5;
/// The steps at which the fault begins and ends, and at which the run ends. A step is at least half an election timeout.
const OUTAGE_STEPS: [u32; 3] = [4, 28, 32];
const PROBE_CLIENTS: usize = 6;
const PROBE_VALUE_BYTES: usize = 16;
/// The most writes of one client in a step.
const WRITES_PER_STEP: u32 = 5;
/// Election timers are random, so a pause is the longest of several seeds.
const SEEDS_MAX: u64 = 3;

/// Injects faults into one system under the probing load. Its steps follow from its own timeouts and latency.
struct OutageProbe<'a> {
    runner: &'a Runner<'a>,
    /// The system's space, with the probing load.
    space: SearchSpace<'a>,
    candidate: &'a Candidate,
    step: Duration,
}

/// One run of the probe.
struct Outage {
    /// The time of each acknowledgement, in ascending order.
    acknowledgements: Vec<Duration>,
    /// The longest gap during the fault, unless the clients' pace and latency explain it.
    gap: Option<Range<Duration>>,
    /// The length of the gap: 0 without one, and infinite if only the end of the fault ends it.
    pause_ms: f64,
}

impl Comparison<'_> {
    /// The throughput of each system's writes during its own worst fault. Among losses, that is one that it does not survive although it
    /// should, or else the one with the longest pause.
    ///
    /// # Errors
    ///
    /// Fails if the simulator rejects a run.
    pub fn fault_timeline(&self) -> Result<FaultTimeline, SearchError> {
        let (results, faults) = (self.drawn_results(), self.timeline_faults());
        let probes = Vec::from_iter(results.iter().map(|result| self.probe(result)).zip(&faults));
        let run_probe = |(probe, fault): &(OutageProbe<'_>, &Fault)| probe.worst_run(&probe.load(probe.faults(fault)));
        let outages = parallel_map(self.runner.threads, &probes, run_probe).into_iter().collect::<Result<Vec<_>, LoadError>>()?;

        // Each system has its own pace, so the picture covers the time that all have in common, and the longest pause.
        let periods = probes.iter().map(|(probe, _)| probe.fault_period());
        let shortest = periods.min_by_key(|period| period.end).unwrap_or_default();
        let pauses_s = outages.iter().map(|outage| outage.pause_ms / 1e3).filter(|pause_s| pause_s.is_finite());
        let length_s = pauses_s.map(|pause_s| PAUSE_MARGIN * pause_s).fold((shortest.end - shortest.start).as_secs_f64(), f64::max);

        // A pause begins with the last write before the fault, which is long before it at a slow pace.
        let lead_s = |((probe, _), outage): (&(OutageProbe<'_>, &Fault), &Outage)| {
            outage.gap.as_ref().map_or(0.0, |gap| probe.fault_period().start.saturating_sub(gap.start).as_secs_f64())
        };
        let start_s = probes.iter().zip(&outages).map(|run| PAUSE_MARGIN * lead_s(run)).fold(shortest.start.as_secs_f64(), f64::max);
        let end_s = start_s + length_s;

        let mut lines = Vec::new();
        for ((result, (probe, _)), outage) in results.iter().zip(&probes).zip(&outages) {
            lines.push(Line::new(self.label(result), crop_to_fault(probe.throughput(outage), probe.fault_period(), start_s..end_s)));
        }
        let name = match &faults[..] {
            [first, others @ ..] if others.iter().all(|other| other == first) => first.describe(&self.space.places),
            _ => "its own failure occurs".into(),
        };
        Ok(FaultTimeline { lines, spans: vec![Span { name, from_s: start_s, to_s: end_s }] })
    }

    /// That timeline, with the fault of each system if they differ.
    pub(super) fn fault_figure(&self) -> Result<Captioned, SearchError> {
        let is_shortened = has_shortened_election(&self.space, &self.best().ranked.candidate);
        let mut figure = self.with_placements(self.fault_timeline()?, if is_shortened { SHORTENED_NOTE } else { PROBE_NOTE });

        let faults = self.timeline_faults();
        if faults.iter().any(|fault| *fault != faults[0]) {
            let describe = |(result, fault): (&CandidateResult, &Fault)| {
                format!("For {}, {}.", self.label(result), fault.describe(&self.space.places))
            };
            figure.footnotes.insert(0, Vec::from_iter(self.drawn_results().into_iter().zip(&faults).map(describe)).join(" "));
        }
        Ok(figure)
    }

    /// The effect of losing each region with replicas, and of each configured loss.
    pub fn loss_matrix(&self) -> LossMatrix {
        let systems = self.drawn_results();
        let losses = losses_of(&self.space, systems.iter().map(|result| &result.ranked.candidate));
        let cells: Vec<(&Vec<usize>, &CandidateResult)> =
            losses.iter().flat_map(|lost_regions| systems.iter().map(move |result| (lost_regions, *result))).collect();
        let outcomes = parallel_map(self.runner.threads, &cells, |(lost_regions, result)| self.probe(result).outcome(lost_regions));
        let loss = |(lost_regions, outcomes): (&Vec<usize>, &[Outcome])| Loss {
            name: self.space.places.join_names(&self.space.narrow_loss(lost_regions, &[]), "and"),
            outcomes: outcomes.to_vec(),
        };
        LossMatrix {
            strategies: systems.iter().map(|result| self.label(result)).collect(),
            losses: losses.iter().zip(outcomes.chunks(systems.len())).map(loss).collect(),
        }
    }

    /// The longest pause of writes in ms over the losses that a candidate survives, or `None` if it survives none. A region that it cannot
    /// lose counts with one of its voters. The result is 0 without a pause, and infinite if writes do not resume.
    pub(crate) fn write_pause_ms(&self, space: &SearchSpace<'_>, result: &CandidateResult) -> Option<f64> {
        let candidate = &result.ranked.candidate;
        let probe = OutageProbe::new(&self.runner, space, candidate);
        let survived_losses = losses_of(space, [candidate]).into_iter().filter(|lost_regions| candidate.survives(lost_regions));
        let mut failures = Vec::from_iter(survived_losses.map(|lost_regions| probe.faults(&Fault::Lost(lost_regions))));

        for region in space.places_needed_for_quorum(candidate) {
            let mut voters = candidate.leader.into_iter().chain(0..candidate.replicas.len());
            let voter = voters.find(|&voter| candidate.replicas[voter] == region).filter(|&voter| survives_voter(candidate, voter));
            let Range { start, end } = probe.fault_period();
            failures.extend(voter.map(|voter| vec![LoadFault::Down { replicas: vec![voter], from: start, lasts: end - start }]));
        }

        failures.retain(|faults| !faults.is_empty());
        let pauses_ms = parallel_map(self.runner.threads, &failures, |faults| probe.pause_ms(faults.clone()));
        pauses_ms.into_iter().filter(|pause_ms| !pause_ms.is_nan()).reduce(f64::max)
    }

    /// The footnote of the [`loss_matrix`](Self::loss_matrix), which may be empty.
    pub(super) fn losses_note(&self) -> &'static str {
        if self.space.survives_either_region {
            return "A tie-break resumes writes after either loss. The lab does not simulate it.";
        }
        if has_shortened_election(&self.space, &self.best().ranked.candidate) { SHORTENED_NOTE } else { "" }
    }

    fn probe<'a>(&'a self, result: &'a CandidateResult) -> OutageProbe<'a> {
        OutageProbe::new(&self.runner, &self.deployed_space(result), &result.ranked.candidate)
    }

    /// The fault of each drawn system.
    fn timeline_faults(&self) -> Vec<Fault> {
        self.drawn_results().into_iter().map(|result| self.timeline_fault(result)).collect()
    }

    fn timeline_fault(&self, result: &CandidateResult) -> Fault {
        let (probe, candidate) = (self.probe(result), &result.ranked.candidate);
        let worst_fault = result.worst_fault().map(|(fault, _)| fault).filter(|_| result.ranked.after_ms.is_finite());
        let loss_of = |place| Fault::Lost(probe.space.narrow_loss(&probe.space.places_lost_with(place), &candidate.replicas));
        match (worst_fault, probe.space.places_needed_for_quorum(candidate).first()) {
            (None, Some(&region)) => return loss_of(region),
            (Some(fault), _) if !matches!(fault, Fault::Lost(_)) && !probe.faults(fault).is_empty() => return fault.clone(),
            _ => {}
        }

        let mut losses = Vec::from_iter(losses_of(&probe.space, [candidate]));
        losses.retain(|lost_regions| candidate.survives(lost_regions) && lost_regions.iter().any(|it| candidate.replicas.contains(it)));
        let pause_ms = |lost_regions: &Vec<usize>| probe.pause_ms(probe.faults(&Fault::Lost(lost_regions.clone())));
        let pauses_ms = parallel_map(self.runner.threads, &losses, pause_ms);
        let faults = losses.into_iter().map(Fault::Lost).zip(pauses_ms);
        let is_slowest = |fault: &Fault| Some(fault) == worst_fault;
        let longest = faults.max_by(|a, b| a.1.total_cmp(&b.1).then(is_slowest(&a.0).cmp(&is_slowest(&b.0))));
        longest.map_or(loss_of(candidate.replicas[0]), |(fault, _)| fault)
    }
}

impl<'a> OutageProbe<'a> {
    fn new(runner: &'a Runner<'a>, space: &SearchSpace<'a>, candidate: &'a Candidate) -> Self {
        let workload =
            Workload { clients: PROBE_CLIENTS, rate: None, reads: 0.0, value_bytes: PROBE_VALUE_BYTES, ..space.workload.clone() };
        // Without reads, the candidate would otherwise lose its observers.
        let stated_observers = Some((candidate.clone(), space.observers(candidate)));
        let space = SearchSpace { workload, stated_observers, ..space.clone() };

        // A step outlasts a write, and the fault outlasts several elections.
        let election = build_load(&space, candidate, &Conditions::of(&space), 0).election;
        let step_s = f64::max(2.0 * ScaledWorkload::new(&space, candidate, 1.0, 0.0, &[]).slowest_s, election.as_secs_f64() / 2.0);
        Self { runner, space, candidate, step: Duration::from_millis(50) * (step_s * 20.0).ceil() as u32 }
    }

    fn fault_period(&self) -> Range<Duration> {
        self.step * OUTAGE_STEPS[0]..self.step * OUTAGE_STEPS[1]
    }

    /// The simulator's faults. There is none if the fault touches no member of the candidate.
    fn faults(&self, fault: &Fault) -> Vec<LoadFault> {
        let (members, period) = (self.space.member_regions(self.candidate), self.fault_period());
        match fault {
            Fault::Cut(a, b) if !members.contains(a) && !members.contains(b) => Vec::new(),
            _ => fault.load_faults(&members, period.start, period.end - period.start),
        }
    }

    fn outcome(&self, lost_regions: &[usize]) -> Outcome {
        if !self.candidate.survives(lost_regions) {
            return Outcome::default();
        }
        match self.pause_ms(self.faults(&Fault::Lost(lost_regions.to_vec()))) {
            f64::INFINITY => Outcome::default(),
            pause_ms => Outcome { reads: true, writes: true, pause_ms },
        }
    }

    /// The pause under these faults: infinite if it outlasts them, and NaN if the simulator rejects the run.
    fn pause_ms(&self, faults: Vec<LoadFault>) -> f64 {
        if faults.is_empty() {
            return 0.0;
        }
        let load = self.load(faults);
        let known_pauses = || self.runner.pauses_ms.lock().unwrap_or_else(PoisonError::into_inner);
        // Equal loads give equal results, and namespaces often have equal ones.
        let key = format!("{load:?}");
        if let Some(&pause_ms) = known_pauses().get(&key) {
            return pause_ms;
        }

        let pause_ms = self.worst_run(&load).map_or(f64::NAN, |outage| outage.pause_ms);
        known_pauses().insert(key, pause_ms);
        pause_ms
    }

    fn load(&self, faults: Vec<LoadFault>) -> Load {
        let lasts = self.step * OUTAGE_STEPS[2];
        let conditions = Conditions { faults, warm_up: Duration::ZERO, lasts, answers_max: usize::MAX, ..Conditions::of(&self.space) };
        let mut load = build_load(&self.space, self.candidate, &conditions, self.runner.first_seed);
        load.cycle_min = self.step / WRITES_PER_STEP;
        // A run that ends early would look like a pause. The pace bounds its events.
        load.events_max = u64::MAX;

        // How long a client waits for a lost node depends on its own timeouts, so no client uses one.
        if let Some(LoadFault::Down { replicas: lost_members, .. }) = load.faults.first() {
            let members = self.space.member_regions(self.candidate);
            for clients in &mut load.clients {
                let survivors = (0..members.len()).filter(|member| !lost_members.contains(member));
                clients.via = survivors.min_by_key(|&member| load.round_trips[clients.place][members[member]]);
            }
        }
        load
    }

    /// The run with the longest pause, among those with the first seeds.
    fn worst_run(&self, load: &Load) -> Result<Outage, LoadError> {
        let period = self.fault_period();
        let run_seed = |offset: u64| {
            let answers = run(&Load { seed: load.seed.wrapping_add(offset), ..load.clone() })?.answers;
            Ok::<_, LoadError>(Outage::new(&answers, &period, self.step))
        };
        let mut worst = run_seed(0)?;
        for offset in 1..self.runner.seed_count.min(SEEDS_MAX) {
            let outage = run_seed(offset)?;
            if outage.pause_ms > worst.pause_ms {
                worst = outage;
            }
        }
        Ok(worst)
    }

    /// The writes per second in each step. The steps are counted away from the gap, and each of its ends has two points, so that the line
    /// is at zero for exactly as long as the gap lasts.
    fn throughput(&self, outage: &Outage) -> Vec<(f64, f64)> {
        let (step, end) = (self.step, self.step * OUTAGE_STEPS[2]);
        let point = |from: Duration, count: usize| ((from + step / 2).as_secs_f64(), count as f64 / step.as_secs_f64());
        let count_before = |time: Duration| outage.acknowledgements.partition_point(|&other| other < time);
        let count_until = |time: Duration| outage.acknowledgements.partition_point(|&other| other <= time);
        let gap = outage.gap.clone().unwrap_or(end..end);

        let earlier_steps = (1..=OUTAGE_STEPS[2]).rev().filter_map(|index| gap.start.checked_sub(step * index));
        let mut points = Vec::from_iter(earlier_steps.map(|from| point(from, count_until(from + step) - count_until(from))));
        let later_steps = (0..OUTAGE_STEPS[2]).map(|index| gap.end + step * index).filter(|&from| from + step <= end);
        let later_points = Vec::from_iter(later_steps.map(|from| point(from, count_before(from + step) - count_before(from))));

        if !gap.is_empty() {
            let (start_s, end_s) = (gap.start.as_secs_f64(), gap.end.as_secs_f64());
            points.extend(points.last().map(|&(_, rate)| (start_s, rate)));
            points.extend([(start_s, 0.0), (end_s, 0.0)]);
            points.extend(later_points.first().map(|&(_, rate)| (end_s, rate)));
        }
        [points, later_points].concat()
    }
}

impl Outage {
    fn new(answers: &[Answer], fault: &Range<Duration>, step: Duration) -> Self {
        let acknowledgements = Vec::from_iter(answers.iter().map(|answer| answer.asked + answer.took));
        let bounds = [&[Duration::ZERO], &acknowledgements[..], &[step * OUTAGE_STEPS[2]]].concat();
        let gaps = bounds.windows(2).map(|pair| pair[0]..pair[1]).filter(|gap| gap.end > fault.start && gap.start < fault.end);
        let length = |gap: &Range<Duration>| gap.end.min(fault.end) - gap.start;

        // A client waits for its reply and for its next turn. Longer gaps are pauses, and so is each that could leave a step empty.
        let mut latencies = Vec::from_iter(answers.iter().filter(|answer| fault.contains(&answer.asked)).map(|answer| answer.took));
        latencies.sort_unstable();
        let median_latency = latencies.get(latencies.len() / 2).copied().unwrap_or_default();
        let ordinary_gap_max = (median_latency + step / WRITES_PER_STEP * 3 / 2).min(step);

        let gap = gaps.max_by_key(length).filter(|gap| length(gap) > ordinary_gap_max);
        let pause_ms = match &gap {
            None => 0.0,
            // A short gap may reach the end of the fault by chance.
            Some(gap) if gap.end >= fault.end && length(gap) > (fault.end - fault.start) / 2 => f64::INFINITY,
            Some(gap) => to_ms(gap.end - gap.start),
        };
        Self { acknowledgements, gap, pause_ms }
    }
}

/// Moves a line so that its own fault begins with the drawn one, and keeps the part from the time 0 to the end of either fault.
fn crop_to_fault(points: Vec<(f64, f64)>, own: Range<Duration>, drawn_s: Range<f64>) -> Vec<(f64, f64)> {
    let shift_s = drawn_s.start - own.start.as_secs_f64();
    let end_s = drawn_s.end.min(own.end.as_secs_f64() + shift_s);
    let moved = points.into_iter().map(|(time_s, rate)| (time_s + shift_s, rate));
    let kept = Vec::from_iter(moved.filter(|&(time_s, _)| time_s > 0.0 && time_s < end_s));

    // A point covers the time halfway to its neighbours, so two equal ones make a sharp end.
    let first_rate = kept.first().map_or(0.0, |&(_, rate)| rate);
    let last_rate = kept.last().map_or(0.0, |&(_, rate)| rate);
    [&[(0.0, first_rate); 2], &kept[..], &[(end_s, last_rate); 2]].concat()
}

/// Each region with a voter of these candidates, and the scenario's losses of several regions.
fn losses_of<'c>(space: &SearchSpace<'_>, candidates: impl IntoIterator<Item = &'c Candidate>) -> BTreeSet<Vec<usize>> {
    let voters = Vec::from_iter(candidates.into_iter().flat_map(|candidate| candidate.regions()));
    let regions = voters.iter().map(|&region| space.places_lost_with(region));
    let configured = space.losses.iter().filter(|lost_regions| lost_regions.len() > 1).cloned();
    regions.chain(configured).map(|lost_regions| space.narrow_loss(&lost_regions, &voters)).collect()
}

fn survives_voter(candidate: &Candidate, voter: usize) -> bool {
    let quorums = candidate.quorum_system();
    let survivors = quorums.voters.minus([ReplicaId(voter as u8)].into_iter().collect());
    quorums.is_quorum(Phase::Prepare, survivors) && quorums.is_quorum(Phase::Accept, survivors)
}
