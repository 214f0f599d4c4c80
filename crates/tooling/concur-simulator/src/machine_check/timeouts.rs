//! Lets a machine's timeouts expire between its commands.
//!
//! The timeouts are unknown, so each [`Round`] waits four times as long as the previous one. A day would take 216,000 ticks of a real
//! group, so the ticks here are longer, unless the machine panics at those.

use super::rules::{Action, Rules, Step};
use crate::checkers::ledger::Violation;
use crate::panic_guard::forbid_panics;
use concur_base::{DEADLINE_TOLERANCE_MS, ELAPSED_MS_MAX, Rng, StateMachine};
use std::time::Duration;

const FIRST_WAIT_MS: u64 = 4000;
const SEQUENCES_PER_ROUND: usize = 4;
const WAITS_PER_MILLION_STEPS: u32 = 100_000;
const TICKS_PER_WAIT: u64 = 16;
/// A timer that sets another needs a tick for each, so the wait for all of them has more.
const SETTLING_TICKS: u64 = 4096;
/// The long tick with which a machine is probed. Ordinary ticks reach this time too, so they find a panic that has another cause.
const PROBE_MS: u64 = 70_000;

/// Sequences with waits of up to `wait_ms`.
pub(super) struct Round {
    pub(super) wait_ms: u64,
    pub(super) sequences: Vec<Vec<Step>>,
}

/// Creates the waits for one machine.
pub(super) struct Timeouts {
    pub(super) tick_ms_max: u64,
    wait_ms_max: u64,
}

impl Timeouts {
    /// Returns `None` if no sequence makes the machine await time.
    pub(super) fn probe<M: StateMachine>(rules: &Rules<'_, M>, sequences: &[Vec<Step>], wait_max: Duration) -> Option<Self> {
        let take_long_tick = |steps: &Vec<Step>| {
            let mut machine = rules.replay(&[]);
            let is_waiting = steps.iter().any(|step| {
                step.apply(&mut machine, true);
                machine.awaits_time()
            });
            is_waiting.then(|| machine.elapse(PROBE_MS))
        };
        let tick_ms_max = match forbid_panics(|| sequences.iter().find_map(take_long_tick)) {
            Ok(None) => return None,
            Ok(Some(())) => u64::MAX,
            Err(_) => ELAPSED_MS_MAX,
        };
        Some(Self { tick_ms_max, wait_ms_max: wait_max.as_millis() as u64 + DEADLINE_TOLERANCE_MS })
    }

    pub(super) fn generate_rounds(&self, sequences: &[Vec<Step>], rng: &mut Rng) -> Vec<Round> {
        let next_wait = |&wait_ms: &u64| (wait_ms < self.wait_ms_max).then(|| self.wait_ms_max.min(wait_ms * 4));
        let mut sequences = sequences.iter().cycle();
        let generate_round = |wait_ms| {
            let chosen = sequences.by_ref().take(SEQUENCES_PER_ROUND);
            Round { wait_ms, sequences: chosen.map(|steps| self.insert_waits(steps, wait_ms, rng)).collect() }
        };
        std::iter::successors(Some(FIRST_WAIT_MS), next_wait).map(generate_round).collect()
    }

    /// Checks that nothing awaits time after the longest wait.
    pub(super) fn check_settles<M: StateMachine>(&self, rules: &Rules<'_, M>, steps: &[Step]) -> Result<(), Violation> {
        let mut machine = rules.replay(steps);
        self.wait(self.wait_ms_max, SETTLING_TICKS).apply(&mut machine, true);
        if !machine.awaits_time() {
            return Ok(());
        }
        let wait = describe_duration(self.wait_ms_max);
        Err(Violation::new("timers", format!("{wait} after the last command, a timer has not fired, or is set again and again")))
    }

    fn insert_waits(&self, steps: &[Step], wait_ms_max: u64, rng: &mut Rng) -> Vec<Step> {
        let (mut timed_steps, mut waited_ms) = (Vec::new(), 0);
        for mut step in steps.iter().cloned() {
            if let Action::Apply { time_ms, .. } = &mut step.action {
                *time_ms += waited_ms;
            }
            timed_steps.push(step);

            if rng.chance(WAITS_PER_MILLION_STEPS) {
                let wait_ms = rng.between(wait_ms_max / 4, wait_ms_max);
                waited_ms += wait_ms;
                timed_steps.push(self.wait(wait_ms, TICKS_PER_WAIT));
            }
        }
        timed_steps.push(self.wait(wait_ms_max, TICKS_PER_WAIT));
        timed_steps
    }

    fn wait(&self, wait_ms: u64, tick_count: u64) -> Step {
        let tick_ms = wait_ms.div_ceil(tick_count).clamp(ELAPSED_MS_MAX, self.tick_ms_max);
        let text = format!("({} of group time pass, in ticks of {tick_ms} ms)", describe_duration(wait_ms));
        Step { text, action: Action::Elapse { tick_ms, tick_count: wait_ms.div_ceil(tick_ms) } }
    }
}

pub(super) fn describe_duration(duration_ms: u64) -> String {
    let units = [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes")];
    let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| duration_ms >= 2 * unit_ms).unwrap_or((1000, "s"));
    format!("{} {unit}", duration_ms / unit_ms)
}
