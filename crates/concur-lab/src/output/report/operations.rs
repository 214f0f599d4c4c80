//! The figures for single operations in the recommended system: the messages of one write, and reads by level.

use crate::model::text::{format_latency, to_ms};
use crate::model::trial::{Conditions, build_load};
use crate::search::comparison::Comparison;
use crate::search::successive_halving::SearchError;
use concur::Level;
use concur_charts::{Message, ReadLevels, RegionReads, SequenceDiagram};
use concur_simulator::load::{Clients, Cost, Load, MessageRecord, run};
use std::time::Duration;

/// About how many reads of each level and region are measured.
const READS_PER_SERIES: f64 = 30.0;

impl Comparison<'_> {
    /// The messages of one write from the region with most clients.
    ///
    /// # Errors
    ///
    /// Fails if the simulator rejects the run.
    pub fn sequence_diagram(&self) -> Result<SequenceDiagram, SearchError> {
        let (space, candidate) = (&self.space, &self.best().ranked.candidate);
        let client_region = space.clients.iter().rev().max_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(client_region, _)| *client_region);
        let load_result = run(&Load {
            clients: vec![Clients::at(client_region, 1)],
            observers: Vec::new(),
            cost: Cost::default(),
            bandwidths: Vec::new(),
            jitter: Duration::ZERO,
            warm_up: (space.diameter(candidate) * 4).max(Duration::from_millis(10)),
            answers_max: 1,
            record: true,
            ..build_load(space, candidate, &Conditions::of(space), self.runner.first_seed)
        })?;
        let names: Vec<String> = candidate.replicas.iter().map(|region| space.places.names[*region].clone()).collect();
        let diagram = SequenceDiagram { strategy: self.label(self.best()), replicas: names.clone(), ..SequenceDiagram::default() };
        let Some(answer) = load_result.answers.first() else { return Ok(diagram) };
        // Times are subtracted in whole nanoseconds: the first message leaves at the very moment at which the write arrives.
        let access_delay = space.places.round_trips[client_region][candidate.replicas[answer.by]] / 2;
        let (arrived_at, replied_at) = (answer.asked + access_delay, (answer.asked + answer.took).saturating_sub(access_delay));
        let message = |record: &MessageRecord| Message {
            kind: record.what.clone(),
            text: format!(
                "{} from {} to {}, {} bytes, {} in transit",
                record.what,
                names[record.from],
                names[record.to],
                record.bytes,
                format_latency(to_ms(record.arrived - record.left))
            ),
            from: record.from,
            to: record.to,
            sent_ms: to_ms(record.left - arrived_at),
            received_ms: to_ms(record.arrived - arrived_at),
        };
        let messages = load_result.messages.iter().filter(|record| (arrived_at..=replied_at).contains(&record.left)).map(message).collect();
        Ok(SequenceDiagram { client_at: answer.by, answered_ms: Some(to_ms(replied_at.saturating_sub(arrived_at))), messages, ..diagram })
    }

    /// Latency and staleness of reads in each region, in the recommended system under the scenario's workload.
    ///
    /// # Errors
    ///
    /// Fails if the simulator rejects the run.
    pub fn read_levels(&self) -> Result<ReadLevels, SearchError> {
        let (space, candidate) = (self.space(), &self.best().ranked.candidate);
        // Long enough for the slowest region to get many replies.
        let slowest_ms = space.clients.iter().map(|(client_region, _)| space.write_ms(candidate, *client_region, &[])).fold(0.0, f64::max);
        let duration = Duration::from_secs_f64((slowest_ms.max(self.best().quantile_ms(0.5)) / 1e3 * 10.0).clamp(0.1, 200.0));
        let conditions = Conditions { lasts: duration, answers_max: usize::MAX, ..Conditions::of(space) };
        let mut load = Load { staleness_bound: None, ..build_load(space, candidate, &conditions, self.runner.first_seed) };
        // Two readers join in each region, at a fixed rate so that the fast one adds little load.
        let first_reader: usize = load.clients.iter().map(|clients| clients.count).sum();
        let rate = Some(READS_PER_SERIES / duration.as_secs_f64());
        for &(client_region, _) in &space.clients {
            load.clients.extend([Level::Strong, Level::Eventual].map(|level| Clients {
                rate,
                reads: 1.0,
                level,
                ..Clients::at(client_region, 1)
            }));
        }
        let load_result = run(&load)?;
        let median_ms = |reader: usize| {
            let mut latencies: Vec<_> =
                load_result.answers.iter().filter(|answer| answer.client == first_reader + reader).map(|answer| answer.took).collect();
            latencies.sort_unstable();
            latencies.get(latencies.len() / 2).copied().map_or(f64::NAN, to_ms)
        };
        // The search has measured the scenario's own level with more samples, and the verdict quotes those.
        let searched_ms = |region: usize, is_strong: bool| {
            let level = space.workload.read_level();
            let is_own_level = is_strong == (level == Level::Strong) && !matches!(level, Level::Bounded(_));
            let reads = self.best().distribution(|sample| sample.is_read && sample.place == region);
            (is_own_level && !reads.is_empty()).then(|| reads.quantile_ms(0.5))
        };
        let region = |(region_position, &(client_region, _)): (usize, &(usize, f64))| RegionReads {
            name: space.places.names[client_region].clone(),
            strong_ms: searched_ms(client_region, true).unwrap_or_else(|| median_ms(2 * region_position)),
            local_ms: searched_ms(client_region, false).unwrap_or_else(|| median_ms(2 * region_position + 1)),
            stale_ms: space.staleness_ms(candidate, client_region),
        };
        let caption = format!(
            "Medians with {}; weaker is eventual. Staleness is estimated, and grows with load and faults.",
            self.label(self.best())
        );
        Ok(ReadLevels { regions: space.clients.iter().enumerate().map(region).collect(), caption })
    }
}
