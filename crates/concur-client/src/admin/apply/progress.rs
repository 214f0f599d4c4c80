//! `ProgressLog` reports the steps of an apply and its reasons for waiting, each once. `PollTimer` paces its listings.

use crate::admin::connection::connector::Connector;
use crate::admin::connection::directory_session::{POLL_INTERVAL_MAX, POLL_INTERVAL_MIN};
use crate::retry::backoff;
use concur::apply::{Action, Plan, Step};
use std::time::{Duration, Instant};

/// A step that ends within this time reports no reason for waiting.
const QUIET_TIME: Duration = Duration::from_secs(1);

pub(super) struct ProgressLog<'a> {
    connector: &'a Connector,
    planned_steps: Vec<&'a Step>,
    /// The position in `planned_steps` of the first step that has not started.
    next_index: usize,
    current_step: Option<Step>,
    /// The line that announced `current_step`.
    headline: String,
    step_started_at: Instant,
    reason: String,
    is_reason_reported: bool,
}

/// The pauses between listings, which grow while nothing changes.
#[derive(Default)]
pub(super) struct PollTimer {
    pause_count: u32,
}

impl<'a> ProgressLog<'a> {
    pub(super) fn new(connector: &'a Connector, plan: &'a Plan) -> Self {
        Self {
            connector,
            planned_steps: plan.steps().collect(),
            next_index: 0,
            current_step: None,
            headline: String::new(),
            step_started_at: Instant::now(),
            reason: String::new(),
            is_reason_reported: false,
        }
    }

    /// Announces a step, unless it is the current one. Returns whether it is new.
    pub(super) fn start_step(&mut self, step: &Step) -> bool {
        // Waiting for a namespace is a part of the step that has changed it.
        let is_continuation = |current: &Step| current.subject == step.subject && matches!(step.action, Action::Await(_));
        if self.current_step.as_ref().is_some_and(|current| current == step || is_continuation(current)) {
            return false;
        }

        // The rollout plans again, so a step may differ from the planned one in its details, or be an additional one.
        let is_planned_as = |planned: &&Step| {
            planned.subject == step.subject && std::mem::discriminant(&planned.action) == std::mem::discriminant(&step.action)
        };
        let offset = self.planned_steps[self.next_index..].iter().position(is_planned_as);
        self.headline = match offset {
            Some(offset) => {
                self.next_index += offset + 1;
                format!("step {} of {}: {step}", self.next_index, self.planned_steps.len())
            }
            None => step.to_string(),
        };

        // A wait that the plan lacks is the end of an earlier step, and reports only its reason.
        if offset.is_some() || !matches!(step.action, Action::Await(_)) {
            self.connector.note(&self.headline);
        }

        self.current_step = Some(step.clone());
        self.step_started_at = Instant::now();
        self.reason.clear();
        true
    }

    pub(super) fn report_waiting(&mut self, reason: String) {
        if reason != self.reason {
            self.reason = reason;
            self.is_reason_reported = false;
        }
        if !self.is_reason_reported && self.step_time() >= QUIET_TIME {
            self.connector.note(&format!("  waiting: {}", self.reason));
            self.is_reason_reported = true;
        }
    }

    /// How long the current step has taken so far.
    pub(super) fn step_time(&self) -> Duration {
        self.step_started_at.elapsed()
    }

    /// Where the apply is, such as "at step 2 of 5: switch orders to epaxos".
    pub(super) fn describe_position(&self) -> String {
        if self.current_step.is_some() { format!("at {}", self.headline) } else { "before the first step".into() }
    }

    /// The position, and the last reason for waiting there.
    pub(super) fn describe_state(&self) -> String {
        if self.reason.is_empty() { self.describe_position() } else { format!("{} ({})", self.describe_position(), self.reason) }
    }
}

impl PollTimer {
    pub(super) async fn sleep(&mut self) {
        tokio::time::sleep(backoff(self.pause_count, POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        self.pause_count = self.pause_count.saturating_add(1);
    }
}
