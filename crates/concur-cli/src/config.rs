//! Commands that inspect configuration files: `concur config validate`, `concur explain` and `concur config list`.

use crate::placement::strategies;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, Table};
pub(crate) use crate::terminal::text_file::read;
use clap::{Args, Subcommand};
use concur::{Document, Finding, Location, Prediction, System};
use concur_base::helpers::pluralise;
use serde_json::{Value, json};
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// Validate a configuration file, and predict its latencies and fault tolerance
#[derive(Debug, Args)]
pub(crate) struct ValidateArgs {
    /// Configuration file (TOML); `-` reads standard input
    file: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

impl ValidateArgs {
    pub(crate) fn run(self) -> CliResult {
        let document = Document::read(&read(&self.file)?);
        let (findings, prediction) = (document.findings(), document.prediction());
        let value = json!({ "valid": !document.is_invalid(), "findings": findings, "prediction": prediction });
        self.output.print(&value, |_| validate_text(findings, prediction.as_ref()))?;
        if document.is_invalid() { Err(Failure::without_message(ExitStatus::InvalidInput)) } else { Ok(()) }
    }
}

fn validate_text(findings: &[Finding], prediction: Option<&Prediction>) -> String {
    let mut text = String::new();
    for finding in findings {
        let _ = writeln!(text, "{finding}\n");
    }
    let error_count = findings.iter().filter(|finding| finding.is_error()).count();
    let warning_count = findings.len() - error_count;
    match prediction {
        None => {
            let _ = writeln!(text, "invalid: {}, {}", pluralise(error_count, "error"), pluralise(warning_count, "warning"));
        }
        Some(prediction) => {
            let _ = writeln!(text, "valid: {}", pluralise(warning_count, "warning"));
            prediction_text(prediction, "the system", &mut text);
            for (name, namespace_prediction) in &prediction.namespaces {
                let _ = writeln!(text, "\nnamespace `{name}`:");
                let mut without_source = namespace_prediction.clone();
                without_source.source = None;
                prediction_text(&without_source, "the namespace", &mut text);
            }
            for note in &prediction.notes {
                let _ = writeln!(text, "note: {note}");
            }
        }
    }
    text
}

fn prediction_text(prediction: &Prediction, subject: &str, text: &mut String) {
    let Prediction { voters, quorum, failures_survived, .. } = prediction;
    let _ = writeln!(
        text,
        "a quorum is {quorum} of {}; {subject} tolerates {}",
        pluralise(*voters, "voter"),
        pluralise(*failures_survived, "failure")
    );
    for concur::FailureOutcomes { failures, combinations, survived, .. } in &prediction.partly_survived {
        let (losses, stopped) = (pluralise(*failures, "voter"), combinations - survived);
        let _ = writeln!(text, "of the {combinations} ways to lose {losses}, {subject} survives {survived} and stops in {stopped}");
    }
    match prediction.zones_survived {
        Some(0) => _ = writeln!(text, "the loss of one zone can stop {subject}"),
        Some(count) => _ = writeln!(text, "{subject} survives the loss of any {}", pluralise(count, "zone")),
        None => {}
    }
    if !prediction.regions_survived.is_empty() {
        let _ = writeln!(text, "{subject} survives the loss of one of these regions: {}", prediction.regions_survived.join(", "));
    }
    if !prediction.regions_needed.is_empty() {
        let _ = writeln!(text, "{subject} stops without any of these regions: {}", prediction.regions_needed.join(", "));
    }
    for (namespace, regions) in &prediction.namespaces_needing {
        let _ = writeln!(text, "but the namespace `{namespace}` stops without any of these regions: {}", regions.join(", "));
    }
    if prediction.waits_for_all_members {
        let _ = writeln!(text, "a write waits for every connected member, which adds the round trip to the farthest");
    }
    if let Some(leader) = &prediction.leader {
        let reason = if prediction.leader_preferred {
            "which `lead` prefers".to_owned()
        } else {
            format!("the best placement overall (set `lead = [\"{leader}\"]` to prefer it)")
        };
        let _ = writeln!(text, "write latencies with {leader} as the leader, {reason}:");
    }
    if !prediction.latencies.is_empty() {
        let describe_read = |read: &std::time::Duration| if read.is_zero() { "local".to_owned() } else { format!("{read:?}") };
        let mut table = Table::new(&["MEMBER", "REGION", "WRITE", "IN CONFLICT", "STRONG READ"]);
        for latency in &prediction.latencies {
            let read = prediction.strong_reads.get(&latency.member).map(describe_read).unwrap_or_default();
            let cells =
                [latency.member.clone(), latency.region.clone(), format!("{:?}", latency.usual), format!("{:?}", latency.collided), read];
            table.add_row(cells);
        }
        text.push_str(&table.render());
    }
    if let Some(suggestion) = &prediction.suggestion {
        let _ = writeln!(text, "{suggestion}");
    }
    if let Some(source) = prediction.source.filter(|source| *source != concur::RoundTripSource::Configured) {
        let _ = writeln!(text, "some round trips were {source}; add `[[link]]` tables to use your own");
    }
}

/// Explain an error or warning code, or a strategy
#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// Code to explain, such as C020, or a strategy [default: list all codes]
    code: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

impl ExplainArgs {
    pub(crate) fn run(self) -> CliResult {
        let value = |e: &concur::Explanation| json!({ "code": e.code, "title": e.title, "text": e.text });
        let Some(code) = self.code else {
            let all_explanations = Value::Array(concur::explanations().iter().map(value).collect());
            return self.output.print(&all_explanations, explanations_text);
        };
        if let Some(strategy) = strategies::find(&code) {
            return self.output.print(&strategies::strategy_json(&strategy), |_| strategies::guidance_text(&strategy, true));
        }
        let Some(explanation) = concur::explain(&code) else {
            let lists = "`concur explain` lists the codes, `concur strategy list` the strategies, and `concur help --all` the commands";
            return Err(Failure::new(ExitStatus::InvalidInput, format!("unknown code `{code}`: {lists}")));
        };
        self.output.print(&value(explanation), |_| explanation_text(explanation))
    }
}

fn explanation_text(explanation: &concur::Explanation) -> String {
    format!("{}: {}\n\n{}\n", explanation.code, explanation.title, wrap_text(explanation.text))
}

fn explanations_text(is_wide: bool) -> String {
    if is_wide {
        return concur::explanations().iter().map(explanation_text).collect::<Vec<_>>().join("\n");
    }
    let mut table = Table::new(&["CODE", "MEANING"]);
    for explanation in concur::explanations() {
        table.add_row([explanation.code.to_owned(), explanation.title.to_owned()]);
    }
    table.render()
}

/// Wraps text to a readable line width.
fn wrap_text(text: &str) -> String {
    const WIDTH: usize = 88;
    textwrap::fill(text, textwrap::Options::new(WIDTH).break_words(false).word_splitter(textwrap::WordSplitter::NoHyphenation))
}

/// Validate or export a configuration file, and list the settings
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    Validate(ValidateArgs),
    Export(Box<crate::apply::ExportArgs>),
    #[command(aliases = ["explain", "show"])]
    List(ListArgs),
}

/// Print every setting with its source (file location or default), and every CONCUR_* variable that is set, with secrets hidden
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Configuration file (TOML); `-` reads standard input
    #[arg(long, env = "CONCUR_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// A setting's value and source.
struct SourcedSetting {
    field: String,
    value: String,
    source: String,
    location: Option<Location>,
}

impl ConfigCommand {
    /// `root_command` provides the flags whose variables are reported.
    pub(crate) fn run(self, root_command: &clap::Command) -> CliResult {
        match self {
            Self::Validate(validate) => validate.run(),
            Self::Export(export) => export.run(),
            Self::List(list) => list.run(root_command),
        }
    }
}

impl ListArgs {
    fn run(self, root_command: &clap::Command) -> CliResult {
        let mut settings = match &self.config {
            Some(file) => settings_from_file(file)?,
            None => settings_from_system(&System::default(), |_| None, ""),
        };
        collect_env_settings(root_command, &mut settings);
        let value = |s: &SourcedSetting| json!({ "name": s.field, "value": s.value, "from": s.source, "place": s.location });
        self.output.print(&Value::Array(settings.iter().map(value).collect()), |_| settings_text(&settings))
    }
}

fn settings_text(settings: &[SourcedSetting]) -> String {
    let mut table = Table::new(&["NAME", "VALUE", "FROM"]);
    for setting in settings {
        let source = match setting.location {
            Some(place) => format!("{}:{}:{}", setting.source, place.line, place.column),
            None => setting.source.clone(),
        };
        table.add_row([setting.field.clone(), setting.value.clone(), source]);
    }
    table.render()
}

fn settings_from_file(file: &Path) -> CliResult<Vec<SourcedSetting>> {
    let document = Document::read(&read(file)?);
    let to_failure = |error: concur::ValidationError| {
        Failure::new(ExitStatus::InvalidInput, format!("{} is not a valid system\n{}", file.display(), error.message()))
    };
    let system = document.clone().into_system().map_err(to_failure)?;
    Ok(settings_from_system(&system, |field| document.place(field), &file.display().to_string()))
}

fn settings_from_system(system: &System, place: impl Fn(&str) -> Option<Location>, file: &str) -> Vec<SourcedSetting> {
    let setting = |concur::Setting { path: field, value, .. }| {
        let location = place(&field);
        let source = if location.is_some() { file } else { "default" };
        SourcedSetting { field, value, source: source.into(), location }
    };
    system.settings().into_iter().map(setting).collect()
}

/// Appends every environment variable that is set and corresponds to a flag.
fn collect_env_settings(command: &clap::Command, settings: &mut Vec<SourcedSetting>) {
    for argument in command.get_arguments() {
        let Some(name) = argument.get_env().and_then(|name| name.to_str()) else { continue };
        if let Some(value) = std::env::var_os(name).filter(|_| settings.iter().all(|setting| setting.field != name)) {
            let value = if argument.is_hide_env_values_set() { "(hidden)".into() } else { value.to_string_lossy().into_owned() };
            settings.push(SourcedSetting { field: name.into(), value, source: "environment".into(), location: None });
        }
    }
    command.get_subcommands().for_each(|command| collect_env_settings(command, settings));
}
