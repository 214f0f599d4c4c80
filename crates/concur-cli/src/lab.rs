//! `concur lab` searches for the best system for a scenario, and writes a report and a configuration file. `concur viz` draws one figure
//! of the report.

pub(crate) mod advise;
pub(crate) mod api;
pub(crate) mod check;
pub(crate) mod csv_table;
pub(crate) mod learn;
mod screen;

use crate::data::undelete::quote;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, Table, own_variable, write_stdout};
use crate::terminal::text_file;
use clap::{Args, ValueEnum};
use concur::{Document, Objective, Quorums, Scenario, System, ValidationError};
use concur_backup::files::{Access, PendingFile, write_report};
use concur_lab::{Comparison, EXAMPLE, FIGURES, Progress, ResultRow, Search, SearchError, SearchResult};
use serde_json::json;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Find the best strategy, placement and leader for your workload
///
/// The scenario file describes the client regions, the workload and the failures to survive. `concur lab --example` prints an example,
/// which is also the default. The command writes a report, a table of all candidates, and the files for `concur serve` and `concur apply`.
#[derive(Debug, Args)]
pub(crate) struct LabArgs {
    /// Scenario file: a configuration file with `[clients]`, `[workload]` and `[[failure]]`; `-` reads standard input
    file: Option<PathBuf>,
    /// Print the example scenario and exit
    #[arg(long, env = "CONCUR_EXAMPLE")]
    example: bool,
    /// Output directory for report.html, results.csv, system.toml and cluster.toml
    #[arg(long = "out", env = "CONCUR_LAB_DIR", default_value = "lab", value_name = "DIRECTORY")]
    dir: PathBuf,
    /// Also print the commands that apply the recommendation to a running cluster
    #[arg(long, env = "CONCUR_LAB_COMMANDS")]
    commands: bool,
    #[command(flatten)]
    search: SearchArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Write one figure of the lab report to a file
#[derive(Debug, Args)]
#[command(mut_arg("format", own_variable("CONCUR_VIZ_OUTPUT")))]
pub(crate) struct VizArgs {
    /// Figure to draw
    picture: Figure,
    /// Scenario file [default: the example]
    file: Option<PathBuf>,
    /// Output file; SVG if it ends in `.svg`, otherwise HTML [default: the figure's name, with `.svg`]
    #[arg(long = "out", env = "CONCUR_VIZ_TO", value_name = "FILE")]
    to: Option<PathBuf>,
    #[command(flatten)]
    search: SearchArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Figure {
    /// Clients, replicas, the leader and each region's nearest quorum
    Map,
    /// Summary of the parsed scenario
    Scenario,
    /// Round trips, with estimates marked
    RoundTrips,
    /// Candidates by mean latency when healthy and after a failure, and by traffic
    Front,
    /// Latency around the first crossover, or p99 latency by conflict rate
    #[value(alias = "crossovers")]
    Flip,
    /// Latency by client region
    WhoPays,
    /// Tail latency
    Tail,
    /// Throughput during the worst failure
    Fault,
    /// Latency by throughput
    Knee,
    /// Message flow of one write
    Lanes,
    /// Cost of additional replicas
    Replicas,
    /// Failures that make the system unavailable
    Losses,
    /// Latency and staleness of reads, by level and region
    Levels,
    /// Simulated anomalies behind each need
    Needs,
    /// Latency by client region, with the recommended and with the simplest system
    Why,
}

#[derive(Debug, Args)]
struct SearchArgs {
    /// Cities, countries or cloud regions with their weights, in place of a scenario file, such as "New York=3,Lagos=1"
    #[arg(long, env = "CONCUR_LAB_CLIENTS", value_delimiter = ',', value_name = "PLACE[=WEIGHT],…", conflicts_with = "file")]
    clients: Vec<String>,
    /// What those clients need, such as never-sell-twice or see-own-edits. Half of their operations are then reads
    #[arg(long, env = "CONCUR_LAB_NEEDS", value_delimiter = ',', value_name = "NEED,…", requires = "clients", conflicts_with = "file")]
    needs: Vec<String>,
    /// CSV file of round trips in milliseconds: a full or triangular matrix, or `from,to,rtt` rows. Its sites may hold replicas
    #[arg(long, env = "CONCUR_TOPOLOGY", value_name = "FILE")]
    topology: Option<PathBuf>,
    /// Quantity to optimise: mean, median, p99, worst-region, throughput or cost [default: the file's, or mean]
    #[arg(long, env = "CONCUR_LAB_OBJECTIVE", value_name = "NAME")]
    objective: Option<Objective>,
    /// Number of seeds for the two finalists, within the time limit
    #[arg(long, env = "CONCUR_LAB_SEEDS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10_000), value_name = "N")]
    seeds: u64,
    /// First seed; the same seed gives the same results
    #[arg(long, env = "CONCUR_LAB_SEED", default_value_t = 1, value_name = "X")]
    seed: u64,
    /// Number of threads [default: one per core]
    #[arg(long, env = "CONCUR_THREADS", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    threads: Option<u16>,
}

/// A scenario, and the defaults that its file states explicitly. The search may replace only the others.
pub(crate) struct ScenarioFile {
    pub(crate) scenario: Scenario,
    text: String,
    states_volume: bool,
    states_quorums: bool,
}

impl ScenarioFile {
    pub(crate) fn parse(text: &str) -> Result<Self, ValidationError> {
        let (scenario, document) = (Scenario::from_toml(text)?, Document::read(text));
        let states = |key: &str| document.place(key).is_some();
        Ok(Self { scenario, text: text.into(), states_volume: states("network.volume"), states_quorums: states("quorums.by") })
    }

    pub(crate) fn search(&self) -> Result<Search<'_>, ValidationError> {
        let search = Search::new(&self.scenario)?;
        let search = if self.states_volume { search.keep_volume() } else { search };
        Ok(if self.states_quorums { search.keep_quorums() } else { search })
    }
}

impl LabArgs {
    pub(crate) fn run(self) -> CliResult {
        if self.example {
            return write_stdout(EXAMPLE);
        }
        let scenario = self.search.read_scenario(self.file.as_deref())?;
        // Fail before the search, which takes about a minute.
        std::fs::create_dir_all(&self.dir).map_err(|error| io_failure("create", &self.dir, &error))?;
        let comparison = self.search.run_search(&scenario)?;
        let title =
            self.file.as_deref().and_then(Path::file_stem).map_or("Consensus strategy comparison".into(), |stem| stem.to_string_lossy());
        let page = comparison.report(&title).map_err(search_failure)?;
        let mut result = comparison.result();
        if scenario.scenario.system.node_list {
            match comparison.edit_cluster_toml(&scenario.text) {
                Ok(edited) => result.cluster_toml = edited,
                Err(error) => print_message(MessageKind::Note, &format!("cluster.toml is written without your comments, because {error}")),
            }
        }

        self.report_new_data_dir(&result.system_toml);
        self.back_up("system.toml", &result.system_toml)?;
        self.back_up("cluster.toml", &result.cluster_toml)?;
        let files = [
            ("report.html", page.html()),
            ("results.csv", comparison.csv()),
            ("system.toml", result.system_toml.clone()),
            ("cluster.toml", result.cluster_toml.clone()),
        ];
        for (name, text) in files {
            let file = self.dir.join(name);
            write_report(&file, text).map_err(|error| io_failure("write", &file, &error))?;
        }
        let value = json!(result);
        let apply_file_name = comparison.apply_file_name();
        self.output.print(&value, |is_wide| {
            let details = match is_wide {
                true => details_text(&comparison, &result) + &self.all_next_steps(&result, apply_file_name),
                false => self.next_command(&scenario.scenario, &result, apply_file_name),
            };
            let text = format!("{}\n{details}", screen::render(&result, &comparison.ranking_table()));
            if self.commands { format!("{text}\n{}", result.commands) } else { text }
        })
    }

    /// Says so if the previous verdict has run, and the new one will not find its data.
    fn report_new_data_dir(&self, new_toml: &str) {
        let data_dir = |toml: &str| System::from_toml(toml).ok().map(|system| system.data_dir);
        let old_file = Some(self.dir.join("system.toml")).filter(|file| file.is_file());
        let old_toml = old_file.and_then(|file| std::fs::read_to_string(file).ok()).unwrap_or_default();
        if let Some((old, new)) = data_dir(&old_toml).zip(data_dir(new_toml))
            && old != new
            && old.is_dir()
        {
            let (old, new) = (old.display(), new.display());
            print_message(MessageKind::Note, &format!("this system starts empty in {new}; the previous one's data stays in {old}"));
        }
    }

    /// Backs up an existing configuration file that differs from the new one, because its header invites the user to edit it.
    fn back_up(&self, name: &str, new_toml: &str) -> CliResult {
        let (file, backup) = (self.dir.join(name), self.dir.join(format!("{name}.bak")));
        if file.is_file()
            && let Ok(old_toml) = std::fs::read(&file)
            && old_toml != new_toml.as_bytes()
        {
            // The user may have added secrets.
            let result = PendingFile::with_contents(&backup, Access::Private, &old_toml).and_then(PendingFile::commit);
            result.map_err(|error| io_failure("write", &backup, &error))?;
            print_message(MessageKind::Note, &format!("the previous {name} is now {}", backup.display()));
        }
        Ok(())
    }

    /// The end of the screen: where the details are, and the command that suits the scenario. As in
    /// [`all_next_steps`](Self::all_next_steps), no line begins with `concur`.
    fn next_command(&self, scenario: &Scenario, result: &SearchResult, apply_file_name: &str) -> String {
        let path = |name: &str| quote(self.dir.join(name).as_os_str());
        let details = format!("Details: {}. Pass -o wide for alternatives and further steps.\n", path("report.html"));
        let has_machines = scenario.system.members.iter().any(|member| !concur_tls::is_loopback(&member.peer));
        let lists_nodes = scenario.system.node_list && !scenario.system.members.is_empty();
        if result.commands.is_empty() {
            details + "The running cluster needs no change.\n"
        } else if lists_nodes && concur::System::from_toml(&result.cluster_toml).is_ok_and(|system| system == scenario.system) {
            details + "Your file already describes this cluster, and needs no change.\n"
        } else if has_machines || lists_nodes {
            let file = path(apply_file_name);
            let notes = if apply_file_name == "cluster.toml" { result.cluster_notes.len() } else { 0 };
            let caveat = if notes > 0 { ", after the notes of -o wide" } else { "" };
            format!("{details}Review it: concur diff {file}\nApply it{caveat}: concur apply {file}\n")
        } else {
            let hosts = host_placeholders(&result.cluster_toml, &result.system_toml);
            let deploy = hosts.map(|hosts| format!("Deploy it: concur init {} --out prod --hosts {hosts}\n", path("cluster.toml")));
            format!("{details}{}: concur serve --config {}\n{}", trial_label(result), path("system.toml"), deploy.unwrap_or_default())
        }
    }

    /// How to use the written files. Only the lines of `--commands` begin with `concur`, so that a script can select them.
    fn all_next_steps(&self, result: &SearchResult, apply_file_name: &str) -> String {
        let dir = self.dir.display();
        let mut text = format!("Wrote {dir}/report.html, {dir}/results.csv, {dir}/system.toml and {dir}/cluster.toml.\n");
        text += &format!("{}: concur serve --config {dir}/system.toml\n", trial_label(result));

        if !result.commands.is_empty() {
            let file = quote(self.dir.join(apply_file_name).as_os_str());
            match host_placeholders(&result.cluster_toml, &result.system_toml).filter(|_| apply_file_name == "cluster.toml") {
                Some(hosts) => {
                    text += &format!("To deploy it, name your machines:\n  $ concur init {file} --out prod --hosts {hosts}\n");
                    text += "To change a running cluster";
                }
                None => text += "To deploy it, or to change a running cluster",
            }
            text += &format!(", check the nodes in {file}. Then review the plan, and apply it:\n");
            text += &format!("  $ concur diff {file}\n  $ concur apply {file}\n");
            for note in result.cluster_notes.iter().filter(|_| apply_file_name == "cluster.toml") {
                text += &format!("  note: {note}\n");
            }
        }

        match (self.commands, result.commands.is_empty()) {
            (true, _) => text,
            (false, true) => text + &format!("\n{}", result.commands),
            (false, false) => text + "To make the same changes step by step, use the commands in the report, or pass --commands.\n",
        }
    }
}

/// The words before the command that runs `system.toml`, which cannot have a keyspace.
fn trial_label(result: &SearchResult) -> &'static str {
    if result.keyspaces.is_empty() { "Run it" } else { "Try it without its shards" }
}

/// The `--hosts` of `concur init` for a node list, unless it has real machines already.
fn host_placeholders(cluster_toml: &str, system_toml: &str) -> Option<String> {
    let members = concur::System::from_toml(cluster_toml).ok()?.addressed_members();
    if !members.iter().all(|member| concur_tls::is_loopback(&member.peer)) {
        return None;
    }

    // A node list may call `San Francisco` `us-west-1`. The node's name spares the verdict a second name for that place.
    let verdict_members = System::from_toml(system_toml).map(|system| system.members).unwrap_or_default();
    let mut entries = Vec::new();
    for (index, member) in members.iter().enumerate() {
        let is_renamed = verdict_members.iter().any(|own| own.name == member.name && !own.region.eq_ignore_ascii_case(&member.region));
        let key = if member.region.is_empty() || is_renamed { &member.name } else { &member.region };
        entries.push(format!("{}=HOST{}", quote(key.as_ref()), index + 1));
    }
    Some(entries.join(","))
}

impl VizArgs {
    pub(crate) fn run(self) -> CliResult {
        let scenario = self.search.read_scenario(self.file.as_deref())?;
        let name = self.picture.to_possible_value().map_or(String::new(), |value| value.get_name().to_owned());
        let output_file = self.to.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.svg")));
        let comparison = self.search.run_search(&scenario)?;
        let Some((_, build_figure)) = FIGURES.iter().find(|(figure_name, _)| *figure_name == name) else {
            return Err(Failure::new(ExitStatus::UsageError, format!("unknown figure {name}")));
        };
        let figure = build_figure(&comparison).map_err(search_failure)?;
        let is_svg = output_file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("svg"));
        let text = if is_svg { concur_charts::svg(figure.as_ref()) } else { concur_charts::html(figure.as_ref()) };
        write_report(&output_file, text).map_err(|error| io_failure("write", &output_file, &error))?;
        let value = json!({ "file": output_file.display().to_string(), "question": figure.question(), "answer": figure.answer() });
        self.output.print(&value, |_| format!("{} {}\nWrote {}.\n", figure.question(), figure.answer(), output_file.display()))
    }
}

impl SearchArgs {
    fn read_scenario(&self, file: Option<&Path>) -> CliResult<ScenarioFile> {
        let (name, text) = match file {
            Some(file) => (file.display().to_string(), text_file::read(file)?),
            None if self.clients.is_empty() => ("the example".into(), EXAMPLE.into()),
            None => ("the scenario of --clients".into(), self.scenario_text()?),
        };
        let mut parsed =
            ScenarioFile::parse(&text).map_err(|error| Failure::new(ExitStatus::InvalidInput, format!("{name}\n{}", error.message())))?;
        let scenario = &mut parsed.scenario;
        if let Some(file) = &self.topology {
            concur_lab::add_topology(scenario, &crate::lab::check::topology::read_topology(file)?);
        }
        scenario.candidates.objective = self.objective.unwrap_or(scenario.candidates.objective);
        Ok(parsed)
    }

    /// The file that `--clients` and `--needs` stand for. TOML quotes strings as JSON does.
    fn scenario_text(&self) -> CliResult<String> {
        let mut lines = vec!["[clients]".to_owned()];
        let mut places = Vec::new();
        for client in self.clients.iter().filter(|client| !client.trim().is_empty()) {
            let (place, weight) = client.split_once('=').unwrap_or((client, "1"));
            if places.contains(&place.trim()) {
                return Err(Failure::new(ExitStatus::InvalidInput, format!("--clients lists {place:?} twice; give it one weight")));
            }
            // A table of round trips may have a site of that name.
            if let Some(finding) = concur_lab::area_finding(place.trim()).filter(|_| self.topology.is_none()) {
                return Err(search_failure(ValidationError { findings: vec![finding] }.into()));
            }
            places.push(place.trim());
            lines.push(format!("{} = {}", json!(place.trim()), json!(weight)));
        }
        // In a file, a single city would be the user's own site.
        if matches!(&places[..], [only] if concur_regions::places::find(only).is_some()) {
            lines.push("[candidates]\nsurvive = \"region\"".into());
        }
        if !self.needs.is_empty() {
            let needs: Vec<&str> = self.needs.iter().map(|need| need.trim()).collect();
            lines.push(format!("[workload]\nreads = 0.5\nneeds = {}", json!(needs)));
        }
        Ok(lines.join("\n"))
    }

    fn run_search<'s>(&self, file: &'s ScenarioFile) -> CliResult<Comparison<'s>> {
        crate::version::note_if_unoptimised();
        let progress_line = ProgressLine::default();
        let mut search = file.search().map_err(|error| search_failure(error.into()))?;
        search = search.seeds(self.seeds).first_seed(self.seed);
        if let Some(threads) = self.threads {
            search = search.threads(threads.into());
        }
        let search = search.rank().map_err(|error| search_failure(error.into()))?;
        let (best_candidate, candidate_count) = search.provisional().map_err(|error| search_failure(error.into()))?;
        print_message(
            MessageKind::Note,
            &format!(
                "{candidate_count} candidates were ranked by distance; the best has a mean of {}. Simulating …",
                format_millis(best_candidate.now_ms)
            ),
        );
        let comparison = search.on_progress(move |progress| progress_line.show(progress)).run().map_err(search_failure);
        if std::io::stderr().is_terminal() {
            drop(write!(std::io::stderr().lock(), "\r\x1b[K"));
        }
        comparison
    }
}

/// The search's progress indicator on a terminal.
struct ProgressLine {
    started_at: Instant,
    last_shown_at: Mutex<Option<Instant>>,
}

impl Default for ProgressLine {
    fn default() -> Self {
        Self { started_at: Instant::now(), last_shown_at: Mutex::new(None) }
    }
}

impl ProgressLine {
    /// Shows the progress, at most ten times a second.
    fn show(&self, Progress { done, of }: Progress) {
        let Ok(mut last_shown_at) = self.last_shown_at.lock() else { return };
        if !std::io::stderr().is_terminal()
            || last_shown_at.is_some_and(|last_shown_at| last_shown_at.elapsed() < Duration::from_millis(100))
        {
            return;
        }
        *last_shown_at = Some(Instant::now());
        let remaining_secs = self.started_at.elapsed().as_secs_f64() / done.max(1) as f64 * (of - done.min(of)) as f64;
        drop(write!(std::io::stderr().lock(), "\r\x1b[K{done} of about {of} runs · {remaining_secs:.0} s left"));
    }
}

/// What `-o wide` adds to the verdict: its notes, the picks, every simulated candidate, and the answers.
fn details_text(comparison: &Comparison<'_>, result: &SearchResult) -> String {
    let shows_cost = result.objective == Objective::Cost.name();
    let mut headers = vec!["", "STRATEGY", "REPLICAS", "LEADER", "MEDIAN", "P99", "MEAN", "MEAN AFTER FAILURE"];
    headers.extend(shows_cost.then_some("NAMESPACE COST"));
    headers.extend(["REGIONS", "PREDICTED", "BYTES", "SEEDS"]);
    let mut table = Table::new(&headers);
    for row in result.rows.iter().chain(result.baseline.iter().filter(|baseline| !baseline.is_kept).map(|baseline| &baseline.row)) {
        let ResultRow { rank, param_strategy, param_replicas, param_leader, param_regions, seeds, .. } = row;
        let leader = param_leader.clone().unwrap_or_else(|| "-".into());
        let replicas = match row.quorum_rule() {
            Quorums::Majority => param_replicas.to_string(),
            Quorums::Counts { accept, .. } => format!("{param_replicas}, {accept} to write"),
            Quorums::ByRegion => format!("{param_replicas}, by region"),
        };
        // The two are equal if no failure was simulated.
        let mean_after_failure_ms = if row.after_ms == row.mean_ms { f64::NAN } else { row.after_ms };
        let mut cells = vec![if *rank == 0 { "today".into() } else { rank.to_string() }, (*param_strategy).into(), replicas, leader];
        cells.extend([row.p50_ms, row.p99_ms, row.mean_ms, mean_after_failure_ms].map(format_millis));
        if shows_cost {
            let baseline_cost = result.baseline.as_ref().map(|baseline| &baseline.system.monthly_cost);
            let cost = rank.checked_sub(1).map_or(baseline_cost, |index| result.monthly_costs.get(index));
            cells.push(cost.map_or("-".into(), |dollars| format!("${dollars:.0}")));
        }
        cells.extend([param_regions.join(" "), format_millis(row.predicted_mean_ms), format!("{:.0}", row.far_bytes), seeds.to_string()]);
        table.add_row(cells);
    }
    let is_mixed = result.recommendations[0].writes.and(result.recommendations[0].reads).is_some();
    let note = if is_mixed { "The table counts reads and writes together.\n" } else { "" };
    let answers: String = result.answers.iter().map(|answer| format!("{}\n  {}\n", answer.question, answer.answer)).collect();
    let notes = String::from_iter(comparison.notes().iter().map(|(topic, text)| screen::paragraph(&format!("{topic}: {text}"))));

    format!("{notes}\n{}\n{}{note}\n{answers}\n", screen::render_picks(&comparison.picks_table()), table.render())
}

fn search_failure(error: SearchError) -> Failure {
    match error {
        SearchError::Invalid(error) | SearchError::Overload(error) => Failure::new(ExitStatus::InvalidInput, error.message()),
        error => Failure::new(ExitStatus::Failure, error.to_string()),
    }
}

fn io_failure(action: &str, file: &Path, error: &std::io::Error) -> Failure {
    Failure::new(ExitStatus::Failure, format!("cannot {action} {}: {error}", file.display()))
}

fn format_millis(ms: f64) -> String {
    if ms.is_finite() { concur_charts::Unit::Milliseconds.text(ms) } else { "-".into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_line_has_a_placeholder_for_each_member_without_a_machine() {
        let file = r#"
            system = { node_list = true }
            security = { insecure = true }
            members = [{ name = "a", peer = "127.0.0.1:2380", region = "ohio" }, { name = "b", peer = "127.0.0.1:12380", region = "oregon" }]
        "#;
        assert_eq!(host_placeholders(file, file).as_deref(), Some("ohio=HOST1,oregon=HOST2"));
        assert_eq!(host_placeholders(file, &file.replace("ohio", "us-east-2")).as_deref(), Some("a=HOST1,oregon=HOST2"));
        assert_eq!(host_placeholders(&file.replace("127.0.0.1", "192.0.2.1"), file), None);
    }
}
