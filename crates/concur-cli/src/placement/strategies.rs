//! `concur strategy list`: lists the registered strategies.

use crate::terminal::exit::CliResult;
use crate::terminal::output::{OutputArgs, Table};
use clap::Args;
use concur_base::{Family, Ordering, Phase, ReplicaSet, Strategy};
use serde_json::{Value, json};
use std::fmt::Write;

/// List the strategies (consensus protocols), their properties and when to choose each
#[derive(Debug, Args)]
pub(crate) struct StrategiesArgs {
    #[command(flatten)]
    output: OutputArgs,
}

impl StrategiesArgs {
    pub(crate) fn run(self) -> CliResult {
        let variants = concur::all_strategies().iter().filter(|strategy| strategy.has_direct_votes());
        let value = Value::Array(concur::strategies().iter().chain(variants).map(strategy_json).collect());
        self.output.print(&value, strategies_text)
    }
}

/// The voter counts for which quorum sizes are shown.
const VOTER_COUNTS: [usize; 3] = [3, 5, 7];

fn family_name(family: Family) -> &'static str {
    match family {
        Family::Classic => "classic",
        Family::Leadership => "leadership",
        Family::Ballots => "ballots",
        Family::Optimistic => "optimistic",
    }
}

fn order_name(order: Ordering) -> &'static str {
    match order {
        Ordering::Total => "total",
        Ordering::Partial => "partial",
    }
}

pub(crate) fn strategy_json(strategy: &Strategy) -> Value {
    let traits = &strategy.traits;
    let sizes = VOTER_COUNTS.map(|voters| {
        let quorums = (strategy.quorums)(ReplicaSet::first(voters));
        json!({
            "voters": voters,
            "prepare": quorums.size(Phase::Prepare),
            "accept": quorums.size(Phase::Accept),
            "fast": if traits.family == Family::Optimistic { json!(quorums.size(Phase::Fast)) } else { Value::Null },
            "failures_survived": quorums.tolerated_failures(),
        })
    });
    json!({
        "name": traits.name,
        "protocol": strategy.protocol_name(),
        "title": traits.title,
        "family": family_name(traits.family),
        "order": order_name(traits.order),
        "leader": traits.has_leader,
        "quorums": traits.quorums,
        "delays": traits.delays,
        "reads": traits.reads,
        "sizes": sizes,
        "choose": traits.choose,
        "avoid": traits.avoid,
        "paper": traits.paper,
    })
}

/// Formats a table of the strategies' properties, followed by guidance on when to choose each.
fn strategies_text(is_wide: bool) -> String {
    let mut table = Table::new(&["NAME", "FAMILY", "ORDER", "LEADER", "QUORUM", "FAST", "SURVIVES", "DELAYS", "READS"]);
    for strategy in concur::strategies() {
        let traits = &strategy.traits;
        let fast_quorum_sizes = if traits.family == Family::Optimistic { quorum_sizes(strategy, Phase::Fast) } else { "-".into() };
        let leader = if traits.has_leader { "one" } else { "none" };
        table.add_row([
            traits.name.to_owned(),
            family_name(traits.family).to_owned(),
            order_name(traits.order).to_owned(),
            leader.to_owned(),
            quorum_sizes(strategy, Phase::Accept),
            fast_quorum_sizes,
            format_per_voter_count(|voters| (strategy.quorums)(ReplicaSet::first(voters)).tolerated_failures()),
            first_clause(traits.delays).to_owned(),
            first_clause(traits.reads).to_owned(),
        ]);
    }
    let voter_counts = format_per_voter_count(|voters| voters);
    let mut text = format!(
        "{}\nQUORUM, FAST (one-round-trip quorum) and SURVIVES (failures tolerated) are for {voter_counts} voters. DELAYS counts message delays \
         until a client at a replica gets its reply.\n",
        table.render()
    );
    for strategy in concur::strategies() {
        text.push('\n');
        text.push_str(&guidance_text(strategy, is_wide));
    }
    text
}

/// Returns the text before the first colon.
fn first_clause(text: &str) -> &str {
    text.split(':').next().unwrap_or(text)
}

fn quorum_sizes(strategy: &Strategy, phase: Phase) -> String {
    format_per_voter_count(|voters| (strategy.quorums)(ReplicaSet::first(voters)).size(phase))
}

fn format_per_voter_count(value_for: impl Fn(usize) -> usize) -> String {
    VOTER_COUNTS.map(|voters| value_for(voters).to_string()).join(" ")
}

pub(crate) fn guidance_text(strategy: &Strategy, is_wide: bool) -> String {
    let traits = &strategy.traits;
    let mut text = format!("{}, {}\n", traits.name, traits.title);
    let mut write_line = |name: &str, value: &str| {
        let _ = writeln!(text, "  {name:<9} {value}");
    };
    write_line("choose", traits.choose);
    write_line("avoid", traits.avoid);
    if let Some(variant) = concur::DecisionMaking(*strategy).with_direct_votes().filter(|_| !strategy.has_direct_votes()) {
        write_line("variant", &format!("{}, if {}", variant.0.traits.name, variant.0.traits.choose));
    }
    if is_wide {
        write_line("quorums", traits.quorums);
        write_line("delays", traits.delays);
        write_line("reads", traits.reads);
        write_line("paper", traits.paper);
    }
    text
}

/// Finds a strategy by name or title, ignoring case and separators.
pub(crate) fn find(name: &str) -> Option<Strategy> {
    let normalize = |text: &str| text.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase();
    concur::all_strategies()
        .iter()
        .copied()
        .find(|strategy| [strategy.traits.name, strategy.traits.title].map(normalize).contains(&normalize(name)))
}
