//! The costs of a measured machine: their file, and how they are fitted to the results of `concur bench`.

use crate::load::{Clients, Cost, Keys, Load, LoadError, Measured, run};
use concur_core::Strategy;
use concur_kv::Ordering;
use std::fmt;
use std::time::Duration;

/// A machine's costs, which machine it is, and when it was measured. As text it is a file with a line for each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FittedCost {
    /// The machine, in a few words.
    pub machine: String,
    /// The day, as in `2026-12-31`.
    pub date: String,
    /// What was fitted.
    pub cost: Cost,
}

/// What `concur bench` measured of three members on the machine that it ran on.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Bench {
    /// How many clients wrote all the time.
    pub clients: usize,
    /// How many writes a second were answered.
    pub throughput: f64,
    /// The median latency of a write, in microseconds.
    pub p50_us: f64,
    /// How many microseconds of a processor the three members needed for a write.
    pub servers_us: f64,
    /// How many the generator needed.
    pub generator_us: f64,
}

/// The way from a process to another of the same machine and back, when both wait for it.
const LOOPBACK: Duration = Duration::from_micros(30);
/// How many answers a simulated bench measures: a base, and more for each client.
const ANSWERS: (usize, usize) = (300, 10);

type Field = fn(&mut Cost) -> &mut u64;
/// The names of the costs in the file.
const FIELDS: [(&str, Field); 12] = [
    ("step", |cost| &mut cost.step),
    ("message_in", |cost| &mut cost.message_in),
    ("message_out", |cost| &mut cost.message_out),
    ("send", |cost| &mut cost.send),
    ("request", |cost| &mut cost.request),
    ("apply", |cost| &mut cost.apply),
    ("kib", |cost| &mut cost.kib),
    ("sync", |cost| &mut cost.sync),
    ("sync_kib", |cost| &mut cost.sync_kib),
    ("card_kib", |cost| &mut cost.card_kib),
    ("client_step", |cost| &mut cost.client_step),
    ("client", |cost| &mut cost.client),
];

impl FittedCost {
    /// Reads the file. An error names its line.
    pub fn parse(text: &str) -> Result<Self, LoadError> {
        let mut fitted = Self { machine: String::new(), date: String::new(), cost: Cost::default() };
        for (line, number) in text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
            let wrong = |what: &str| LoadError::new(format!("line {number}: {what}"));
            let (name, value) = line.split_once('=').ok_or_else(|| wrong("write `name = value`"))?;
            let (name, value) = (name.trim(), value.trim());
            match name {
                "machine" => fitted.machine = value.trim_matches('"').to_owned(),
                "date" => fitted.date = value.trim_matches('"').to_owned(),
                _ => {
                    let names = || FIELDS.map(|(name, _)| name).join(", ");
                    let known = FIELDS.iter().find(|(known, _)| *known == name);
                    let (_, field) = known.ok_or_else(|| wrong(&format!("`{name}` is none of machine, date, {}", names())))?;
                    let nanoseconds = value.replace('_', "").parse();
                    *field(&mut fitted.cost) = nanoseconds.map_err(|_| wrong(&format!("`{value}` is no whole number of nanoseconds")))?;
                }
            }
        }
        Ok(fitted)
    }
}

impl fmt::Display for FittedCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "machine = \"{}\"\ndate = \"{}\"\n# Nanoseconds.", self.machine, self.date)?;
        let mut cost = self.cost;
        FIELDS.iter().try_for_each(|(name, field)| writeln!(f, "{name} = {}", field(&mut cost)))
    }
}

impl Cost {
    /// What work takes on a common machine. `machines/common.toml` says which.
    pub fn machine() -> Self {
        FittedCost::parse(include_str!("../../machines/common.toml")).expect("a test reads it").cost
    }

    /// Finds the costs with which [`Load::of_bench`] measures what `concur bench` did, on a machine with so many cores. It cannot tell a message
    /// that comes from one that leaves, and takes them for equal.
    pub fn fit(bench: &[Bench], strategy: Strategy, cores: usize) -> Result<Self, LoadError> {
        if bench.is_empty() {
            return Err(LoadError::new("there is nothing to fit: measure with 1, 8, 64 and 256 clients"));
        }
        let is_sound = |bench: &Bench| {
            let Bench { clients, throughput, p50_us, servers_us, generator_us } = *bench;
            clients > 0 && [throughput, p50_us, servers_us, generator_us].iter().all(|number| number.is_finite() && *number > 0.0)
        };
        if let Some(bench) = bench.iter().find(|bench| !is_sound(bench)) {
            return Err(LoadError::new(format!("every number must be above 0: {bench:?}")));
        }
        let off = |logs: &Logs| -> Result<Vec<f64>, LoadError> {
            let off = bench.iter().map(|bench| bench.off(strategy, cores, cost(logs)));
            Ok(off.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
        };
        // Levenberg and Marquardt's method, on logarithms, so that nothing becomes negative.
        let mut best = BEGIN.map(f64::ln);
        let mut left = off(&best)?;
        let mut damping = 0.01;
        for _ in 0..ROUNDS {
            let mut slopes = Vec::new();
            for index in 0..best.len() {
                let mut moved = best;
                moved[index] += NUDGE;
                slopes.push(off(&moved)?.iter().zip(&left).map(|(moved, left)| (moved - left) / NUDGE).collect::<Vec<f64>>());
            }
            let step = descend(&slopes, &left, damping);
            let tried: Logs = std::array::from_fn(|index| best[index] + step[index].clamp(-1.0, 1.0));
            let then = off(&tried)?;
            if dot(&then, &then) < dot(&left, &left) {
                (best, left, damping) = (tried, then, damping / 3.0);
            } else {
                damping *= 10.0;
            }
        }
        Ok(cost(&best))
    }
}

/// The logarithms of what is fitted, in the order of [`cost`].
type Logs = [f64; 6];
/// Where the search begins, in nanoseconds.
const BEGIN: Logs = [20_000.0, 5_000.0, 10_000.0, 200_000.0, 10_000.0, 5_000.0];
const ROUNDS: usize = 10;
/// The step for estimating slopes; a smaller one would drown in noise.
const NUDGE: f64 = 0.1;

fn cost(logs: &Logs) -> Cost {
    let [step, message, request, sync, client_step, client] = logs.map(|log| log.exp() as u64);
    Cost { step, message_in: message, message_out: message, request, sync, client_step, client, ..Cost::default() }
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

/// Solves (J·Jᵀ + damping) x = −J·left, where J has a row for each unknown.
fn descend(slopes: &[Vec<f64>], left: &[f64], damping: f64) -> Vec<f64> {
    let all = slopes.len();
    let row = |index: usize| {
        let mut row: Vec<f64> = slopes.iter().map(|other| dot(&slopes[index], other)).collect();
        row[index] += damping;
        row.push(-dot(&slopes[index], left));
        row
    };
    let mut rows: Vec<Vec<f64>> = (0..all).map(row).collect();
    // The matrix is positive definite, so no pivot is 0.
    for pivot in 0..all {
        let by = rows[pivot].clone();
        for (_, row) in rows.iter_mut().enumerate().filter(|(index, _)| *index != pivot) {
            let share = row[pivot] / by[pivot];
            row.iter_mut().zip(&by).for_each(|(cell, by)| *cell -= share * by);
        }
    }
    rows.iter().enumerate().map(|(index, row)| row[all] / row[index]).collect()
}

impl Bench {
    /// What a simulated bench says.
    pub fn of(clients: usize, measured: &Measured) -> Self {
        let mut took: Vec<Duration> = measured.answers.iter().map(|answer| answer.took).collect();
        took.sort_unstable();
        let us = |busy: f64| busy * 1e6 / measured.throughput;
        Self {
            clients,
            throughput: measured.throughput,
            p50_us: took.get(took.len() / 2).map_or(f64::INFINITY, |took| took.as_secs_f64() * 1e6),
            servers_us: us(measured.busy.iter().sum()),
            generator_us: us(measured.clients_busy),
        }
    }

    /// How far the simulation is from this: the logarithms of the ratios.
    fn off(&self, strategy: Strategy, cores: usize, cost: Cost) -> Result<[f64; 4], LoadError> {
        let simulated = Self::of(self.clients, &run(&Load::of_bench(strategy, self.clients, cores, cost))?);
        let ratios = [
            simulated.throughput / self.throughput,
            simulated.p50_us / self.p50_us,
            simulated.servers_us / self.servers_us,
            simulated.generator_us / self.generator_us,
        ];
        Ok(ratios.map(f64::ln))
    }
}

impl Load {
    /// What `concur bench` does by default to three members on one machine, which it shares.
    pub fn of_bench(strategy: Strategy, clients: usize, cores: usize, cost: Cost) -> Self {
        Self {
            replicas: vec![0; 3],
            leader: Some(0),
            ordering: Ordering::Total,
            clients: vec![Clients::at(0, clients)],
            keys: Keys { shared: 10_000, ..Keys::default() },
            value_bytes: 256,
            cost,
            one_machine: Some(cores),
            warm_up: Duration::from_millis(20),
            answers_max: ANSWERS.0 + ANSWERS.1 * clients,
            ..Self::new(strategy, vec![vec![LOOPBACK]])
        }
    }
}
