//! [`check_upgrade`] runs two releases of a typed machine as the members of one group.

use super::notation::Notation;
use super::rules::{Action, Rules, Step, apply_command, compare_images};
use super::timeouts::Timeouts;
use super::{MachineCheck, MachineFailure, check_rounds, check_sequences, make_up_queries};
use crate::checkers::ledger::Violation;
use crate::panic_guard::{catch_panic, ignore_panics};
use bytes::Bytes;
use concur_base::{Rng, StateMachine};
use concur_typed::{Machine, Rejection, Typed, decode_reply, encode_command, reencode_reply};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::fmt::Debug;

const GATING_ADVICE: &str = "Keep the old effect while `Context::version` is lower than the new `VERSION`";

/// Checks that members with the machine `New` can replace those with `Old` one at a time, and go back until the last is replaced.
///
/// The closures generate the commands of old and of new clients. Both machines apply them at the old version, with waits for their
/// timeouts, and load each other's snapshots. Then the new version becomes active, and `New` continues alone. The queries are made up
/// from the old type, unless [`MachineCheck::queries`] has some.
///
/// | rule | requirement |
/// | --- | --- |
/// | `version` | `VERSION` does not fall, and rises if the stored form changes |
/// | `command` | both decode every command of the old version |
/// | `reply` | an old client sees the same replies and answers from both, and a new client can decode them. New fields need defaults |
/// | `state` | they reach the same state, events and effects, apart from new fields with their defaults |
/// | `snapshot` | each loads the other's state, and orders its keys in the same way |
/// | `panic` | no method panics, before or after the activation |
///
/// # Errors
///
/// The first broken rule, with a short sequence of commands that breaks it.
pub fn check_upgrade<Old: Machine<Command: Debug>, New: Machine<Command: Debug>>(
    generate_old: impl FnMut(&mut Rng) -> Old::Command,
    generate_new: impl FnMut(&mut Rng) -> New::Command,
) -> Result<(), MachineFailure> {
    MachineCheck::default().run_upgrade::<Old, New>(generate_old, generate_new)
}

impl MachineCheck {
    /// Like [`check_upgrade`], with this seed, these sequences, these queries of old clients and this longest timeout.
    ///
    /// # Errors
    ///
    /// The first broken rule.
    pub fn run_upgrade<Old: Machine<Command: Debug>, New: Machine<Command: Debug>>(
        &self,
        mut generate_old: impl FnMut(&mut Rng) -> Old::Command,
        mut generate_new: impl FnMut(&mut Rng) -> New::Command,
    ) -> Result<(), MachineFailure> {
        if New::VERSION < Old::VERSION {
            let message = format!("`VERSION` falls from {} to {}", Old::VERSION, New::VERSION);
            return Err(MachineFailure { rule: "version", message, commands: Vec::new() });
        }
        let mut rng = Rng::new(self.seed);
        let sequences = self.generate_sequences(&mut rng, &mut |rng| match rng.below(2) {
            0 => describe::<Old>("old", &generate_old(rng)),
            _ => describe::<New>("new", &generate_new(rng)),
        });

        let announcements = [announce_alone::<Old>(), announce_alone::<New>()];
        let queries = if self.queries.is_empty() {
            let machine = ignore_panics(Typed::<Old>::default);
            Queries::MadeUp(machine.map(|machine| make_up_queries(&machine)).unwrap_or_default())
        } else {
            Queries::Given(&self.queries)
        };
        let check = |steps: &[Step]| check_sequence::<Old, New>(steps, &queries, &announcements);
        check_sequences(self.shrink_budget, &[Vec::new()], &check)?;
        check_sequences(self.shrink_budget, &sequences, &check)?;

        let old_timeouts = Timeouts::probe(&Rules { new_machine: &Typed::<Old>::for_tests, queries: &[] }, &sequences, self.longest_wait());
        let new_timeouts = Timeouts::probe(&Rules { new_machine: &Typed::<New>::for_tests, queries: &[] }, &sequences, self.longest_wait());
        let timeouts = old_timeouts.into_iter().chain(new_timeouts).min_by_key(|timeouts| timeouts.tick_ms_max);
        timeouts
            .map_or(Ok(()), |timeouts| check_rounds(self.shrink_budget, &timeouts.generate_rounds(&sequences, &mut rng), &check).map(drop))
    }
}

/// The queries whose answers are compared.
enum Queries<'a> {
    Given(&'a [Bytes]),
    /// They need not be valid, so they may panic.
    MadeUp(Vec<Bytes>),
}

fn describe<M: Machine<Command: Debug>>(release: &str, command: &M::Command) -> (String, Bytes) {
    (format!("{release} client: {command:?}"), encode_command::<M>(command))
}

/// The command that activates the version of `M`.
fn announce_alone<M: Machine>() -> Bytes {
    Typed::<M>::default().announcement("n1".into(), vec!["n1".into()]).to_command()
}

fn check_sequence<Old: Machine, New: Machine>(
    steps: &[Step],
    queries: &Queries<'_>,
    [start, activation]: &[Bytes; 2],
) -> Result<(), Violation> {
    let mut old = Typed::<Old>::default();
    apply_command(&mut old, start, 0, true);
    let mut new = load_snapshot::<New>("new", &old)?;

    for step in steps {
        if let Action::Elapse { tick_ms, tick_count } = step.action {
            // Either member's ticks reach both.
            for _ in 0..tick_count {
                if !old.awaits_time() && !new.awaits_time() {
                    break;
                }
                old.elapse(tick_ms);
                new.elapse(tick_ms);
            }
        } else {
            compare_replies::<Old, New>(&step.apply(&mut old, true), &step.apply(&mut new, true))?;
        }
        compare_states(&old, &new)?;
        match queries {
            Queries::Given(queries) => {
                for query in *queries {
                    compare_answers(&old, &new, query)?;
                }
            }
            Queries::MadeUp(queries) => {
                for query in queries {
                    ignore_panics(|| compare_answers(&old, &new, query)).unwrap_or(Ok(()))?;
                }
            }
        }
    }

    apply_command(&mut new, activation, 0, true);
    steps.iter().for_each(|step| drop(step.apply(&mut new, true)));
    load_snapshot::<New>("new", &new).map(drop)
}

fn compare_replies<Old: Machine, New: Machine>(old: &Bytes, new: &Bytes) -> Result<(), Violation> {
    let (rule, message) = match [old, new].map(rejection_of) {
        [Some(Rejection::Malformed), _] => {
            ("command", "the old release cannot decode the last command. If it is new, return a new `VERSION` from `introduced_in`".into())
        }
        [_, Some(Rejection::Malformed)] => {
            ("command", "the new release cannot decode the last command. Keep its name, its fields and its `introduced_in`".into())
        }
        _ => match compare_responses::<Old::Reply, New::Reply>(old, new, GATING_ADVICE) {
            Ok(()) => return Ok(()),
            Err(difference) => ("reply", format!("the reply has changed: {difference}")),
        },
    };
    Err(Violation::new(rule, message))
}

fn compare_answers<Old: Machine, New: Machine>(old: &Typed<Old>, new: &Typed<New>, query: &Bytes) -> Result<(), Violation> {
    let old_answer = old.query(query);
    let new_answer = new.query(query);
    let is_new_query = rejection_of(&old_answer) == Some(Rejection::Malformed);
    if is_new_query {
        return Ok(());
    }

    compare_responses::<Old::Answer, New::Answer>(&old_answer, &new_answer, "Add a new query instead").map_err(|difference| {
        Violation::new("reply", format!("the answer to the query {} has changed: {difference}", Notation::Typed.query(query)))
    })
}

/// Checks that the clients of both releases can use the responses of both. `advice` is for a response with another meaning.
fn compare_responses<Old, New>(old: &Bytes, new: &Bytes, advice: &str) -> Result<(), String>
where
    Old: Serialize + DeserializeOwned,
    New: Serialize + DeserializeOwned,
{
    if old == new {
        return Ok(());
    }
    let difference = format!("the new release gives {} instead of {}", Notation::Typed.reply(new), Notation::Typed.reply(old));

    let old_clients_view =
        reencode_reply::<Old>(new).map_err(|error| format!("{difference}, and an old client cannot decode that ({error}). {advice}"))?;
    if reencode_reply::<Old>(old) != Ok(old_clients_view) {
        return Err(format!("{difference}. {advice}"));
    }

    match reencode_reply::<New>(old) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!("{difference}, and a new client cannot decode the old form ({error}). Add `#[serde(default)]`")),
    }
}

fn rejection_of(response: &Bytes) -> Option<Rejection> {
    decode_reply::<IgnoredAny>(response).and_then(Result::err)
}

fn compare_states<Old: Machine, New: Machine>(old: &Typed<Old>, new: &Typed<New>) -> Result<(), Violation> {
    let compare = |expected: &dyn StateMachine, actual: &dyn StateMachine| {
        compare_images(&expected.image().collect(), &actual.image().collect(), Notation::Typed)
    };
    let (upgraded, downgraded) = (load_snapshot::<New>("new", old)?, load_snapshot::<Old>("old", new)?);
    let result = compare(&upgraded, new).and_then(|()| compare(old, &downgraded));
    result.map_err(|difference| Violation::new("state", format!("in the new release, {difference}. {GATING_ADVICE}")))?;

    // Members with equal versions compare their encoded values.
    let result = if Old::VERSION == New::VERSION { compare(old, new) } else { Ok(()) };
    result.map_err(|difference| Violation::new("version", format!("in the new release, {difference}. Raise `VERSION`")))
}

fn load_snapshot<M: Machine>(release: &str, source: &dyn StateMachine) -> Result<Typed<M>, Violation> {
    let mut machine = Typed::default();
    let cause = match catch_panic(|| machine.load(&mut source.image())) {
        Ok(Ok(())) => return Ok(machine),
        Ok(Err(corrupt)) => corrupt.what.to_string(),
        Err(refusal) => refusal.message,
    };
    Err(Violation::new("snapshot", format!("the {release} release cannot load the state: {cause}")))
}
