//! `CustomScript` is a lesson whose requests and faults come from the user.

use super::labels::Labels;
use super::narration::Detail;
use super::script::{Draft, ELECTION_TIMEOUT, LessonError, Script, WARM_UP, cluster_led_by_first_of};
use crate::format::{format_millis, format_replicas};
use concur_base::helpers::pluralise;
use concur_base::{Level, Strategy};
use concur_simulator::{Observation, ObservationKind, Schedule};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const REPLICAS_MAX: usize = 7;
const STEPS_MAX: usize = 200;
const TEXT_CHARS_MAX: usize = 40;
const DURATION_MAX: Duration = Duration::from_secs(120);
/// How long a step waits for its request. Without a quorum, a client retries forever.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How many of the simulator's seeds belong to one seed of a script. The first in which r0 wins the election is used.
const SEED_STRIDE: u64 = 256;

/// Requests and faults for a simulated cluster. If the strategy has a leader, r0 leads at the start.
#[derive(Debug, Clone)]
pub struct CustomScript {
    /// The protocol.
    pub strategy: Strategy,
    /// The number of voters.
    pub replicas: usize,
    /// The same seed gives the same run.
    pub seed: u64,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

/// One step of a [`CustomScript`].
#[derive(Debug, Clone)]
pub enum Step {
    /// Writes a value, by default the operation's name.
    Put(Request, Option<String>),
    /// Reads at a level.
    Get(Request, Level),
    /// Cuts a replica's power.
    Crash(usize),
    /// Restarts a crashed replica from its disk.
    Restart(usize),
    /// Cuts the links between these replicas and the others.
    Isolate(Vec<usize>),
    /// Restores all links.
    Heal,
    /// Lets virtual time pass.
    Run(Duration),
}

/// The arguments that reads and writes share.
#[derive(Debug, Clone)]
pub struct Request {
    /// The key.
    pub key: String,
    /// The replica that the client tries first.
    pub via: usize,
    /// Requests with the same name share a client and its read token. A request without one has a new client.
    pub client: Option<String>,
    /// Whether the next step waits for the outcome.
    pub waits: bool,
}

/// The result of a [`CustomScript`].
#[derive(Debug, Clone)]
pub struct Playback {
    /// The replay page.
    pub html: String,
    /// The captions with their times.
    pub captions: Vec<(Duration, String)>,
    /// The requests that reached a replica, including retries.
    pub attempts: Vec<Attempt>,
}

/// One attempt at an operation.
#[derive(Debug, Clone)]
pub struct Attempt {
    /// The operation's name, such as `c0.1`.
    pub operation: String,
    /// The request in words.
    pub request: String,
    /// The replica that received it.
    pub replica: usize,
    /// When it arrived.
    pub at: Duration,
    /// How long the reply took, if there was one.
    pub latency: Option<Duration>,
    /// The value that was read, or why the attempt failed.
    pub result: Result<Option<String>, String>,
}

impl CustomScript {
    /// Runs the steps on the real protocol, under every checker.
    ///
    /// # Errors
    ///
    /// Fails if a step is impossible, the script exceeds a limit, or a checker finds a violation.
    pub fn play(&self) -> Result<Playback, LessonError> {
        let (replicas, step_count) = (self.replicas, self.steps.len());
        require((1..=REPLICAS_MAX).contains(&replicas), || format!("a script needs 1 to {REPLICAS_MAX} replicas, not {replicas}"))?;
        require((1..=STEPS_MAX).contains(&step_count), || format!("a script needs 1 to {STEPS_MAX} steps, not {step_count}"))?;
        let schedule = seeded_cluster(self.strategy, replicas, self.seed)?;
        let (mut script, mut state) =
            (Script::start_with_reads(&schedule)?, Interpreter { levels: self.client_levels()?, ..Interpreter::default() });
        for (step, number) in self.steps.iter().zip(1..) {
            state.perform(&mut script, &schedule, step).map_err(|error| match error {
                LessonError::Invalid(problem) => LessonError::Invalid(format!("step {number}: {problem}")),
                other => other,
            })?;
        }
        // Shows the effects of the last step.
        script.run_for(ELECTION_TIMEOUT)?;
        let recording = script.finish_with("", Detail::Brief, &state.labels)?;
        let captions = recording.captions.iter().map(|caption| (caption.at - WARM_UP, caption.text.clone())).collect();
        let attempts = list_attempts(&recording.observations, &state.labels.labels_by_operation);
        let draft = Draft {
            file_name: String::new(),
            title: format!("{} with {}", self.strategy.traits.title, pluralise(replicas, "replica")),
            introduction: format!("Seed {}. The failure detection timeout is {}.", self.seed, format_millis(ELECTION_TIMEOUT)),
            summary: String::new(),
            table_html: String::new(),
            runs: vec![recording],
        };
        Ok(Playback { html: draft.render(""), captions, attempts })
    }

    /// The read level of each named client. The checkers judge a client's whole history by one level.
    fn client_levels(&self) -> Result<BTreeMap<String, Level>, LessonError> {
        let mut levels = BTreeMap::new();
        for step in &self.steps {
            if let Step::Get(Request { client: Some(name), .. }, level) = step {
                let first = *levels.entry(name.clone()).or_insert(*level);
                require(first == *level, || {
                    format!("the client {name:?} reads at {first} and at {level}; give each level its own client")
                })?;
            }
        }
        Ok(levels)
    }
}

/// The cluster that belongs to a user's seed. Its script must begin with [`Script::start_with_reads`].
pub(super) fn seeded_cluster(strategy: Strategy, replicas: usize, seed: u64) -> Result<Schedule, LessonError> {
    let seeds = (0..SEED_STRIDE).map(|offset| seed.wrapping_mul(SEED_STRIDE) + offset);
    cluster_led_by_first_of(strategy, replicas, seeds, |schedule| Script::start_with_reads(schedule))
}

/// The faults in effect, and the user's names for the simulator's keys, clients and values.
#[derive(Default)]
pub(super) struct Interpreter {
    crashed_replicas: BTreeSet<usize>,
    partitions: Vec<Vec<usize>>,
    keys: BTreeMap<String, u8>,
    clients: BTreeMap<String, usize>,
    levels: BTreeMap<String, Level>,
    pub(super) labels: Labels,
}

impl Interpreter {
    pub(super) fn perform(&mut self, script: &mut Script, schedule: &Schedule, step: &Step) -> Result<(), LessonError> {
        self.validate(script, schedule, step)?;
        match step {
            Step::Put(request, value) => {
                let operation = self.send(script, schedule, request, None)?;
                let value = value.clone().unwrap_or_else(|| operation.clone());
                self.labels.name_operation(operation.clone(), format!("put {} = {value}", request.key));
                self.labels.values_by_operation.insert(operation, value);
            }
            Step::Get(request, level) => {
                let operation = self.send(script, schedule, request, Some(*level))?;
                self.labels.name_operation(operation, format!("get {} ({level})", request.key));
            }
            Step::Crash(replica) => {
                self.crashed_replicas.insert(*replica);
                script.add_caption(format!("r{replica} loses power, and with it everything that is not on its disk."));
                script.perform(|run| run.crash(*replica))?;
            }
            Step::Restart(replica) => {
                self.crashed_replicas.remove(replica);
                script.add_caption(format!("r{replica} restarts from its disk."));
                script.perform(|run| run.restart(*replica))?;
            }
            Step::Isolate(side) => {
                let names = format_replicas(side.iter().copied());
                script.add_caption(format!("A partition cuts {names} off from the others. Neither side can tell it from a crash."));
                script.perform(|run| run.set_partitioned(side, true))?;
                self.partitions.push(side.clone());
            }
            Step::Heal => {
                script.add_caption("All links work again.");
                self.partitions.drain(..).try_for_each(|side| script.perform(|run| run.set_partitioned(&side, false)))?;
            }
            Step::Run(duration) => script.run_for(*duration)?,
        }
        Ok(())
    }

    fn validate(&self, script: &Script, schedule: &Schedule, step: &Step) -> Result<(), LessonError> {
        let last = schedule.replicas - 1;
        let exists = |replica: usize| require(replica <= last, || format!("there is no replica {replica}; use 0 to {last}"));
        let is_running = |replica: usize| {
            exists(replica).and(require(!self.crashed_replicas.contains(&replica), || format!("r{replica} has crashed; restart it first")))
        };
        let is_short = |text: &str| {
            require(text.chars().count() <= TEXT_CHARS_MAX, || format!("a key or value may have at most {TEXT_CHARS_MAX} characters"))
        };
        let ends_in_time = |duration: Duration| {
            let end = (script.now() - WARM_UP).saturating_add(duration);
            require(end <= DURATION_MAX, || format!("the script would run for {end:.0?}, and the limit is {DURATION_MAX:?}"))
        };
        ends_in_time(Duration::ZERO)?;
        match step {
            Step::Put(request, value) => is_running(request.via).and(is_short(&request.key)).and(is_short(value.as_deref().unwrap_or(""))),
            Step::Get(request, _) => is_running(request.via).and(is_short(&request.key)),
            Step::Crash(replica) => is_running(*replica),
            Step::Restart(replica) => require(self.crashed_replicas.contains(replica), || format!("r{replica} has not crashed")),
            Step::Isolate(side) => {
                side.iter().copied().try_for_each(exists)?;
                require((1..=last).contains(&BTreeSet::from_iter(side).len()), || "a partition needs a replica on each side".into())
            }
            Step::Heal => Ok(()),
            Step::Run(duration) => ends_in_time(*duration),
        }
    }

    /// Sends a read at `level`, or else a write, and returns the operation's name.
    fn send(&mut self, script: &mut Script, schedule: &Schedule, request: &Request, level: Option<Level>) -> Result<String, LessonError> {
        let next_key = self.keys.len() as u8;
        let key = *self.keys.entry(request.key.clone()).or_insert(next_key);
        require(key < schedule.keys, || format!("a script may use at most {} keys", schedule.keys))?;
        let client_level = request.client.as_ref().and_then(|name| self.levels.get(name).copied());
        let sent = script.perform(|run| {
            let client = match &request.client {
                Some(name) => *self.clients.entry(name.clone()).or_insert_with(|| run.add_client()),
                None => run.add_client(),
            };
            match level {
                Some(level) => run.get(client, request.via, key, level),
                None => run.put_at_level(client, request.via, key, client_level.unwrap_or(Level::Eventual)),
            }
        });
        let is_busy = matches!(&sent, Err(LessonError::Violation { violation, .. }) if violation.kind == "script");
        require(!is_busy, || "the client still waits for its previous request; let time pass, or use another client".into())?;
        let name = sent?;
        let is_awaited = |observation: &Observation| match &observation.kind {
            ObservationKind::Request { operation, .. } => *operation == name && !request.waits,
            // A client retries every failure except a write with an unknown outcome.
            ObservationKind::Reply { operation, result, is_outcome_unknown, .. } => {
                *operation == name && (result.is_ok() || (level.is_none() && *is_outcome_unknown))
            }
            _ => false,
        };
        script.perform(|run| run.run_until(WAIT_MAX, is_awaited))?;
        Ok(name)
    }
}

fn list_attempts(observations: &[Observation], labels_by_operation: &BTreeMap<String, String>) -> Vec<Attempt> {
    let name = |label: &String| labels_by_operation.iter().find(|(_, known)| *known == label).map_or(label, |(name, _)| name).clone();
    let mut attempts = Vec::new();
    for observation in observations {
        let Some(at) = observation.at.checked_sub(WARM_UP) else { continue };
        match &observation.kind {
            ObservationKind::Request { node, operation, action } => {
                let (operation, request) = (name(operation), action.clone());
                attempts.push(Attempt { operation, request, replica: *node, at, latency: None, result: Err("no reply".into()) });
            }
            ObservationKind::Reply { node, operation, result, .. } => {
                let operation = name(operation);
                if let Some(attempt) = attempts.iter_mut().rfind(|attempt| attempt.operation == operation && attempt.replica == *node) {
                    (attempt.latency, attempt.result) = (Some(at - attempt.at), result.clone());
                }
            }
            _ => {}
        }
    }
    attempts
}

pub(super) fn require(condition: bool, problem: impl FnOnce() -> String) -> Result<(), LessonError> {
    if condition { Ok(()) } else { Err(LessonError::Invalid(problem())) }
}
