//! The pictures of what was found, and the page on which they stand.

use crate::curve::{Axis, Curve, Measure};
use crate::found::time;
use crate::parallel::each;
use crate::search::{SearchError, Standing, mean};
use crate::setting::ms;
use crate::{Conditions, Found, Setting, ranked};
use concur::Level;
use concur_sim::load::{Clients, Cost, Load, Measured, run};
use concur_viz::{
    Candidate as Dot, Crossing, Fault, Flip, Front, Knee, Knob, Lanes, Levels, Line, Loss, Losses, Message, Outcome, Page, Picture,
    RegionReads, Row, Section, Span, Tail, Unit, WhoPays,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// When the feared loss happens in the picture of it, after the clients began; how long it lasts; and when the picture ends.
const FAILS: [Duration; 3] = [Duration::from_secs(6), Duration::from_secs(10), Duration::from_secs(26)];

/// About how many answers a second that picture shows at most.
const SHOWN_RATE: f64 = 1_000.0;

/// Numbers of replicas in the picture of that setting.
const COUNTS: [usize; 4] = [1, 3, 5, 7];

/// About how many reads of each level and region are measured.
const READS: f64 = 30.0;

/// A picture's name, and what draws it.
type Draw = fn(&Found<'_>) -> Result<Box<dyn Picture>, SearchError>;

/// The pictures by their names, in the order of the page.
pub const PICTURES: [(&str, Draw); 10] = [
    ("front", |found| Ok(Box::new(found.front()))),
    ("flip", |found| Ok(Box::new(found.flip()))),
    ("who-pays", |found| Ok(Box::new(found.who_pays()))),
    ("tail", |found| Ok(Box::new(found.tail()))),
    ("fault", |found| Ok(Box::new(found.fault()?))),
    ("knee", |found| Ok(Box::new(found.knee()))),
    ("lanes", |found| Ok(Box::new(found.lanes()?))),
    ("replicas", |found| Ok(Box::new(found.replicas()))),
    ("losses", |found| Ok(Box::new(found.losses()))),
    ("levels", |found| Ok(Box::new(found.levels()?))),
];

impl Found<'_> {
    /// The report: the verdict, and the pictures behind it.
    pub fn report(&self, title: &str) -> Result<Page, SearchError> {
        let draw = |(_, draw): &(&str, Draw)| Ok(Section { picture: draw(self)?, note: String::new() });
        let mut verdict = self.verdict().into_iter();
        let (seeds, seed) = (self.best().now.len(), self.search.seed);
        Ok(Page {
            title: title.into(),
            verdict: verdict.next().unwrap_or_default(),
            summary: verdict.collect(),
            run: vec!["concur serve --config system.toml".into()],
            sections: PICTURES.iter().map(draw).collect::<Result<_, SearchError>>()?,
            made: vec![
                (
                    "Candidates".into(),
                    format!("{} by closed forms, {} in the simulator with the real replicas", self.seen, self.standings.len()),
                ),
                ("Seeds".into(), format!("{seeds} for the last two, from {seed}")),
                ("Clients".into(), format!("{}, each beside the nearest replica", self.setting().scenario.workload.clients)),
                ("Made by".into(), concat!("concur lab ", env!("CARGO_PKG_VERSION")).into()),
            ],
        })
    }

    fn compared(&self) -> Vec<&Standing> {
        self.contenders().into_iter().map(|place| &self.standings[place]).collect()
    }

    /// What is feared, in a few words.
    fn feared(&self) -> String {
        self.best().worst().map_or_else(|| "nothing is lost".into(), |(harm, _)| harm.says(&self.setting().places))
    }

    /// Candidates by their latency of every day, that after the feared loss, and what they send between regions.
    pub fn front(&self) -> Front {
        let dot = |standing: &Standing| Dot {
            name: standing.ranked.candidate.name().into(),
            detail: standing.ranked.candidate.detail(self.setting()),
            now_ms: standing.mean_ms(),
            after_ms: standing.after_ms(),
            cost: mean(&standing.now.iter().map(|trial| trial.far_bytes).collect::<Vec<_>>()),
        };
        let cost = concur_viz::Axis::new("bytes between regions for each operation", Unit::Bytes);
        Front { fear: self.feared(), cost, candidates: self.standings.iter().map(dot).collect() }
    }

    /// How the share of operations on one key changes the answer.
    pub fn flip(&self) -> Flip {
        let Some(curve) = self.curves.iter().find(|curve| curve.axis == Axis::Conflicts) else { return Flip::default() };
        let of_p99 = |flip: &&crate::Flip| flip.axis == Axis::Conflicts && flip.measure == Measure::P99;
        let crossing = |flip: &crate::Flip| Crossing { at: flip.at, winner: flip.winner.into() };
        Flip {
            axis: concur_viz::Axis::new("share of operations that meet on one key", Unit::Share),
            measure: concur_viz::Axis::new("latency that 99 of 100 operations keep", Unit::Milliseconds),
            lines: self.lines(curve, |value, trials| (value, Measure::P99.of(trials))),
            flips: self.flips.iter().filter(of_p99).map(crossing).collect(),
            today: Some(self.setting().scenario.workload.conflicts),
        }
    }

    fn lines(&self, curve: &Curve, point: impl Fn(f64, &[crate::Trial]) -> (f64, f64)) -> Vec<Line> {
        let line = |(place, trials): &(usize, Vec<Vec<crate::Trial>>)| {
            Line::new(
                self.standings[*place].ranked.candidate.name(),
                curve.values.iter().zip(trials).map(|(value, trials)| point(*value, trials)),
            )
        };
        curve.lines.iter().map(line).collect()
    }

    /// How long the clients of each region wait.
    pub fn who_pays(&self) -> WhoPays {
        let clients = &self.setting().clients;
        let row = |standing: &&Standing| {
            let region = |number: usize| {
                let seen: Vec<f64> = standing.now.iter().map(|trial| trial.by_region_ms[number]).filter(|ms| ms.is_finite()).collect();
                mean(&seen)
            };
            Row::new(standing.ranked.candidate.name(), (0..clients.len()).map(region))
        };
        let regions = clients.iter().map(|(place, _)| self.setting().places.names[*place].clone()).collect();
        WhoPays { regions, rows: self.compared().iter().map(row).collect() }
    }

    /// How slow the slowest operations are.
    pub fn tail(&self) -> Tail {
        let all = |standing: &&Standing| {
            Row::new(standing.ranked.candidate.name(), standing.now.iter().flat_map(|trial| trial.latencies_ms.iter().copied()))
        };
        Tail { rows: self.compared().iter().map(all).collect(), goal_ms: self.setting().scenario.system.goals.write_latency.map(ms) }
    }

    /// What clients notice of the feared loss.
    pub fn fault(&self) -> Result<Fault, SearchError> {
        let setting = self.setting();
        let harm = self.best().worst().map(|(harm, _)| harm);
        let [from, lasts, end] = FAILS;
        let load = |standing: &&Standing| {
            let candidate = &standing.ranked.candidate;
            let troubles = harm.map(|harm| harm.troubles(&candidate.replicas, from, lasts)).unwrap_or_default();
            // Half a minute of neighbours that answer at once would be more than anybody sees.
            let rate = mean(&standing.now.iter().map(|trial| trial.throughput).collect::<Vec<_>>());
            let load = (SHOWN_RATE / rate.max(1.0)).min(1.0);
            let conditions = Conditions { troubles, load, lasts: end, answers_max: usize::MAX, ..Conditions::of(setting) };
            Load { warm_up: Duration::ZERO, ..crate::load(setting, candidate, &conditions, self.search.seed) }
        };
        let compared = self.compared();
        let loads: Vec<Load> = compared.iter().map(load).collect();
        let measured = each(self.search.threads, &loads, run).into_iter().collect::<Result<Vec<Measured>, _>>()?;
        let line = |(standing, measured): (&&Standing, Measured)| {
            let mut answers = vec![0.0; end.as_secs() as usize];
            for answer in &measured.answers {
                if let Some(count) = answers.get_mut((answer.asked + answer.took).as_secs() as usize) {
                    *count += 1.0;
                }
            }
            Line::new(standing.ranked.candidate.name(), answers.iter().enumerate().map(|(second, count)| (second as f64 + 0.5, *count)))
        };
        let span = Span { name: self.feared(), from_s: from.as_secs_f64(), to_s: (from + lasts).as_secs_f64() };
        let spans = harm.map(|_| span).into_iter().collect();
        Ok(Fault { lines: compared.iter().zip(measured).map(line).collect(), spans })
    }

    /// How much load is carried before clients wait for it.
    pub fn knee(&self) -> Knee {
        let Some(curve) = self.curves.iter().find(|curve| curve.axis == Axis::Load) else { return Knee::default() };
        let quantile = |trials: &[crate::Trial], share: f64| mean(&trials.iter().map(|trial| trial.quantile_ms(share)).collect::<Vec<_>>());
        let served = |trials: &[crate::Trial]| mean(&trials.iter().map(|trial| trial.throughput).collect::<Vec<_>>());
        let mut lines = self.lines(curve, |_, trials| (served(trials), quantile(trials, 0.5)));
        for (line, (_, trials)) in lines.iter_mut().zip(&curve.lines) {
            line.band = trials.iter().map(|trials| (quantile(trials, 0.5), quantile(trials, 0.99))).collect();
        }
        Knee { lines }
    }

    /// What one write of the region with most clients waits for.
    pub fn lanes(&self) -> Result<Lanes, SearchError> {
        let (setting, candidate) = (self.setting(), &self.best().ranked.candidate);
        let most = setting.clients.iter().max_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(place, _)| *place);
        let plain = crate::load(setting, candidate, &Conditions::of(setting), self.search.seed);
        let load = Load {
            clients: vec![Clients::at(most, 1)],
            cost: Cost::default(),
            jitter: Duration::ZERO,
            answers_max: 1,
            record: true,
            ..plain
        };
        let measured = run(&load)?;
        let names: Vec<String> = candidate.replicas.iter().map(|region| setting.places.names[*region].clone()).collect();
        let Some(answer) = measured.answers.first() else {
            return Ok(Lanes { strategy: candidate.name().into(), replicas: names, ..Lanes::default() });
        };
        let way = setting.entry(&candidate.replicas, &[], most).0 / 2.0;
        let (begins_ms, answered_ms) = (ms(answer.asked) + way, ms(answer.asked + answer.took) - way);
        let inside = measured.messages.iter().filter(|sent| (begins_ms..=answered_ms).contains(&ms(sent.left)));
        let message = |sent: &concur_sim::load::Sent| Message {
            kind: sent.what.clone(),
            text: format!(
                "{} from {} to {}, {} bytes, {} on its way",
                sent.what,
                names[sent.from],
                names[sent.to],
                sent.bytes,
                time(ms(sent.arrived - sent.left))
            ),
            from: sent.from,
            to: sent.to,
            sent_ms: ms(sent.left) - begins_ms,
            received_ms: ms(sent.arrived) - begins_ms,
        };
        let messages = inside.map(message).collect();
        let answered_ms = Some(answered_ms - begins_ms);
        Ok(Lanes { strategy: candidate.name().into(), client_at: answer.by, begins_ms: 0.0, answered_ms, messages, replicas: names })
    }

    /// What more replicas cost.
    pub fn replicas(&self) -> Knob {
        let line = |standing: &&Standing| {
            let of = |&count: &usize| {
                let setting = self.setting().with(count, standing.ranked.candidate.strategy);
                ranked(&setting).0.first().map(|best| (count as f64, best.now_ms))
            };
            Line::new(standing.ranked.candidate.name(), COUNTS.iter().filter_map(of))
        };
        Knob {
            knob: concur_viz::Axis::new("number of replicas", Unit::Of("replicas".into())),
            measure: concur_viz::Axis::new("mean latency where only distance takes time", Unit::Milliseconds),
            lines: self.compared().iter().map(line).collect(),
            set: Some(self.best().ranked.candidate.replicas.len() as f64),
        }
    }

    /// Latency and staleness of reads in each region, in the recommended system under the scenario's workload.
    pub fn levels(&self) -> Result<Levels, SearchError> {
        let (setting, candidate) = (self.setting(), &self.best().ranked.candidate);
        // Long enough for the slowest region to be answered many times.
        let slowest_ms = setting.clients.iter().map(|(place, _)| setting.write_ms(candidate, *place, &[])).fold(0.0, f64::max);
        let lasts = Duration::from_secs_f64((slowest_ms / 1e3 * 20.0).clamp(0.2, 20.0));
        let conditions = Conditions { lasts, answers_max: usize::MAX, ..Conditions::of(setting) };
        let mut load = crate::load(setting, candidate, &conditions, self.search.seed);
        // Two readers join in each region, at a fixed rate so that the quick one adds little load.
        let first: usize = load.clients.iter().map(|clients| clients.count).sum();
        let rate = Some(READS / lasts.as_secs_f64());
        for &(place, _) in &setting.clients {
            load.clients.extend([Level::Strong, Level::Eventual].map(|level| Clients { rate, reads: 1.0, level, ..Clients::at(place, 1) }));
        }
        let measured = run(&load)?;
        let median_ms = |reader: usize| {
            let mut took: Vec<_> =
                measured.answers.iter().filter(|answer| answer.client == first + reader).map(|answer| answer.took).collect();
            took.sort_unstable();
            took.get(took.len() / 2).copied().map_or(f64::NAN, ms)
        };
        let region = |(number, &(place, _)): (usize, &(usize, f64))| RegionReads {
            name: setting.places.names[place].clone(),
            strong_ms: median_ms(2 * number),
            local_ms: median_ms(2 * number + 1),
            stale_ms: setting.staleness_ms(candidate, place),
        };
        let caption = format!(
            "Weaker: eventual; causal, monotonic and read-your-writes while a client stays with its replica; bounded while such reads \
             come often and the bound is a few strong reads long. Latency is the simulated median with {}. Staleness is estimated from \
             distances; load and faults add to it, and only bounded limits it.",
            candidate.name()
        );
        Ok(Levels { regions: setting.clients.iter().enumerate().map(region).collect(), caption })
    }

    /// What may fail, and what stops then.
    pub fn losses(&self) -> Losses {
        let (setting, compared) = (self.setting(), self.compared());
        let mut losses: BTreeMap<Vec<usize>, ()> = BTreeMap::new();
        for standing in &compared {
            losses.extend(standing.ranked.candidate.replicas.iter().map(|region| (vec![*region], ())));
        }
        losses.extend(setting.losses.iter().map(|lost| (lost.clone(), ())));
        let outcome = |standing: &&Standing, lost: &[usize]| {
            let candidate = &standing.ranked.candidate;
            let goes_on = candidate.survives(lost);
            let leads = candidate.leader.is_some_and(|leader| lost.contains(&candidate.replicas[leader]));
            let election = crate::load(setting, candidate, &Conditions::of(setting), 1).election;
            let pause_ms = if leads { ms(election) * 1.5 } else { 0.0 };
            Outcome { reads: goes_on, writes: goes_on, pause_ms }
        };
        let loss = |lost: &Vec<usize>| Loss {
            name: names(setting, lost),
            outcomes: compared.iter().map(|standing| outcome(standing, lost)).collect(),
        };
        Losses {
            strategies: compared.iter().map(|standing| standing.ranked.candidate.name().into()).collect(),
            losses: losses.keys().map(loss).collect(),
        }
    }
}

fn names(setting: &Setting<'_>, regions: &[usize]) -> String {
    regions.iter().map(|region| setting.places.names[*region].as_str()).collect::<Vec<_>>().join(" and ")
}
