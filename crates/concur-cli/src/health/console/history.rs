//! [`History`] keeps the last hour of each client region's latency, and the elections and moves that successive surveys reveal.

use super::html::{element, table, text};
use super::overview::{Namespace, Requests, WINDOW};
use concur_charts::console::LatencyHistory;
use concur_charts::{Line, Palette, Picture, Unit};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, SystemTime};

const SPAN: Duration = Duration::from_secs(3600);
/// A survey covers at least this period, so a region has at most 400 samples.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_secs(WINDOW.as_secs() - 1);
/// Clients choose their regions' names. A further region is plotted only if it has a node.
const REGIONS_MAX: usize = 16;
/// A further event replaces the oldest.
const EVENTS_MAX: usize = 200;
const LISTED_EVENTS_MAX: usize = 10;

/// Its times are from the wall clock, which keeps running while a laptop sleeps.
#[derive(Default)]
pub(super) struct History {
    samples: BTreeMap<String, Vec<Sample>>,
    /// The newest is first.
    events: VecDeque<Event>,
    placements: BTreeMap<String, Placement>,
}

struct Sample {
    time: SystemTime,
    /// Of writes and of reads, if there were any.
    p99_ms: [Option<f64>; 2],
}

/// The changes of one kind that one survey has revealed.
struct Event {
    time: SystemTime,
    /// `election` or `move`, which is both its label and its CSS class.
    label: &'static str,
    description: String,
}

/// A namespace's voters, and its last known leader.
#[derive(Default)]
struct Placement {
    epoch: u64,
    leader: String,
    voters: String,
}

impl History {
    /// `node_regions` are the regions that have a node.
    pub(super) fn record(&mut self, now: SystemTime, namespaces: &[Namespace], node_regions: &[&str]) {
        self.samples.values_mut().for_each(|samples| samples.retain(|sample| age(now, sample.time).is_some()));
        self.samples.retain(|_, samples| !samples.is_empty());
        self.record_latencies(now, namespaces, node_regions);
        self.record_events(now, namespaces);
    }

    fn record_latencies(&mut self, now: SystemTime, namespaces: &[Namespace], node_regions: &[&str]) {
        let mut totals = BTreeMap::<&str, Requests>::new();
        for (region, requests) in namespaces.iter().flat_map(|namespace| &namespace.clients) {
            totals.entry(region).or_default().add(requests);
        }

        for (region, total) in totals {
            let has_room = self.samples.len() < REGIONS_MAX || self.samples.contains_key(region);
            if !has_room && !node_regions.contains(&region) {
                continue;
            }
            let samples = self.samples.entry(region.into()).or_default();
            if samples.last().is_none_or(|last| last.time + SAMPLE_INTERVAL_MIN <= now) {
                let p99_ms = [total.writes, total.reads].map(|latencies| (latencies.count > 0).then(|| latencies.quantile_ms(0.99)));
                samples.push(Sample { time: now, p99_ms });
            }
        }
    }

    fn record_events(&mut self, now: SystemTime, namespaces: &[Namespace]) {
        let mut previous = std::mem::take(&mut self.placements);
        let (mut elections, mut moves) = (Vec::new(), Vec::new());
        for namespace in namespaces {
            let (name, old) = (namespace.name, previous.remove(namespace.name).unwrap_or_default());
            let leader = if namespace.leader.is_empty() { &old.leader } else { namespace.leader };
            let voters = Vec::from_iter(BTreeSet::from_iter(namespace.voters.iter().copied())).join(", ");

            if !old.leader.is_empty() && leader != old.leader {
                // A transfer of leadership begins an epoch, and an election does not.
                let changes = if namespace.epoch == old.epoch { &mut elections } else { &mut moves };
                changes.push(format!("{leader} leads {name} instead of {}", old.leader));
            }
            if !old.voters.is_empty() && voters != old.voters && namespace.epoch > old.epoch {
                moves.push(format!("the voters of {name} become {voters}"));
            }
            self.placements.insert(name.into(), Placement { epoch: namespace.epoch, leader: leader.into(), voters });
        }

        for (label, changes) in [("election", elections), ("move", moves)] {
            let description = match changes.len() {
                0 => continue,
                1..=3 => changes.join("; "),
                count => format!("{}; and {} more", changes[..3].join("; "), count - 3),
            };
            self.events.push_front(Event { time: now, label, description });
        }
        self.events.truncate(EVENTS_MAX);
    }

    pub(super) fn render(&self, now: SystemTime) -> String {
        let age_min = |time| Some(age(now, time)?.as_secs_f64() / 60.0);
        let events = Vec::from_iter(self.events.iter().filter_map(|it| Some((age_min(it.time)?, it.label, it.description.clone()))));
        let sample_ages = self.samples.values().flatten().filter_map(|sample| age_min(sample.time));
        let oldest_min = sample_ages.chain(events.iter().map(|event| event.0)).fold(0.0, f64::max);
        let span_min = [3.0, 15.0].into_iter().find(|span_min| oldest_min <= *span_min).unwrap_or(60.0);

        let plot = |(index, title): (usize, &'static str)| {
            let line = |(region, samples): (&String, &Vec<Sample>)| {
                let points = samples.iter().filter_map(|sample| age_min(sample.time).zip(sample.p99_ms[index]));
                Line::new(if region.is_empty() { "no region" } else { region }, points)
            };
            let lines = Vec::from_iter(self.samples.iter().map(line));
            let palette = Palette::new(lines.iter().map(|line| line.name.clone()));
            let picture = LatencyHistory { title, span_min, gap_min: 1.75 * WINDOW.as_secs_f64() / 60.0, lines, events: events.clone() };
            let [wide, narrow] = [1100, 368].map(|width| picture.draw(width, &palette));
            format!("<div class=\"large\">{wide}</div><div class=\"small\">{narrow}</div>")
        };
        let rows = events.iter().take(LISTED_EVENTS_MAX).map(|(age_min, label, description)| {
            let age = Unit::Milliseconds.text((age_min * 60.0).round().max(1.0) * 1e3);
            vec![text(format!("{age} ago")), element("b", label, label), text(description)]
        });
        format!(
            "<h1>The last hour</h1><figure>{}<figcaption>Latency by client region, for all namespaces, since the console started. A circle \
             marks an election, and a square a move. A line breaks where no successful request was measured.</figcaption></figure>{}",
            ["Writes, p99", "Reads, p99"].into_iter().enumerate().map(plot).collect::<String>(),
            table(&["Noticed", "Event", "Change"], rows)
        )
    }
}

/// `None` for a time outside the last hour, which includes the future after the clock is set back.
fn age(now: SystemTime, time: SystemTime) -> Option<Duration> {
    now.duration_since(time).ok().filter(|age| *age < SPAN)
}
