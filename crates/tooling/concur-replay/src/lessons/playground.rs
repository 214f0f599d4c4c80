//! `Playground` replays a reader's actions on one or two protocols, for the page in `assets/playground.js`.
//!
//! The page sends its whole run as a URL query after each action, so its server keeps no state:
//!
//! ```text
//! strategy=raft&strategy=epaxos&replicas=3&seed=1&action=1.put.0.x&action=20.crash.0&action=900.cut.1.2
//! ```
//!
//! An action begins with its time in milliseconds. Times rise strictly, and nothing before an action depends on it, so appending an
//! action leaves the earlier events and captions unchanged.

use super::custom::{Interpreter, Request, Step, require, seeded_cluster};
use super::narration::Detail;
use super::script::{Draft, ELECTION_TIMEOUT, LessonError, Recording, Script, WARM_UP, describe_delays};
use crate::format::{format_millis, join_list};
use concur_base::helpers::{format_thousands, pluralise};
use concur_base::{Level, Ordering, Strategy};
use concur_simulator::Schedule;
use serde_json::json;
use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

const STRATEGIES_MAX: usize = 2;
const REPLICAS_MAX: usize = 5;
const ACTIONS_MAX: usize = 60;
const QUERY_BYTES_MAX: usize = 4096;
const ACTION_TIME_MAX: Duration = Duration::from_secs(60);
/// How long a run continues after its last action: enough for an election and for a request's timeout.
const SETTLE_TIME: Duration = Duration::from_secs(4);
/// Bounds the time and the answer of one strategy's run, because clients without a quorum retry for as long as it lasts.
const EVENTS_MAX: usize = 40_000;

/// A run of the playground: its setup and the reader's actions. It is parsed from the query that the page sends.
///
/// ```
/// let playground: concur_replay::Playground = "strategy=raft&action=1.crash.0".parse()?;
/// assert!(playground.replay_html()?.contains("becomes leader"));
/// # Ok::<(), concur_replay::LessonError>(())
/// ```
#[derive(Debug, Clone)]
pub struct Playground {
    strategies: Vec<Strategy>,
    replicas: usize,
    seed: u64,
    actions: Vec<(Duration, Action)>,
}

#[derive(Debug, Clone)]
enum Action {
    Step(Step),
    Cut(Link),
    Heal(Link),
}

/// Two replicas, the lower first.
type Link = (usize, usize);

impl Playground {
    /// The page, which is `/`, or one of its scripts and style sheets. The page also requests `/options`, `/run` and `/replay`.
    pub fn file(path: &str) -> Option<&'static str> {
        match path {
            "/" => Some(include_str!("../../assets/playground.html")),
            "/playground.js" => Some(include_str!("../../assets/playground.js")),
            "/experiments.js" => Some(include_str!("../../assets/experiments.js")),
            "/player.js" => Some(include_str!("../../assets/player.js")),
            "/playground.css" => Some(include_str!("../../assets/playground.css")),
            "/style.css" => Some(include_str!("../../assets/style.css")),
            _ => None,
        }
    }

    /// The strategies that the page offers.
    pub fn options_json() -> String {
        let describe = |Strategy { traits, .. }: &Strategy| json!({ "name": traits.name, "title": traits.title, "has_lanes": traits.order == Ordering::Partial });
        json!({ "strategies": Vec::from_iter(concur_decision::all_strategies().iter().map(describe)) }).to_string()
    }

    /// Runs the actions under every checker, and returns a `description` of the cluster and the `run` for the player.
    ///
    /// # Errors
    ///
    /// Fails if an action is impossible, the run has too many events, or a checker finds a violation.
    pub fn run_json(&self) -> Result<String, LessonError> {
        let draft = self.run()?;
        let description = json!(draft.introduction);
        let (page, window) = draft.into_page("");
        Ok(format!(r#"{{"description":{description},"run":{}}}"#, page.encode_run(&window)))
    }

    /// Returns the same run as a self-contained page.
    ///
    /// # Errors
    ///
    /// Fails like [`run_json`](Self::run_json).
    pub fn replay_html(&self) -> Result<String, LessonError> {
        Ok(self.run()?.render(""))
    }

    fn run(&self) -> Result<Draft, LessonError> {
        let mut runs = Vec::new();
        let mut delays = String::new();
        for &strategy in &self.strategies {
            let schedule = seeded_cluster(strategy, self.replicas, self.seed)?;
            runs.push(self.record(&schedule)?);
            delays = describe_delays(&schedule);
        }

        let titles = join_list(self.strategies.iter().map(|strategy| strategy.traits.title.to_owned()));
        let timeout = format_millis(ELECTION_TIMEOUT);
        Ok(Draft {
            file_name: String::new(),
            title: format!("{titles} with {}", pluralise(self.replicas, "replica")),
            introduction: format!("Seed {}. {delays} The failure detection timeout is {timeout}.", self.seed),
            summary: String::new(),
            table_html: String::new(),
            runs,
        })
    }

    fn record(&self, schedule: &Schedule) -> Result<Recording, LessonError> {
        let mut script = Script::start_with_reads(schedule)?;
        let mut interpreter = Interpreter::default();
        let mut cut_links = BTreeSet::new();
        for ((at, action), number) in self.actions.iter().zip(1..) {
            advance(&mut script, *at)?;
            let result = match action {
                Action::Step(step) => interpreter.perform(&mut script, schedule, step),
                Action::Cut(link) => set_link_cut(&mut script, &mut cut_links, *link, true),
                Action::Heal(link) => set_link_cut(&mut script, &mut cut_links, *link, false),
            };
            result.map_err(|error| match error {
                LessonError::Invalid(problem) => LessonError::Invalid(format!("action {number}: {problem}")),
                other => other,
            })?;
        }
        advance(&mut script, self.last_action_time() + SETTLE_TIME)?;

        let title = if self.strategies.len() > 1 { schedule.strategy.traits.title } else { "" };
        script.finish_with(title, Detail::Full, &interpreter.labels)
    }

    fn last_action_time(&self) -> Duration {
        self.actions.last().map_or(Duration::ZERO, |(at, _)| *at)
    }

    /// Appends an action such as `20.crash.0`. A write's value is its number among the writes.
    fn push_action(&mut self, text: &str) -> Result<(), LessonError> {
        require(self.actions.len() < ACTIONS_MAX, || format!("a run has at most {ACTIONS_MAX} actions; rewind, or start over"))?;
        let (time, fields) = text.split_once('.').unwrap_or((text, ""));
        let at = Duration::from_millis(parse_number("an action's time", time)?);
        require(at > self.last_action_time(), || format!("the action {text:?} must be later than the one before it, and than 0 ms"))?;
        require(at <= ACTION_TIME_MAX, || format!("a run takes actions for {ACTION_TIME_MAX:?} of simulated time; rewind, or start over"))?;

        let request = |via: &str, key: &str| -> Result<Request, LessonError> {
            let is_letter = matches!(key.as_bytes(), [b'a'..=b'z']);
            require(is_letter, || format!("a key must be one letter from a to z, not {key:?}"))?;
            Ok(Request { key: key.into(), via: self.parse_replica(via)?, client: None, waits: false })
        };
        let write_count = self.actions.iter().filter(|(_, action)| matches!(action, Action::Step(Step::Put(..)))).count();
        let action = match Vec::from_iter(fields.split('.'))[..] {
            ["put", via, key] => Action::Step(Step::Put(request(via, key)?, Some((write_count + 1).to_string()))),
            ["get", via, key] => Action::Step(Step::Get(request(via, key)?, Level::Strong)),
            ["crash", replica] => Action::Step(Step::Crash(self.parse_replica(replica)?)),
            ["restart", replica] => Action::Step(Step::Restart(self.parse_replica(replica)?)),
            ["cut", a, b] => Action::Cut(self.parse_link(a, b)?),
            ["heal", a, b] => Action::Heal(self.parse_link(a, b)?),
            _ => return Err(LessonError::Invalid(format!("unknown action {text:?}; use put, get, crash, restart, cut or heal"))),
        };
        self.actions.push((at, action));
        Ok(())
    }

    fn parse_replica(&self, text: &str) -> Result<usize, LessonError> {
        let replica = parse_number("a replica", text)?;
        require(replica < self.replicas, || format!("there is no replica {replica}; use 0 to {}", self.replicas - 1))?;
        Ok(replica)
    }

    fn parse_link(&self, a: &str, b: &str) -> Result<Link, LessonError> {
        let (a, b) = (self.parse_replica(a)?, self.parse_replica(b)?);
        require(a != b, || format!("r{a} has no link to itself"))?;
        Ok((a.min(b), a.max(b)))
    }
}

impl FromStr for Playground {
    type Err = LessonError;

    fn from_str(query: &str) -> Result<Self, LessonError> {
        require(query.len() <= QUERY_BYTES_MAX, || format!("the query has {} bytes, and the limit is {QUERY_BYTES_MAX}", query.len()))?;
        let mut playground = Self { strategies: Vec::new(), replicas: 3, seed: 1, actions: Vec::new() };
        let mut actions = Vec::new();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=') {
                Some(("strategy", name)) => playground.strategies.push(parse_strategy(name)?),
                Some(("replicas", count)) => playground.replicas = parse_number("the number of replicas", count)?,
                Some(("seed", seed)) => playground.seed = parse_number("the seed", seed)?,
                Some(("action", action)) => actions.push(action),
                _ => return Err(LessonError::Invalid(format!("unknown parameter {parameter:?}; use strategy, replicas, seed or action"))),
            }
        }

        let (strategies, replicas) = (playground.strategies.len(), playground.replicas);
        require((1..=STRATEGIES_MAX).contains(&strategies), || format!("a run needs 1 or {STRATEGIES_MAX} strategies, not {strategies}"))?;
        require((1..=REPLICAS_MAX).contains(&replicas), || format!("a run needs 1 to {REPLICAS_MAX} replicas, not {replicas}"))?;
        for action in actions {
            playground.push_action(action)?;
        }
        Ok(playground)
    }
}

/// Lets time pass until `time` after the warm-up.
fn advance(script: &mut Script, time: Duration) -> Result<(), LessonError> {
    let duration = (WARM_UP + time).saturating_sub(script.now());
    let mut event_count = script.observations().len();
    let is_over_limit = |_: &_| {
        event_count += 1;
        event_count > EVENTS_MAX
    };
    let excess_event = script.perform(|run| run.run_until(duration, is_over_limit))?;
    require(excess_event.is_none(), || format!("a run has at most {} events; rewind, or start over", format_thousands(EVENTS_MAX as u64)))
}

fn set_link_cut(script: &mut Script, cut_links: &mut BTreeSet<Link>, link: Link, is_cut: bool) -> Result<(), LessonError> {
    let (a, b) = link;
    if is_cut {
        require(cut_links.insert(link), || format!("the link between r{a} and r{b} is cut already"))?;
        script.add_caption(format!("The link between r{a} and r{b} is cut. Neither is notified: their messages are simply lost."));
    } else {
        require(cut_links.remove(&link), || format!("the link between r{a} and r{b} is not cut"))?;
        script.add_caption(format!("The link between r{a} and r{b} works again."));
    }
    script.perform(|run| run.set_link_cut(a, b, is_cut))
}

fn parse_strategy(name: &str) -> Result<Strategy, LessonError> {
    concur_decision::find(name).ok_or_else(|| LessonError::Invalid(format!("unknown strategy {name:?}; see `concur strategy list`")))
}

fn parse_number<T: FromStr>(subject: &str, text: &str) -> Result<T, LessonError> {
    text.parse().map_err(|_| LessonError::Invalid(format!("{subject} must be a whole number, not {text:?}")))
}
