//! The figures for the inputs: the resolved scenario and its round trips.

use crate::model::candidate::Candidate;
use crate::model::objective::objective_noun;
use crate::model::search_space::{SearchSpace, describe_quorums};
use crate::model::text::{format_latency, format_percent, join_list, to_ms};
use crate::search::comparison::Comparison;
use concur::{Execution, Fanout, RoundTripSource};
use concur_base::helpers::pluralise;
use concur_charts::{Inputs, RoundTripTable, Row, Unit};

impl Comparison<'_> {
    /// The resolved scenario, with its defaults.
    pub fn inputs(&self) -> Inputs {
        let (space, region_table) = (&self.space, &self.space.places);
        let describe_region = |name: &String| match concur_regions::find(name) {
            Some(describe_region) if describe_region.id != name => format!("{name} ({}, {})", describe_region.provider, describe_region.id),
            Some(describe_region) => {
                format!("{name} ({}, {})", describe_region.provider, describe_region.aliases.first().unwrap_or(&describe_region.country))
            }
            None => concur_regions::places::find(name).map_or(name.clone(), |place| format!("{name} ({})", place.country)),
        };
        let strategies = join_list(space.strategies.iter().map(|strategy| strategy.0.traits.title), "or");
        let replica_counts = join_list(space.counts.iter().map(usize::to_string), "or");
        let losses =
            space.losses.iter().map(|lost| format!("the loss of {}", region_table.join_names(&space.narrow_loss(lost, &[]), "and")));
        let losses: Vec<String> =
            if space.losses.len() > 2 && space.losses.iter().map(|lost_regions| &lost_regions[..]).eq(space.regions.chunks(1)) {
                vec!["the loss of any one region".into()]
            } else {
                losses.collect()
            };
        let goals = [
            space.needs_only_zones().then(|| "survive the loss of an availability zone".into()),
            space.goals.write_latency.map(|goal| format!("writes within {} in every region", format_latency(to_ms(goal)))),
            (space.goals.regions_lost > 0).then(|| format!("survive the loss of {}", pluralise(space.goals.regions_lost, "region"))),
        ];
        let bandwidths = space.scenario.bandwidths.iter().map(|link| {
            let between = link.between.as_ref().map_or("regions".into(), |(a, b)| format!("{a} and {b}"));
            format!("{} Mbit/s between {between}", link.bits_per_second as f64 / 1e6)
        });
        let join_or = |parts: Vec<String>, fallback: &str| if parts.is_empty() { fallback.into() } else { parts.join("; ") };
        let mut entries = vec![
            ("Regions".into(), join_list(region_table.names.iter().map(describe_region), "and")),
            ("Clients".into(), describe_clients(space)),
            ("Workload".into(), describe_workload(space)),
            ("Candidates".into(), format!("{strategies}; {replica_counts} replicas in {}", region_table.join_names(&space.regions, "or"))),
            (
                "Failures".into(),
                join_or(losses.into_iter().chain(space.other_faults.iter().map(|fault| fault.describe(region_table))).collect(), "none"),
            ),
            ("Objective".into(), format!("the {}", objective_noun(space.objective()))),
            ("Goals".into(), join_or(goals.into_iter().flatten().collect(), "none")),
            ("Bandwidth".into(), join_or(bandwidths.collect(), "unlimited")),
            ("Consensus".into(), describe_consensus(space, &self.best().ranked.candidate)),
            ("Settings".into(), self.describe_settings()),
        ];
        for assignment in self.assignments.iter().filter(|assignment| !assignment.is_implicit) {
            let own_space = &assignment.space;
            let own_topics = describe_topics(own_space, &assignment.result.ranked.candidate);
            let default_topics = describe_topics(space, &self.best().ranked.candidate);
            let mut differences = Vec::from_iter(own_topics.into_iter().filter(|topic| !default_topics.contains(topic)));
            differences.extend((!own_space.jurisdiction.is_empty()).then(|| format!("jurisdiction {}", own_space.jurisdiction)));
            differences.push(if differences.is_empty() { "as above" } else { "otherwise as above" }.into());
            entries.push((format!("Namespace {}", own_space.namespace), differences.join("; ")));
        }
        Inputs { entries }
    }

    /// The settings of the recommended system that the simulator reads.
    fn describe_settings(&self) -> String {
        let concur::System { timeouts, limits, .. } = self.system();
        format!(
            "a heartbeat of {}, an election timeout of {}, a request timeout of {}, `batches_in_flight_max = {}`, `pending_commands_max = {}`",
            format_latency(to_ms(timeouts.heartbeat)),
            format_latency(to_ms(timeouts.election)),
            format_latency(to_ms(timeouts.request)),
            limits.batches_in_flight_max,
            limits.pending_commands_max
        )
    }

    /// The round trips between all regions, with the estimates marked.
    pub fn round_trips(&self) -> RoundTripTable {
        let space = &self.space;
        let sources = space.places.sources(&space.scenario.system.links).into_iter();
        RoundTripTable {
            rows: space.places.names.iter().zip(&space.rtt_ms).map(|(name, row)| Row::new(name, row.iter().copied())).collect(),
            estimated_cells: sources
                .filter(|(.., source)| matches!(source, RoundTripSource::Estimated { .. }))
                .map(|(a, b, _)| (a, b))
                .collect(),
            sources: self.round_trip_sources().unwrap_or_default(),
        }
    }
}

/// The inputs in which namespaces may differ.
fn describe_topics(space: &SearchSpace<'_>, candidate: &Candidate) -> [String; 3] {
    [describe_clients(space), describe_workload(space), describe_consensus(space, candidate)]
}

/// The quorums, the volume and the execution with which a candidate was simulated.
fn describe_consensus(space: &SearchSpace<'_>, candidate: &Candidate) -> String {
    let quorums = if candidate.quorums.is_none() { "the strategy's own quorums".into() } else { describe_quorums(candidate.quorum_rule()) };
    let volume = match space.volume.fanout() {
        Fanout::Broadcast => "messages to all voters",
        Fanout::Thrifty => "messages to the nearest quorum first (`thrifty`)",
    };
    let execution = match space.execution {
        Execution::OnCommit => "replies on commit",
        Execution::Everywhere => "replies once every connected member has applied the write (`everywhere`)",
    };
    format!("{quorums}, {volume}, {execution}")
}

fn describe_clients(space: &SearchSpace<'_>) -> String {
    join_list(space.clients.iter().map(|&(region, share)| format!("{} in {}", format_percent(share), space.places.names[region])), "and")
}

fn describe_workload(space: &SearchSpace<'_>) -> String {
    let workload = &space.workload;
    let mut parts = vec![
        workload
            .rate
            .map_or(format!("{} in a closed loop", concur_charts::Unit::Of("clients".into()).text(workload.clients as f64)), |rate| {
                format!("{rate} operations a second")
            }),
        if workload.reads > 0.0 {
            format!("{} reads ({})", format_percent(workload.reads), workload.read_level())
        } else {
            "only writes".into()
        },
        format!("a conflict rate of {}", format_percent(workload.conflict_rate())),
        format!("values of {}", Unit::Bytes.text(workload.value_bytes as f64)),
        workload.api.map_or("either API".into(), |api| format!("the {} API", api.name())),
    ];
    parts.extend(
        (workload.shared_keys() > 0)
            .then(|| format!("{} with a skew of {}", pluralise(workload.shared_keys(), "shared key"), workload.skew)),
    );
    parts.extend(workload.required_features.iter().map(|feature| format!("needs {}", feature.name())));
    parts.join(", ")
}
