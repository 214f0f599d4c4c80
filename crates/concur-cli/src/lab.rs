//! `concur lab`: which system serves a scenario best, with a report and the file that runs it; `concur viz`: one picture of that.

use crate::exit::{Exit, Failure, Outcome, Tone, say};
use crate::output::{Output, Table, write};
use crate::text;
use clap::{Args, ValueEnum};
use concur::Scenario;
use concur_lab::{Comparison, EXAMPLE, FIGURES, LatencySummary, Progress, REGIONS_MAX, ResultRow, Search, SearchError, SearchResult};
use serde_json::json;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Find the strategy, placement and leader that serve your clients best
///
/// The file says where clients are, what they do and which failures to survive: `concur lab --example` prints one. Without a file, that one is
/// used. The answer comes with a report, a table of all candidates, and the file with which `concur serve` runs what was chosen.
#[derive(Debug, Args)]
pub(crate) struct Lab {
    /// The scenario: a system's file with `[clients]`, `[workload]` and `[[failure]]`; `-` reads standard input
    file: Option<PathBuf>,
    /// Print the example file, and do nothing else
    #[arg(long, env = "CONCUR_EXAMPLE")]
    example: bool,
    /// The directory for report.html, results.csv and system.toml
    #[arg(long, env = "CONCUR_LAB_DIR", default_value = "lab", value_name = "DIRECTORY")]
    dir: PathBuf,
    #[command(flatten)]
    search: SearchArgs,
    #[command(flatten)]
    output: Output,
}

/// Draw one picture of the lab's report as a file of its own
#[derive(Debug, Args)]
pub(crate) struct Viz {
    /// Which picture
    picture: Picture,
    /// The scenario; without one, the example
    file: Option<PathBuf>,
    /// The file to write; `.html` where another ending is not given [default: the picture's name, with `.svg`]
    #[arg(long, env = "CONCUR_VIZ_TO", value_name = "FILE")]
    to: Option<PathBuf>,
    #[command(flatten)]
    search: SearchArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Picture {
    /// Clients, replicas, the leader and each region's nearest quorum
    Map,
    /// The scenario as it was understood
    Scenario,
    /// The round trips, with the estimates marked
    RoundTrips,
    /// Candidates by mean latency when healthy and after a failure, and by traffic
    Front,
    /// The p99 latency by conflict rate, with its crossover
    #[value(alias = "crossovers")]
    Flip,
    /// How long the clients of each region wait
    WhoPays,
    /// How slow the slowest operations are
    Tail,
    /// Throughput during the worst failure
    Fault,
    /// Latency by throughput
    Knee,
    /// What one write waits for
    Lanes,
    /// What more replicas cost
    Replicas,
    /// Which losses stop the system
    Losses,
    /// Latency and staleness of reads, by level and region
    Levels,
}

#[derive(Debug, Args)]
struct SearchArgs {
    /// A CSV file of round trips in milliseconds: `site,A,B`, then a line for each site. Its sites may hold replicas
    #[arg(long, env = "CONCUR_TOPOLOGY", value_name = "FILE")]
    topology: Option<PathBuf>,
    /// The number of seeds for the last two candidates, as far as the time limit allows
    #[arg(long, env = "CONCUR_LAB_SEEDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10_000), value_name = "N")]
    seeds: u64,
    /// The first seed; the same one gives the same results
    #[arg(long, env = "CONCUR_LAB_SEED", default_value_t = 1, value_name = "X")]
    seed: u64,
    /// The number of threads [default: one for each core]
    #[arg(long, env = "CONCUR_THREADS", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
}

impl Lab {
    pub(crate) fn run(self) -> Outcome {
        if self.example {
            return write(EXAMPLE);
        }
        let scenario = self.search.scenario(self.file.as_deref())?;
        // Before a minute of work, not after it.
        std::fs::create_dir_all(&self.dir).map_err(|error| cannot("create", &self.dir, &error))?;
        let found = self.search.search(&scenario)?;
        let title = self.file.as_deref().and_then(Path::file_stem).map_or("Which consensus fits".into(), |stem| stem.to_string_lossy());
        let page = found.report(&title).map_err(failure)?;
        let result = found.result();
        self.back_up_system(&result.system_toml)?;
        let files = [("report.html", page.html()), ("results.csv", found.csv()), ("system.toml", result.system_toml.clone())];
        for (name, text) in files {
            let file = self.dir.join(name);
            std::fs::write(&file, text).map_err(|error| cannot("write", &file, &error))?;
        }
        let mut value = json!(result);
        // The earlier name of `crossovers`.
        value["flips"] = json!(result.crossovers);
        self.output.show(&value, |wide| self.text(&result, wide))
    }

    /// Keeps an earlier system.toml that differs from the new one: its header asks the user to edit it.
    fn back_up_system(&self, new: &str) -> Outcome {
        let (file, backup) = (self.dir.join("system.toml"), self.dir.join("system.toml.bak"));
        if file.is_file() && std::fs::read(&file).is_ok_and(|old| old != new.as_bytes()) {
            std::fs::copy(&file, &backup).map_err(|error| cannot("write", &backup, &error))?;
            say(Tone::Note, &format!("the previous system.toml is now {}", backup.display()));
        }
        Ok(())
    }

    fn text(&self, result: &SearchResult, wide: bool) -> String {
        let headings = ["", "STRATEGY", "REPLICAS", "LEADER", "MEDIAN", "P99", "MEAN", "MEAN AFTER FAILURE"];
        let mut table = Table::new(&[&headings[..], if wide { &["REGIONS", "PREDICTED", "BYTES", "SEEDS"][..] } else { &[][..] }].concat());
        for row in &result.rows {
            let ResultRow { rank, param_strategy, param_replicas, param_leader, param_regions, seeds, .. } = row;
            let leader = param_leader.clone().unwrap_or_else(|| "-".into());
            let replicas =
                row.param_quorums.map_or(param_replicas.to_string(), |(_, accept, _)| format!("{param_replicas}, {accept} to write"));
            // The two are equal if no failure was simulated.
            let after_ms = if row.after_ms == row.mean_ms { f64::NAN } else { row.after_ms };
            let mut cells = vec![rank.to_string(), (*param_strategy).into(), replicas, leader];
            cells.extend([row.p50_ms, row.p99_ms, row.mean_ms, after_ms].map(millis));
            if wide {
                cells.extend([param_regions.join(" "), millis(row.predicted_mean_ms), format!("{:.0}", row.far_bytes), seeds.to_string()]);
            }
            table.row(cells);
        }
        let dir = self.dir.display();
        format!(
            "{}\n\n{}{}\nWrote {dir}/report.html, {dir}/results.csv and {dir}/system.toml.\nRun it: concur serve --config {dir}/system.toml\n",
            result.verdict.join("\n"),
            namespaces(result),
            table.text()
        )
    }
}

impl Viz {
    pub(crate) fn run(self) -> Outcome {
        let scenario = self.search.scenario(self.file.as_deref())?;
        let name = self.picture.to_possible_value().map_or(String::new(), |value| value.get_name().to_owned());
        let to = self.to.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.svg")));
        let found = self.search.search(&scenario)?;
        let Some((_, draw)) = FIGURES.iter().find(|(known, _)| *known == name) else {
            return Err(Failure::new(Exit::Usage, format!("no picture is called {name}")));
        };
        let picture = draw(&found).map_err(failure)?;
        let is_svg = to.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("svg"));
        let text = if is_svg { concur_viz::svg(picture.as_ref()) } else { concur_viz::html(picture.as_ref()) };
        std::fs::write(&to, text).map_err(|error| cannot("write", &to, &error))?;
        write(format!("{} {}\nWrote {}.\n", picture.question(), picture.answer(), to.display()))
    }
}

impl SearchArgs {
    fn scenario(&self, file: Option<&Path>) -> Outcome<Scenario> {
        let text = file.map_or_else(|| Ok(EXAMPLE.to_owned()), text::read)?;
        let name = file.map_or("the example".into(), |file| file.display().to_string());
        let mut scenario = Scenario::from_toml(&text).map_err(|invalid| Failure::new(Exit::Invalid, format!("{name}\n{invalid}")))?;
        if let Some(file) = &self.topology {
            concur_lab::add_topology(&mut scenario, &crate::check::topology::read(file, REGIONS_MAX)?);
        }
        Ok(scenario)
    }

    fn search<'s>(&self, scenario: &'s Scenario) -> Outcome<Comparison<'s>> {
        let line = ProgressLine::default();
        let mut search = Search::new(scenario).map_err(|invalid| failure(invalid.into()))?;
        search = search.seeds(self.seeds).first_seed(self.seed);
        if let Some(threads) = self.threads {
            search = search.threads(threads.into());
        }
        let (first, seen) = search.provisional().map_err(|invalid| failure(invalid.into()))?;
        say(
            Tone::Note,
            &format!("{seen} candidates were ranked by distance; the best has a mean of {}. Simulating …", millis(first.now_ms)),
        );
        let found = search.on_progress(move |progress| line.show(progress)).run().map_err(failure);
        if std::io::stderr().is_terminal() {
            drop(write!(std::io::stderr().lock(), "\r\x1b[K"));
        }
        found
    }
}

/// How far the search is, on a terminal.
struct ProgressLine {
    began: Instant,
    last: Mutex<Option<Instant>>,
}

impl Default for ProgressLine {
    fn default() -> Self {
        Self { began: Instant::now(), last: Mutex::new(None) }
    }
}

impl ProgressLine {
    /// Shows the progress, at most ten times a second.
    fn show(&self, Progress { done, of }: Progress) {
        let Ok(mut last) = self.last.lock() else { return };
        if !std::io::stderr().is_terminal() || last.is_some_and(|last| last.elapsed() < Duration::from_millis(100)) {
            return;
        }
        *last = Some(Instant::now());
        let left = self.began.elapsed().as_secs_f64() / done.max(1) as f64 * (of - done.min(of)) as f64;
        drop(write!(std::io::stderr().lock(), "\r\x1b[K{done} of about {of} runs · {left:.0} s left"));
    }
}

/// The table of namespaces, if there are several.
fn namespaces(result: &SearchResult) -> String {
    if result.recommendations.len() < 2 {
        return String::new();
    }
    let mut table = Table::new(&["NAMESPACE", "STRATEGY", "ORDER", "API", "LEADER", "WRITE MEDIAN", "READ MEDIAN"]);
    for namespace in &result.recommendations {
        let median = |summary: Option<LatencySummary>| millis(summary.map_or(f64::NAN, |summary| summary.median_ms));
        let api = if namespace.serves_etcd_api { "etcd, native" } else { "native" };
        let (name, leader) = (namespace.namespace.clone(), namespace.leader.clone().unwrap_or_else(|| "-".into()));
        table.row([
            name,
            namespace.strategy.into(),
            namespace.order.into(),
            api.into(),
            leader,
            median(namespace.writes),
            median(namespace.reads),
        ]);
    }
    table.text() + "\n"
}

fn failure(error: SearchError) -> Failure {
    let exit = if matches!(error, SearchError::Invalid(_)) { Exit::Invalid } else { Exit::Failure };
    Failure::new(exit, error.to_string())
}

fn cannot(what: &str, file: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Failure, format!("cannot {what} {}: {error}", file.display()))
}

fn millis(ms: f64) -> String {
    if ms.is_finite() { concur_viz::Unit::Milliseconds.text(ms) } else { "-".into() }
}
