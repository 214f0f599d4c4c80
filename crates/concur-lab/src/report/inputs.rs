//! The pictures of the inputs and the placement: the scenario as it was understood, its round trips, and the map.

use crate::comparison::Comparison;
use crate::setting::Setting;
use crate::text::{counted, list, ms, percent, time};
use concur::{RoundTripSource, regions};
use concur_core::{Delay, Phase};
use concur_viz::{Inputs, Map, RoundTripTable, Row, Site, Unit};

impl Comparison<'_> {
    /// The clients, the replicas, the leader and the nearest quorum of each region.
    pub fn map(&self) -> Map {
        let (setting, candidate) = (&self.setting, &self.best().ranked.candidate);
        let replicas = &candidate.replicas;
        let voters = match candidate.strategy.0.traits.delay {
            Delay::Fast => candidate.quorum_system().size(Phase::Fast),
            _ => candidate.quorum_system().size(Phase::Accept),
        };
        let site = |(place, name): (usize, &String)| {
            let clients = setting.clients.iter().find(|(known, _)| *known == place).map_or(0.0, |(_, share)| *share);
            let leader = candidate.leader_region().filter(|_| candidate.strategy.0.traits.delay == Delay::Leader);
            let coordinator = leader.unwrap_or(replicas[setting.nearest_replica(replicas, &[], place).1]);
            let mut quorum = replicas.clone();
            quorum.sort_by_key(|&region| (region != coordinator, setting.places.round_trips[coordinator][region]));
            quorum.truncate(voters);
            quorum.dedup();
            Site {
                name: name.clone(),
                position: regions::find(name).map(|region| (region.latitude, region.longitude)),
                clients,
                replicas: replicas.iter().filter(|region| **region == place).count(),
                leads: candidate.leader_region() == Some(place),
                coordinator: (clients > 0.0).then_some(coordinator),
                quorum,
            }
        };
        Map { strategy: candidate.name().into(), sites: setting.places.names.iter().enumerate().map(site).collect() }
    }

    /// The scenario as it was understood, with its defaults.
    pub fn inputs(&self) -> Inputs {
        let (setting, places) = (&self.setting, &self.setting.places);
        let region = |name: &String| match regions::find(name) {
            Some(region) if region.id != name => format!("{name} ({}, {})", region.provider, region.id),
            Some(region) => format!("{name} ({}, {})", region.provider, region.aliases.first().unwrap_or(&region.country)),
            None => name.clone(),
        };
        let strategies = list(setting.strategies.iter().map(|strategy| strategy.0.traits.title), "or");
        let counts = list(setting.counts.iter().map(usize::to_string), "or");
        let losses = setting.losses.iter().map(|lost| format!("the loss of {}", places.list(lost, "and")));
        let losses: Vec<String> = if setting.losses.len() > 2 && setting.losses.iter().map(|lost| &lost[..]).eq(setting.regions.chunks(1)) {
            vec!["the loss of any one region".into()]
        } else {
            losses.collect()
        };
        let goals = [
            setting.goals.write_latency.map(|goal| format!("writes within {} in every region", time(ms(goal)))),
            (setting.goals.regions_lost > 0).then(|| format!("survive the loss of {}", counted(setting.goals.regions_lost, "regions"))),
        ];
        let bandwidths = setting.scenario.bandwidths.iter().map(|link| {
            let between = link.between.as_ref().map_or("regions".into(), |(a, b)| format!("{a} and {b}"));
            format!("{} Mbit/s between {between}", link.bits_per_second as f64 / 1e6)
        });
        let or_else = |parts: Vec<String>, none: &str| if parts.is_empty() { none.into() } else { parts.join("; ") };
        let mut entries = vec![
            ("Regions".into(), list(places.names.iter().map(region), "and")),
            ("Clients".into(), clients(setting)),
            ("Workload".into(), workload(setting)),
            ("Candidates".into(), format!("{strategies}; {counts} replicas in {}", places.list(&setting.regions, "or"))),
            ("Failures".into(), or_else(losses.into_iter().chain(setting.harms.iter().map(|fault| fault.says(places))).collect(), "none")),
            ("Goals".into(), or_else(goals.into_iter().flatten().collect(), "none")),
            ("Bandwidth".into(), or_else(bandwidths.collect(), "unlimited")),
            ("Settings".into(), self.settings()),
        ];
        for setting in self.assignments.iter().filter(|assignment| !assignment.is_added).map(|assignment| &assignment.setting) {
            let jurisdiction =
                if setting.jurisdiction.is_empty() { String::new() } else { format!("; jurisdiction {}", setting.jurisdiction) };
            entries
                .push((format!("Namespace {}", setting.namespace), format!("{}; {}{jurisdiction}", clients(setting), workload(setting))));
        }
        Inputs { entries }
    }

    /// The settings of the recommended system that the simulator reads.
    fn settings(&self) -> String {
        let concur::System { timeouts, limits, network, .. } = self.system();
        let is_thrifty = matches!(network, concur::Network::Stream { volume: concur::Volume::Thrifty, .. });
        format!(
            "a heartbeat of {}, an election timeout of {}, `batches_in_flight_max = {}`, `pending_commands_max = {}`, messages to {}",
            time(ms(timeouts.heartbeat)),
            time(ms(timeouts.election)),
            limits.batches_in_flight_max,
            limits.pending_commands_max,
            if is_thrifty { "a quorum" } else { "all voters" }
        )
    }

    /// The round trips between all regions, with the estimates marked.
    pub fn round_trips(&self) -> RoundTripTable {
        let setting = &self.setting;
        let sources = setting.places.sources(&setting.scenario.system.links).into_iter();
        RoundTripTable {
            rows: setting.places.names.iter().zip(&setting.ms).map(|(name, row)| Row::new(name, row.iter().copied())).collect(),
            estimated: sources.filter(|(.., source)| matches!(source, RoundTripSource::Estimated { .. })).map(|(a, b, _)| (a, b)).collect(),
            sources: self.round_trip_sources().unwrap_or_default(),
        }
    }
}

fn clients(setting: &Setting<'_>) -> String {
    list(setting.clients.iter().map(|&(place, share)| format!("{} in {}", percent(share), setting.places.names[place])), "and")
}

fn workload(setting: &Setting<'_>) -> String {
    let workload = &setting.workload;
    let mut parts = vec![
        workload
            .rate
            .map_or(format!("{} in a closed loop", counted(workload.clients, "clients")), |rate| format!("{rate} operations a second")),
        if workload.reads > 0.0 { format!("{} reads ({})", percent(workload.reads), workload.read_level()) } else { "only writes".into() },
        format!("a conflict rate of {}", percent(workload.conflict_rate())),
        format!("values of {}", Unit::Bytes.text(workload.value_bytes as f64)),
        workload.api.map_or("either API".into(), |api| format!("the {} API", api.name())),
    ];
    parts.extend(workload.needs.iter().map(|feature| format!("needs {}", feature.name())));
    parts.join(", ")
}
