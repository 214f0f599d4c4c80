//! `concur advise`: runs the lab on a cluster's measurements, says what would lower its latency, and carries that out on request.

mod apply;
mod write;

use crate::connection::{ConnectArgs, block_on, parse_timeout};
use crate::keyspace::tables::{count_states, shard_filter};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, Table};
use crate::terminal::seconds::parse_seconds;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use concur_backup::files::{Access, PendingFile, write_report};
use concur_client::admin::{Admin, ClusterMeasurements};
use concur_directory::shard_names::keyspace_of_shard;
use concur_lab::advice::{Advice, Autopilot, Decision, Finding, NamespaceAdvice, Scope, Step, Verdict, advise};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Say what would lower a running cluster's latency, from its own measurements
#[derive(Debug, Args)]
pub(crate) struct AdviseArgs {
    /// Advise only this namespace [default: all]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", value_parser = NonEmptyStringValueParser::new(), value_name = "NAME")]
    namespace: Option<String>,
    /// Advise only the shards of this keyspace
    #[arg(long, env = "CONCUR_KEYSPACE", conflicts_with = "namespace", value_name = "NAME")]
    keyspace: Option<String>,
    /// Period of the measurements, from 2s to 15min
    #[arg(long, env = "CONCUR_WINDOW", value_parser = parse_window, default_value = "5min", value_name = "DURATION")]
    window: Duration,
    /// Carry out the advice, and measure the result
    #[arg(long)]
    apply: bool,
    /// Write the advice into this configuration file, for `concur diff` and `concur apply`; its comments and layout stay
    #[arg(long, env = "CONCUR_ADVISE_WRITE", conflicts_with = "watch", value_name = "FILE")]
    write: Option<PathBuf>,
    /// How long --apply measures the result
    #[arg(long, env = "CONCUR_VERIFY_TIME", value_parser = parse_window, default_value = "30s", value_name = "DURATION")]
    verify_time: Duration,
    /// Repeat after every window; with --apply, move only leaders
    #[arg(long, env = "CONCUR_WATCH")]
    watch: bool,
    /// Shortest time between two moves of a namespace's leader, with --watch --apply
    #[arg(long, env = "CONCUR_LEADER_INTERVAL", value_parser = parse_timeout, default_value = "10min", value_name = "DURATION")]
    leader_interval: Duration,
    /// Write an HTML report on the busiest namespace that has advice
    #[arg(long = "out", env = "CONCUR_REPORT", conflicts_with = "watch", value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Checks that a file can be written, without leaving an empty one behind.
fn check_writable(file: &Path) -> std::io::Result<()> {
    if file.is_file() { File::options().append(true).open(file).map(drop) } else { PendingFile::create(file, Access::Shared).map(drop) }
}

fn parse_window(text: &str) -> Result<Duration, String> {
    let window = parse_seconds(text).filter(|window| (Duration::from_secs(2)..=concur_measure::WINDOW_MAX).contains(window));
    window.ok_or_else(|| "expected a duration from 2s to 15min".into())
}

impl AdviseArgs {
    pub(crate) fn run(self) -> CliResult {
        let admin = self.connect_args.admin()?;
        block_on(async { if self.watch { self.run_watch(&admin).await } else { self.run_once(&admin).await } })
    }

    async fn gather(&self, admin: &Admin) -> CliResult<ClusterMeasurements> {
        let mut measurements = admin.measure(self.window, self.namespace.as_deref()).await?;
        if let Some(name) = &self.keyspace {
            measurements.nodes.iter_mut().for_each(|node| node.namespaces.retain(|view| keyspace_of_shard(&view.name) == Some(name)));
            if measurements.namespaces().is_empty() {
                return Err(Failure::new(ExitStatus::InvalidInput, format!("no reachable node has a shard of a keyspace `{name}`")));
            }
        }
        match &self.namespace {
            Some(name) if measurements.namespaces().is_empty() => {
                Err(Failure::new(ExitStatus::InvalidInput, format!("no reachable node has a namespace `{name}`")))
            }
            _ => Ok(measurements),
        }
    }

    async fn run_once(&self, admin: &Admin) -> CliResult {
        if let Some(file) = &self.write {
            write::check_file(file)?;
        }
        let measurements = self.gather(admin).await?;
        // A path that cannot be written must fail before anything changes. An earlier report is kept until the new one is ready.
        if let Some(file) = self.report.as_ref().filter(|_| self.apply) {
            check_writable(file).map_err(|error| write_failure(file, &error))?;
        }
        crate::version::note_if_unoptimised();
        let advice = advise(&measurements, Scope::default());
        let (mut value, mut text, mut submitted, mut result) = (json!(advice), String::new(), Vec::new(), Ok(()));
        if let Some(file) = &self.write {
            let outcome = write::write_advice(admin, &advice, file).await?;
            text += &outcome.text();
            value["written"] = json!(outcome);
        }
        for namespace in advice.namespaces.iter().filter(|_| self.apply) {
            let Some(alternative) = namespace.recommendation().filter(|alternative| alternative.manual_reason.is_none()) else { continue };
            print_message(MessageKind::Note, &format!("{}: applying: {}", namespace.namespace, alternative.description));
            result = apply::perform(admin, &measurements, namespace, &alternative.steps).await;
            if result.is_err() {
                break;
            }
            submitted.push((namespace, alternative));
        }
        if self.apply && submitted.is_empty() && result.is_ok() {
            print_message(MessageKind::Note, "nothing was changed: there is no advice to apply");
        }
        let (mut waiter, mut applied) = (apply::ChangeWaiter::new(Instant::now()), Vec::new());
        for (namespace, alternative) in submitted {
            match waiter.await_setup(admin, &namespace.namespace, &alternative.setup).await {
                Ok(_) => applied.push((namespace, alternative)),
                Err(failure) if result.is_ok() => result = Err(failure),
                Err(failure) => print_message(MessageKind::Warning, &failure.into_message()),
            }
        }
        let mut after: BTreeMap<String, NamespaceAdvice> = BTreeMap::new();
        if !applied.is_empty() {
            print_message(MessageKind::Note, &format!("measuring the result for {} s", self.verify_time.as_secs()));
            tokio::time::sleep(self.verify_time).await;
            match admin.measure(self.verify_time, self.namespace.as_deref()).await {
                Ok(measurements) => {
                    let states = advise(&measurements, Scope::LEADERS).namespaces;
                    after.extend(states.into_iter().map(|state| (state.namespace.clone(), state)));
                }
                // The changes are made, so they are still printed.
                Err(failure) => result = result.and(Err(Failure::from(failure).with_context("cannot measure the result"))),
            }
        }
        let mut outcomes = Vec::new();
        for (namespace, alternative) in applied {
            let (name, predicted_gain_ms) = (&namespace.namespace, alternative.gain_ms);
            let measured = after.get(name).and_then(|after| namespace.before_and_after_ms(after));
            let outcome = match (measured, after.get(name)) {
                (Some((before_ms, after_ms)), _) => format!("measured {after_ms:.0} ms, a gain of {:.0} ms", before_ms - after_ms),
                (None, Some(after)) if after.present.is_some() => "too few requests to measure the result".into(),
                (None, Some(after)) => format!("not measured: {}", after.obstacle.as_ref().unwrap_or(&after.summary)),
                (None, None) => "not measured".into(),
            };
            text +=
                &format!("{name}: applied; predicted {:.0} ms, a gain of {predicted_gain_ms:.0} ms; {outcome}\n", alternative.predicted_ms);
            outcomes.push(json!({
                "namespace": name,
                "predicted_ms": alternative.predicted_ms,
                "predicted_gain_ms": predicted_gain_ms,
                "measured_ms": measured.map(|(_, after_ms)| after_ms),
                "measured_gain_ms": measured.map(|(before_ms, after_ms)| before_ms - after_ms),
            }));
        }
        value["applied"] = Value::Array(outcomes);
        self.output.print(&value, |is_wide| advice_text(&advice, is_wide) + &text)?;
        if let Some(file) = &self.report {
            let subject = advice.namespaces.iter().find(|namespace| namespace.verdict == Verdict::Change).or(advice.namespaces.first());
            let subject = subject.ok_or_else(|| Failure::new(ExitStatus::Failure, "no namespace to report on has responded"))?;
            let after = after.get(&subject.namespace).filter(|_| subject.verdict == Verdict::Change);
            write_report(file, subject.report(&measurements, after).html()).map_err(|error| write_failure(file, &error))?;
        }
        result
    }

    async fn run_watch(&self, admin: &Admin) -> CliResult {
        crate::version::note_if_unoptimised();
        let (started_at, mut autopilot, mut measurements) =
            (Instant::now(), Autopilot::new(self.leader_interval), self.gather(admin).await?);
        loop {
            let (advice, mut decisions) = match self.apply {
                true => autopilot.observe(started_at.elapsed(), &measurements),
                false => (advise(&measurements, Scope::default()), BTreeMap::new()),
            };
            let mut actions = Vec::new();
            for namespace in &advice.namespaces {
                let Some(decision) = decisions.remove(&namespace.namespace) else { continue };
                actions.push(format!("{}: {}", namespace.namespace, self.carry_out(admin, &measurements, namespace, decision).await));
            }
            let mut value = json!(advice);
            value["actions"] = json!(actions);
            let text = |is_wide| actions.iter().fold(advice_text(&advice, is_wide), |text, action| text + action + "\n");
            if self.apply { self.output.print_progress_item(&value, text) } else { self.output.print_stream_item(&value, text) }?;
            measurements = loop {
                tokio::time::sleep(self.window).await;
                match self.gather(admin).await {
                    Ok(measurements) => break measurements,
                    Err(failure) => print_message(MessageKind::Warning, &failure.into_message()),
                }
                autopilot.skip_window();
            };
        }
    }

    /// Carries out a decision of the autopilot, and describes the result.
    async fn carry_out(&self, admin: &Admin, basis: &ClusterMeasurements, advice: &NamespaceAdvice, decision: Decision) -> String {
        let (leader, action) = match decision {
            Decision::Keep { before_ms, after_ms } => return format!("kept the move: {before_ms:.0} ms became {after_ms:.0} ms"),
            Decision::Move { to } => (to.clone(), format!("moved the leader to {to}")),
            Decision::Revert { to, before_ms, after_ms } => {
                (to.clone(), format!("moved the leader back to {to}: {before_ms:.0} ms became {after_ms:.0} ms"))
            }
            other => return format!("cannot carry out {other:?}"),
        };
        let Some(rules) = basis.rules.get(&advice.namespace) else {
            return format!("cannot move the leader to {leader}: its rules are unknown");
        };
        match apply::perform(admin, basis, advice, &[Step::prefer_leader(&leader, &rules.lead)]).await {
            Ok(()) => action,
            Err(failure) => format!("cannot move the leader to {leader}: {}", failure.into_message()),
        }
    }
}

fn write_failure(file: &Path, error: &std::io::Error) -> Failure {
    Failure::new(ExitStatus::Failure, format!("cannot write {}: {error}", file.display()))
}

/// The advice to list, and for each keyspace a summary of its shards' verdicts.
pub(crate) fn fold_shards(advice: &Advice, lists_all: bool) -> (Vec<&NamespaceAdvice>, Vec<(&str, String)>) {
    let (mut listed, mut verdicts, mut is_listed) = (Vec::new(), BTreeMap::<_, Vec<_>>::new(), shard_filter());
    for namespace in &advice.namespaces {
        let keyspace = keyspace_of_shard(&namespace.namespace).filter(|_| !lists_all && advice.namespaces.len() > 1);
        let (verdict, is_notable) = match namespace.verdict {
            Verdict::Change => ("could be faster", true),
            Verdict::NothingToGain => ("with nothing to gain", false),
            Verdict::TooFewRequests => ("with too few requests", false),
            Verdict::Saturated => ("on a saturated node", false),
            _ => ("without advice", true),
        };
        keyspace.into_iter().for_each(|keyspace| verdicts.entry(keyspace).or_default().push(verdict));
        listed.extend(is_listed(keyspace, is_notable || !namespace.findings.is_empty()).then_some(namespace));
    }
    (listed, verdicts.into_iter().map(|(keyspace, verdicts)| (keyspace, count_states(verdicts))).collect())
}

fn advice_text(advice: &Advice, is_wide: bool) -> String {
    let finding_text = |finding: &Finding, indent: &str| {
        format!(
            "{indent}{}\n{}",
            finding.text,
            finding.command.as_ref().map(|command| format!("{indent}  $ {command}\n")).unwrap_or_default()
        )
    };
    let mut text: String = advice.capacity.iter().map(|finding| finding_text(finding, "")).collect();
    let is_quiet = |namespace: &&NamespaceAdvice| namespace.verdict == Verdict::TooFewRequests && namespace.findings.is_empty();
    let (namespaces, keyspaces) = fold_shards(advice, is_wide);
    text.extend(keyspaces.iter().map(|(name, summary)| format!("shards of {name}: {summary}; -o wide lists all\n")));
    let quiet_count = Some(namespaces.iter().copied().filter(is_quiet).count()).filter(|count| *count > 3 && !is_wide);
    for namespace in namespaces.into_iter().filter(|namespace| quiet_count.is_none() || !is_quiet(namespace)) {
        text += &format!("{}: {}\n", namespace.namespace, namespace.summary);
        if let Some(alternative) = namespace.recommendation() {
            text.extend(alternative.commands.iter().map(|command| format!("  $ {command}\n")));
            text.extend(alternative.manual_reason.iter().map(|reason| format!("  --apply leaves this to you: {reason}\n")));
        }
        if !namespace.alternatives.is_empty() && (is_wide || namespace.verdict == Verdict::Change) {
            let mut table = Table::new(&["  CHANGE", "LATENCY", "GAIN", "GAIN BY CLIENTS"]);
            for alternative in &namespace.alternatives {
                table.add_row([
                    format!("  {}", alternative.description),
                    format!("{:.0} ms", alternative.predicted_ms),
                    format!("{:.0} ± {:.0} ms", alternative.gain_ms, alternative.uncertainty_ms),
                    format!("{:.0} ms", alternative.gain_by_clients_ms),
                ]);
            }
            text += &table.render();
        }
        text.extend(namespace.findings.iter().map(|finding| finding_text(finding, "  ")));
        text.extend(namespace.notes.iter().map(|note| format!("  note: {note}\n")));
    }
    text + &quiet_count.map(|count| format!("{count} namespaces have too few requests\n")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_three_idle_namespaces_share_a_line() {
        let (mut advice, mut idle) = (advise(&ClusterMeasurements::default(), Scope::LEADERS), NamespaceAdvice::default());
        idle.verdict = Verdict::TooFewRequests;
        advice.namespaces = vec![idle; 4];
        assert_eq!(advice_text(&advice, false), "4 namespaces have too few requests\n");
    }
}
