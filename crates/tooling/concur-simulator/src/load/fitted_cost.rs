//! The costs of a measured machine: their file format, and how they are fitted to the results of `concur bench`.

use crate::load::{Clients, Cost, Keys, Load, LoadError, LoadResult, run};
use concur_base::Strategy;
use concur_kv::Ordering;
use std::fmt;
use std::time::Duration;

/// A machine's costs, its description and the date of the measurement. `Display` writes the cost file, with one line per value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FittedCost {
    /// A short description of the machine.
    pub machine: String,
    /// The date, such as `2026-12-31`.
    pub date: String,
    /// The fitted costs.
    pub cost: Cost,
}

/// The result of `concur bench` against three members on the same machine.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Bench {
    /// The number of closed-loop writers.
    pub clients: usize,
    /// Completed writes per second.
    pub throughput: f64,
    /// The median latency of a write, in microseconds.
    pub p50_us: f64,
    /// The CPU time of the three members per write, in microseconds.
    pub servers_us: f64,
    /// The CPU time of the load generator per write, in microseconds.
    pub generator_us: f64,
}

/// The round trip between two idle processes on one machine.
const LOOPBACK_RTT: Duration = Duration::from_micros(30);
/// The number of replies that a simulated benchmark measures: a base, plus an amount per client.
const MEASURED_REPLIES: (usize, usize) = (300, 10);

type CostField = fn(&mut Cost) -> &mut u64;
/// The names of the costs in the file.
const COST_FIELDS: [(&str, CostField); 12] = [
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
    /// Parses a cost file.
    ///
    /// # Errors
    ///
    /// Fails on a malformed line, an unknown name or a cost that is not a whole number. The message names the line.
    pub fn parse(text: &str) -> Result<Self, LoadError> {
        let mut fitted = Self { machine: String::new(), date: String::new(), cost: Cost::default() };
        for (line, line_number) in text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
            let error = |problem: &str| LoadError::new(format!("line {line_number}: {problem}"));
            let (name, value) = line.split_once('=').ok_or_else(|| error("write `name = value`"))?;
            let (name, value) = (name.trim(), value.trim());
            match name {
                "machine" => fitted.machine = value.trim_matches('"').to_owned(),
                "date" => fitted.date = value.trim_matches('"').to_owned(),
                _ => {
                    let names = || COST_FIELDS.map(|(name, _)| name).join(", ");
                    let known = COST_FIELDS.iter().find(|(known, _)| *known == name);
                    let (_, field) =
                        known.ok_or_else(|| error(&format!("`{name}` is not a valid key; expected machine, date, {}", names())))?;
                    let nanoseconds = value.replace('_', "").parse();
                    *field(&mut fitted.cost) =
                        nanoseconds.map_err(|_| error(&format!("`{value}` is not a whole number of nanoseconds")))?;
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
        COST_FIELDS.iter().try_for_each(|(name, field)| writeln!(f, "{name} = {}", field(&mut cost)))
    }
}

impl Cost {
    /// The costs of a typical machine, which `machines/common.toml` describes.
    pub fn machine() -> Self {
        FittedCost::parse(include_str!("../../machines/common.toml")).expect("the bundled cost file is valid").cost
    }

    /// Fits the costs so that [`Load::of_bench`] reproduces the results of `concur bench` on a machine with `cores` cores. The fit cannot
    /// separate incoming from outgoing messages, so it gives them the same cost.
    ///
    /// # Errors
    ///
    /// Fails if `bench` is empty or has a number that is not positive, or if a simulation fails.
    pub fn fit(bench: &[Bench], strategy: Strategy, cores: usize) -> Result<Self, LoadError> {
        if bench.is_empty() {
            return Err(LoadError::new("there is nothing to fit: measure with 1, 8, 64 and 256 clients"));
        }
        let is_valid = |bench: &Bench| {
            let Bench { clients, throughput, p50_us, servers_us, generator_us } = *bench;
            clients > 0 && [throughput, p50_us, servers_us, generator_us].iter().all(|value| value.is_finite() && *value > 0.0)
        };
        if let Some(bench) = bench.iter().find(|bench| !is_valid(bench)) {
            return Err(LoadError::new(format!("every number must be above 0: {bench:?}")));
        }
        let residuals_of = |logs: &LogCosts| -> Result<Vec<f64>, LoadError> {
            let residuals_of = bench.iter().map(|bench| bench.residuals(strategy, cores, cost_from_logs(logs)));
            Ok(residuals_of.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
        };
        // The Levenberg–Marquardt method, on logarithms so that no cost becomes negative.
        // Bundling makes the results jump, so the search has local minima. It starts from the best of several guesses.
        let Self { step, message_in, request, sync, client_step, client, .. } = Self::machine();
        let mut best_logs = INITIAL_GUESS.map(f64::ln);
        let mut residuals = residuals_of(&best_logs)?;
        for scale in TYPICAL_COST_SCALES {
            let logs = [step, message_in, request, sync, client_step, client].map(|cost| (cost as f64 * scale).ln());
            let new_residuals = residuals_of(&logs)?;
            if dot(&new_residuals, &new_residuals) < dot(&residuals, &residuals) {
                (best_logs, residuals) = (logs, new_residuals);
            }
        }
        let mut damping = 0.01;
        for _ in 0..FIT_ITERATIONS {
            let mut jacobian = Vec::new();
            for index in 0..best_logs.len() {
                let mut perturbed = best_logs;
                perturbed[index] += DIFFERENCE_STEP;
                jacobian.push(
                    residuals_of(&perturbed)?
                        .iter()
                        .zip(&residuals)
                        .map(|(perturbed, residuals)| (perturbed - residuals) / DIFFERENCE_STEP)
                        .collect::<Vec<f64>>(),
                );
            }
            let step = solve_step(&jacobian, &residuals, damping);
            let candidate: LogCosts = std::array::from_fn(|index| best_logs[index] + step[index].clamp(-1.0, 1.0));
            let new_residuals = residuals_of(&candidate)?;
            if dot(&new_residuals, &new_residuals) < dot(&residuals, &residuals) {
                (best_logs, residuals, damping) = (candidate, new_residuals, damping / 3.0);
            } else {
                damping *= 10.0;
            }
        }
        Ok(cost_from_logs(&best_logs))
    }
}

/// The logarithms of the fitted costs, in the order of [`cost_from_logs`].
type LogCosts = [f64; 6];
/// The initial costs of the search, in nanoseconds.
const INITIAL_GUESS: LogCosts = [20_000.0, 5_000.0, 10_000.0, 200_000.0, 10_000.0, 5_000.0];
/// Further guesses are these multiples of the typical machine's costs.
const TYPICAL_COST_SCALES: [f64; 7] = [0.5, 0.8, 1.0, 1.25, 1.6, 2.0, 4.0];
/// The lab reports throughput and not CPU time, so its error counts this many times.
const THROUGHPUT_WEIGHT: i32 = 3;
const FIT_ITERATIONS: usize = 10;
/// The step of the finite differences; a smaller one would be dominated by noise.
const DIFFERENCE_STEP: f64 = 0.1;

fn cost_from_logs(logs: &LogCosts) -> Cost {
    let [step, message, request, sync, client_step, client] = logs.map(|log| log.exp() as u64);

    // Runs with one number of members and one value size cannot separate these costs from that of a request.
    let typical = Cost::machine();
    let [apply, kib, sync_kib] = [typical.apply, typical.kib, typical.sync_kib].map(|cost| cost.saturating_mul(request) / typical.request);
    Cost { step, message_in: message, message_out: message, request, apply, kib, sync, sync_kib, client_step, client, ..Cost::default() }
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

/// Solves (J·Jᵀ + damping) x = −J·residuals, where J has a row for each unknown.
fn solve_step(jacobian: &[Vec<f64>], residuals: &[f64], damping: f64) -> Vec<f64> {
    let unknowns = jacobian.len();
    let row = |index: usize| {
        let mut row: Vec<f64> = jacobian.iter().map(|other| dot(&jacobian[index], other)).collect();
        row[index] += damping;
        row.push(-dot(&jacobian[index], residuals));
        row
    };
    let mut rows: Vec<Vec<f64>> = (0..unknowns).map(row).collect();
    // The matrix is positive definite, so no pivot is 0.
    for pivot in 0..unknowns {
        let pivot_row = rows[pivot].clone();
        for (_, row) in rows.iter_mut().enumerate().filter(|(index, _)| *index != pivot) {
            let factor = row[pivot] / pivot_row[pivot];
            row.iter_mut().zip(&pivot_row).for_each(|(cell, pivot_row)| *cell -= factor * pivot_row);
        }
    }
    rows.iter().enumerate().map(|(index, row)| row[unknowns] / row[index]).collect()
}

impl Bench {
    /// Summarises a simulated benchmark.
    pub fn of(clients: usize, result: &LoadResult) -> Self {
        let mut latencies: Vec<Duration> = result.answers.iter().map(|answer| answer.took).collect();
        latencies.sort_unstable();
        let us_per_write = |utilisation: f64| utilisation * 1e6 / result.throughput;
        Self {
            clients,
            throughput: result.throughput,
            p50_us: latencies.get(latencies.len() / 2).map_or(f64::INFINITY, |latencies| latencies.as_secs_f64() * 1e6),
            servers_us: us_per_write(result.busy.iter().sum()),
            generator_us: us_per_write(result.clients_busy),
        }
    }

    /// The weighted logarithms of the ratios between the simulated results and these.
    fn residuals(&self, strategy: Strategy, cores: usize, cost: Cost) -> Result<[f64; 4], LoadError> {
        let simulated = Self::of(self.clients, &run(&Load::of_bench(strategy, self.clients, cores, cost))?);
        let ratios = [
            (simulated.throughput / self.throughput).powi(THROUGHPUT_WEIGHT),
            simulated.p50_us / self.p50_us,
            simulated.servers_us / self.servers_us,
            simulated.generator_us / self.generator_us,
        ];
        Ok(ratios.map(f64::ln))
    }
}

impl Load {
    /// The default workload of `concur bench`, against three members that share one machine with the load generator.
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
            answers_max: MEASURED_REPLIES.0 + MEASURED_REPLIES.1 * clients,
            ..Self::new(strategy, vec![vec![LOOPBACK_RTT]])
        }
    }
}
