//! `concur strategies`: lists the registered strategies.

use crate::exit::Outcome;
use crate::output::{OutputArgs, Table};
use clap::Args;
use concur_core::{Family, Ordering, Phase, ReplicaSet, Strategy};
use serde_json::{Value, json};
use std::fmt::Write;

/// List the strategies (consensus protocols), their properties and when to choose each
#[derive(Debug, Args)]
pub(crate) struct Strategies {
    #[command(flatten)]
    output: OutputArgs,
}

impl Strategies {
    pub(crate) fn run(self) -> Outcome {
        let value = Value::Array(concur::registry().iter().map(strategy_json).collect());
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

fn strategy_json(strategy: &Strategy) -> Value {
    let traits = &strategy.traits;
    let sizes = VOTER_COUNTS.map(|voters| {
        let quorums = (strategy.quorums)(ReplicaSet::first(voters));
        json!({
            "voters": voters,
            "prepare": quorums.size(Phase::Prepare),
            "accept": quorums.size(Phase::Accept),
            "fast": if traits.family == Family::Optimistic { json!(quorums.size(Phase::Fast)) } else { Value::Null },
            "failures_survived": quorums.tolerates(),
        })
    });
    json!({
        "name": traits.name,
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
fn strategies_text(wide: bool) -> String {
    let mut table = Table::new(&["NAME", "FAMILY", "ORDER", "LEADER", "QUORUM", "FAST", "SURVIVES", "DELAYS", "READS"]);
    for strategy in concur::registry() {
        let traits = &strategy.traits;
        let fast = if traits.family == Family::Optimistic { quorum_sizes(strategy, Phase::Fast) } else { "-".into() };
        let leader = if traits.has_leader { "one" } else { "none" };
        table.row([
            traits.name.to_owned(),
            family_name(traits.family).to_owned(),
            order_name(traits.order).to_owned(),
            leader.to_owned(),
            quorum_sizes(strategy, Phase::Accept),
            fast,
            format_per_voter_count(|voters| (strategy.quorums)(ReplicaSet::first(voters)).tolerates()),
            first_clause(traits.delays).to_owned(),
            first_clause(traits.reads).to_owned(),
        ]);
    }
    let sizes = format_per_voter_count(|voters| voters);
    let mut text = format!(
        "{}\nQUORUM, FAST (one-round-trip quorum) and SURVIVES (failures tolerated) are for {sizes} voters. DELAYS counts message delays \
         until a client at a replica gets its reply.\n",
        table.text()
    );
    for strategy in concur::registry() {
        text.push('\n');
        text.push_str(&guidance_text(strategy, wide));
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

fn guidance_text(strategy: &Strategy, wide: bool) -> String {
    let traits = &strategy.traits;
    let mut text = format!("{}, {}\n", traits.name, traits.title);
    let mut line = |name: &str, value: &str| {
        let _ = writeln!(text, "  {name:<9} {value}");
    };
    line("choose", traits.choose);
    line("avoid", traits.avoid);
    if wide {
        line("quorums", traits.quorums);
        line("delays", traits.delays);
        line("reads", traits.reads);
        line("paper", traits.paper);
    }
    text
}

/// Finds a strategy by name or title, ignoring case and separators.
pub(crate) fn find(name: &str) -> Option<Strategy> {
    let normalize = |text: &str| text.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase();
    concur::registry()
        .iter()
        .copied()
        .find(|strategy| [strategy.traits.name, strategy.traits.title].map(normalize).contains(&normalize(name)))
}
