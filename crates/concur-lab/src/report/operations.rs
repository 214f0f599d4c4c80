//! The pictures of single operations in the recommended system: the messages of one write, and reads by level.

use crate::comparison::Comparison;
use crate::successive_halving::SearchError;
use crate::text::{ms, time};
use crate::trial::{Conditions, load};
use concur::Level;
use concur_sim::load::{Clients, Cost, Load, MessageRecord, run};
use concur_viz::{Message, ReadLevels, RegionReads, SequenceDiagram};
use std::time::Duration;

/// About how many reads of each level and region are measured.
const READS: f64 = 30.0;

impl Comparison<'_> {
    /// The messages of one write from the region with most clients.
    ///
    /// # Errors
    /// If the simulator refuses the run.
    pub fn lanes(&self) -> Result<SequenceDiagram, SearchError> {
        let (setting, candidate) = (&self.setting, &self.best().ranked.candidate);
        let place = setting.clients.iter().rev().max_by(|a, b| a.1.total_cmp(&b.1)).map_or(0, |(place, _)| *place);
        let measured = run(&Load {
            clients: vec![Clients::at(place, 1)],
            cost: Cost::default(),
            bandwidths: Vec::new(),
            jitter: Duration::ZERO,
            warm_up: (setting.diameter(candidate) * 4).max(Duration::from_millis(10)),
            answers_max: 1,
            record: true,
            ..load(setting, candidate, &Conditions::of(setting), self.runner.seed)
        })?;
        let names: Vec<String> = candidate.replicas.iter().map(|region| setting.places.names[*region].clone()).collect();
        let lanes = SequenceDiagram { strategy: candidate.name().into(), replicas: names.clone(), ..SequenceDiagram::default() };
        let Some(answer) = measured.answers.first() else { return Ok(lanes) };
        // Times are subtracted in whole nanoseconds: the first message leaves at the very moment at which the write arrives.
        let access_delay = setting.places.round_trips[place][candidate.replicas[answer.by]] / 2;
        let (arrives, answered) = (answer.asked + access_delay, (answer.asked + answer.took).saturating_sub(access_delay));
        let message = |sent: &MessageRecord| Message {
            kind: sent.what.clone(),
            text: format!(
                "{} from {} to {}, {} bytes, {} in transit",
                sent.what,
                names[sent.from],
                names[sent.to],
                sent.bytes,
                time(ms(sent.arrived - sent.left))
            ),
            from: sent.from,
            to: sent.to,
            sent_ms: ms(sent.left - arrives),
            received_ms: ms(sent.arrived - arrives),
        };
        let messages = measured.messages.iter().filter(|sent| (arrives..=answered).contains(&sent.left)).map(message).collect();
        Ok(SequenceDiagram { client_at: answer.by, answered_ms: Some(ms(answered.saturating_sub(arrives))), messages, ..lanes })
    }

    /// Latency and staleness of reads in each region, in the recommended system under the scenario's workload.
    ///
    /// # Errors
    /// If the simulator refuses the run.
    pub fn levels(&self) -> Result<ReadLevels, SearchError> {
        let (setting, candidate) = (self.setting(), &self.best().ranked.candidate);
        // Long enough for the slowest region to be answered many times.
        let slowest_ms = setting.clients.iter().map(|(place, _)| setting.write_ms(candidate, *place, &[])).fold(0.0, f64::max);
        let lasts = Duration::from_secs_f64((slowest_ms.max(self.best().quantile_ms(0.5)) / 1e3 * 10.0).clamp(0.1, 200.0));
        let conditions = Conditions { lasts, answers_max: usize::MAX, ..Conditions::of(setting) };
        let mut load = Load { staleness_bound: None, ..load(setting, candidate, &conditions, self.runner.seed) };
        // Two readers join in each region, at a fixed rate so that the fast one adds little load.
        let first: usize = load.clients.iter().map(|clients| clients.count).sum();
        let rate = Some(READS / lasts.as_secs_f64());
        for &(place, _) in &setting.clients {
            load.clients.extend([Level::Strong, Level::Eventual].map(|level| Clients { rate, reads: 1.0, level, ..Clients::at(place, 1) }));
        }
        let measured = run(&load)?;
        let median_ms = |reader: usize| {
            let mut latencies: Vec<_> =
                measured.answers.iter().filter(|answer| answer.client == first + reader).map(|answer| answer.took).collect();
            latencies.sort_unstable();
            latencies.get(latencies.len() / 2).copied().map_or(f64::NAN, ms)
        };
        let region = |(number, &(place, _)): (usize, &(usize, f64))| RegionReads {
            name: setting.places.names[place].clone(),
            strong_ms: median_ms(2 * number),
            local_ms: median_ms(2 * number + 1),
            stale_ms: setting.staleness_ms(candidate, place),
        };
        let caption = format!(
            "Weaker: eventual; causal, monotonic and read-your-writes while a client stays with its replica; bounded while such reads \
             come often and the bound is a few strong reads long. Latency is the simulated median with {}. Staleness is estimated from \
             distances; load and faults add to it, and only bounded limits it.",
            candidate.name()
        );
        Ok(ReadLevels { regions: setting.clients.iter().enumerate().map(region).collect(), caption })
    }
}
