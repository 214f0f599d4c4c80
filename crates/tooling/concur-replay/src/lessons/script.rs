//! `Script` is the common base of all lessons: a small cluster that has warmed up, ways to wait for an event, and the captions.

use super::dependencies::narrate_dependencies;
use super::labels::Labels;
use super::message_text::simplify_message;
use super::narration::{Detail, narrate, narrate_log_changes};
use crate::details::{DetailsChange, list_changes};
use crate::explanations::{background_kinds, ballot_name};
use crate::format::{format_millis, join_list};
use crate::page::{Caption, Page, Panel, paragraph};
use crate::window::Window;
use concur_base::{Level, Strategy};
use concur_simulator::{Observation, ObservationKind, ReplicaView, Schedule, ScriptedRun, Violation};
use std::time::Duration;

/// How long a cluster runs before its lesson begins, so that its first election is over.
pub(super) const WARM_UP: Duration = Duration::from_secs(12);
pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_millis(600);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(150);
const SYNC_LATENCY: Duration = Duration::from_millis(4);
/// How many seeds are tried when a lesson needs a certain outcome of random timeouts.
pub(super) const SEEDS_MAX: u64 = 40;
/// How long a script waits for any one event.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a lesson could not be written.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LessonError {
    /// A custom script has an impossible step, or exceeds a limit.
    #[error("{0}")]
    Invalid(String),
    /// A checker found a violation.
    #[error("a lesson on {strategy} failed a check ({violation}); `concur check --strategy {strategy}` tests the protocol")]
    Violation {
        /// The strategy's name.
        strategy: &'static str,
        /// The violation.
        violation: Violation,
    },
    /// An event that the script needs did not happen.
    #[error("a lesson on {strategy} timed out waiting for {event}; `concur check --strategy {strategy}` tests the protocol")]
    Timeout {
        /// The strategy's name.
        strategy: &'static str,
        /// The missing event.
        event: &'static str,
    },
}

/// A lesson before it is rendered.
pub(super) struct Draft {
    pub(super) file_name: String,
    pub(super) title: String,
    pub(super) introduction: String,
    pub(super) summary: String,
    pub(super) table_html: String,
    pub(super) runs: Vec<Recording>,
}

impl Draft {
    pub(super) fn render(self, navigation_html: &str) -> String {
        let (page, window) = self.into_page(navigation_html);
        page.render(&window)
    }

    /// Merges the runs into one timeline, with a panel for each.
    pub(super) fn into_page(self, navigation_html: &str) -> (Page, Window) {
        let Self { title, introduction, table_html, runs, .. } = self;
        let (mut panels, mut timeline) = (Vec::new(), Vec::new());
        for (panel, Recording { title, strategy, replicas, observations, details, captions }) in runs.into_iter().enumerate() {
            timeline.extend(observations.into_iter().map(|observation| Observation { group: Some(panel), ..observation }));
            panels.push(Panel {
                title,
                machines: replicas,
                captions,
                details,
                election_timeout_max: ELECTION_TIMEOUT * 2,
                ballot_name: ballot_name(strategy),
                background_kinds: background_kinds(strategy),
            });
        }
        timeline.sort_by_key(|observation| observation.at);
        let shown_count = timeline.iter().filter(|observation| observation.at >= WARM_UP).count();
        let mut window = Window::default();
        timeline.into_iter().for_each(|observation| window.push(observation));
        window.keep_last(shown_count);
        let page = Page {
            title,
            header_html: format!("{navigation_html}{}{table_html}", paragraph("intro", &introduction)),
            panels,
            time_origin: WARM_UP,
            ..Page::default()
        };
        (page, window)
    }
}

/// A finished script.
pub(super) struct Recording {
    pub(super) title: String,
    pub(super) strategy: &'static str,
    pub(super) replicas: usize,
    pub(super) observations: Vec<Observation>,
    pub(super) details: Vec<DetailsChange>,
    pub(super) captions: Vec<Caption>,
}

/// A replica's reply to a client.
pub(super) struct Reply {
    pub(super) at: Duration,
    pub(super) node: usize,
    pub(super) result: Result<Option<String>, String>,
}

/// A cluster whose links have different delays, so that messages do not arrive at the same moment.
pub(super) fn cluster_schedule(strategy: Strategy, replicas: usize, seed: u64) -> Schedule {
    let mut schedule = Schedule::for_script(strategy, replicas, seed);
    let one_way = |from: usize, to: usize| Duration::from_millis(if from == to { 0 } else { 10 + 10 * (from + to) as u64 });
    schedule.network.one_way = (0..replicas).map(|from| (0..replicas).map(|to| one_way(from, to)).collect()).collect();
    let tuning = &mut schedule.tuning;
    (tuning.election, tuning.heartbeat, tuning.sync) = (ELECTION_TIMEOUT, HEARTBEAT_INTERVAL, (SYNC_LATENCY, SYNC_LATENCY));
    schedule
}

/// Three replicas, of which r0 leads if the strategy has a leader. Seeds are tried until r0 wins the first election, because a preferred
/// leader would add an epoch change to the logs.
pub(super) fn cluster_led_by_first(strategy: Strategy) -> Result<Schedule, LessonError> {
    cluster_led_by_first_of(strategy, 3, 1..=SEEDS_MAX, |schedule| Script::start(schedule))
}

/// Like [`cluster_led_by_first`], with any number of replicas, seeds and warm-up.
pub(super) fn cluster_led_by_first_of(
    strategy: Strategy,
    replicas: usize,
    seeds: impl Iterator<Item = u64>,
    start: fn(&Schedule) -> Result<Script<'_>, LessonError>,
) -> Result<Schedule, LessonError> {
    for seed in seeds {
        let schedule = cluster_schedule(strategy, replicas, seed);
        if !strategy.traits.has_leader || start(&schedule)?.leader()? == 0 {
            return Ok(schedule);
        }
    }
    Err(LessonError::Timeout { strategy: strategy.traits.name, event: "r0 to win an election" })
}

/// The link and disk delays of a cluster, as a sentence.
pub(super) fn describe_delays(schedule: &Schedule) -> String {
    let pairs = (0..schedule.replicas).flat_map(|from| (from + 1..schedule.replicas).map(move |to| (from, to)));
    let links = pairs.map(|(from, to)| format!("{} (r{from}–r{to})", format_millis(schedule.network.one_way[from][to])));
    format!("Messages take {}; a disk sync takes {}.", join_list(links), format_millis(schedule.tuning.sync.0))
}

pub(super) struct Script<'a> {
    schedule: &'a Schedule,
    run: ScriptedRun<'a>,
    /// The captions, each with the number of observations before it.
    captions: Vec<(usize, Caption)>,
}

impl<'a> Script<'a> {
    pub(super) fn start(schedule: &'a Schedule) -> Result<Self, LessonError> {
        let run = ScriptedRun::start(schedule).map_err(|violation| violation_error(schedule, violation))?;
        let mut script = Self { schedule, run, captions: Vec::new() };
        script.run_for(WARM_UP)?;
        Ok(script)
    }

    /// Like [`start`](Self::start), with one read at every replica during the warm-up. A replica's first read after startup waits for a
    /// quorum at every level, which is not what a cluster in use does.
    pub(super) fn start_with_reads(schedule: &'a Schedule) -> Result<Self, LessonError> {
        let warm_up = || -> Result<ScriptedRun<'a>, Violation> {
            let mut run = ScriptedRun::start(schedule)?;
            run.run_for(WARM_UP / 4)?;
            let client = run.add_client();
            for node in 0..schedule.replicas {
                run.get(client, node, 0, Level::Eventual)?;
                run.run_until(EVENT_TIMEOUT, |observation| matches!(observation.kind, ObservationKind::Reply { result: Ok(_), .. }))?;
            }
            run.run_for(WARM_UP.saturating_sub(run.now()))?;
            Ok(run)
        };
        Ok(Self { schedule, run: warm_up().map_err(|violation| violation_error(schedule, violation))?, captions: Vec::new() })
    }

    pub(super) fn now(&self) -> Duration {
        self.run.now()
    }

    /// The observations since the warm-up.
    pub(super) fn observations(&self) -> &[Observation] {
        let observations = self.run.observations();
        &observations[observations.partition_point(|observation| observation.at < WARM_UP)..]
    }

    /// A replica's latest state.
    pub(super) fn view(&self, replica: usize) -> Option<&ReplicaView> {
        self.run.observations().iter().rev().find_map(|observation| match &observation.kind {
            ObservationKind::State { node, view } if *node == replica => Some(view),
            _ => None,
        })
    }

    pub(super) fn leader(&self) -> Result<usize, LessonError> {
        let is_leader = |node: &usize| self.view(*node).is_some_and(|view| view.is_leader());
        (0..self.schedule.replicas).find(is_leader).ok_or_else(|| self.timeout_error("a leader"))
    }

    /// Adds a caption at the present moment.
    pub(super) fn add_caption(&mut self, text: impl Into<String>) {
        self.captions.push((self.run.observations().len(), Caption { at: self.now(), text: text.into() }));
    }

    /// Sends a request or injects a fault.
    pub(super) fn perform<T>(&mut self, action: impl FnOnce(&mut ScriptedRun<'a>) -> Result<T, Violation>) -> Result<T, LessonError> {
        action(&mut self.run).map_err(|violation| violation_error(self.schedule, violation))
    }

    pub(super) fn run_for(&mut self, duration: Duration) -> Result<(), LessonError> {
        self.perform(|run| run.run_for(duration))
    }

    /// Has a new client write key 0, and returns the operation's name.
    pub(super) fn put(&mut self, node: usize) -> Result<String, LessonError> {
        let client = self.run.add_client();
        self.perform(|run| run.put(client, node, 0))
    }

    /// The first observation since the warm-up that satisfies `is_awaited`. Lets time pass if there is none yet.
    pub(super) fn wait_for(&mut self, event: &'static str, is_awaited: impl Fn(&Observation) -> bool) -> Result<Observation, LessonError> {
        if let Some(past_observation) = self.observations().iter().find(|observation| is_awaited(observation)) {
            return Ok(past_observation.clone());
        }
        self.perform(|run| run.run_until(EVENT_TIMEOUT, is_awaited))?.ok_or_else(|| self.timeout_error(event))
    }

    /// The first reply to an operation, or with `needs_success` its first reply that is not an error.
    pub(super) fn wait_for_reply(&mut self, name: &str, needs_success: bool) -> Result<Reply, LessonError> {
        let is_awaited = |observation: &Observation| matches!(&observation.kind, ObservationKind::Reply { operation, result, .. } if operation == name && (result.is_ok() || !needs_success));
        match self.wait_for("a reply to a client", is_awaited)? {
            Observation { at, kind: ObservationKind::Reply { node, result, .. }, .. } => Ok(Reply { at, node, result }),
            _ => unreachable!("only a reply is awaited"),
        }
    }

    /// Waits until each of `nodes` has applied everything that `source` has applied by now.
    pub(super) fn wait_for_catch_up(&mut self, nodes: impl IntoIterator<Item = usize>, source: usize) -> Result<(), LessonError> {
        let frontier = self.view(source).map(|view| view.applied_frontier.clone()).unwrap_or_default();
        for replica in nodes {
            self.wait_for("a replica to catch up", |observation| {
                matches!(&observation.kind, ObservationKind::State { node, view } if *node == replica && view.applied_frontier.covers(&frontier))
            })?;
        }
        Ok(())
    }

    /// Checks the run, and merges the script's captions with a narration of the replicas' actions.
    pub(super) fn finish(self, title: &str) -> Result<Recording, LessonError> {
        self.finish_with(title, Detail::Brief, &Labels::default())
    }

    /// Like [`finish`](Self::finish), with the user's names for operations and values.
    pub(super) fn finish_with(self, title: &str, detail: Detail, labels: &Labels) -> Result<Recording, LessonError> {
        let Self { schedule, run, captions: script_captions } = self;
        let strategy = schedule.strategy.traits.name;
        let mut details = run.replica_details().to_vec();
        let mut observations = run.finish().map_err(|violation| violation_error(schedule, violation))?;
        for observation in &mut observations {
            if let ObservationKind::Sent { message, .. } = &mut observation.kind {
                *message = simplify_message(message);
            }
            labels.relabel(observation);
        }
        let entries = details.iter_mut().flat_map(|details| &mut details.uncommitted_entries);
        for batch in entries.filter_map(|entry| entry.value.as_mut()) {
            labels.relabel_batch(batch);
        }
        let details = list_changes(&details, &observations, WARM_UP);

        let log_captions =
            if detail == Detail::Full { narrate_log_changes(schedule.strategy, &details, &observations, labels) } else { Vec::new() };
        let event_captions = narrate(strategy, &observations, WARM_UP, detail);
        let mut sentences = [log_captions, script_captions, event_captions, narrate_dependencies(&details, &observations)].concat();
        sentences.sort_by_key(|(index, caption)| (caption.at, *index));
        let sentences: Vec<Caption> = sentences.into_iter().map(|(_, caption)| caption).collect();
        let merge_captions = |moment: &[Caption]| {
            let texts: Vec<&str> = moment.iter().map(|caption| caption.text.as_str()).collect();
            Caption { at: moment[0].at, text: texts.join(" ") }
        };
        let captions = sentences.chunk_by(|a, b| a.at.as_micros() == b.at.as_micros()).map(merge_captions).collect();
        Ok(Recording { title: title.to_owned(), strategy, replicas: schedule.replicas, observations, details, captions })
    }

    pub(super) fn timeout_error(&self, event: &'static str) -> LessonError {
        LessonError::Timeout { strategy: self.schedule.strategy.traits.name, event }
    }
}

fn violation_error(schedule: &Schedule, violation: Violation) -> LessonError {
    LessonError::Violation { strategy: schedule.strategy.traits.name, violation }
}
