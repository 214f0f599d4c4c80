//! `Rules` checks one sequence of steps on copies of a state machine, without replicas.

use super::notation::Notation;
use crate::checkers::ledger::Violation;
use crate::panic_guard::ignore_panics;
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, Change, Corrupt, ReplyNeeds, StateMachine, StoredState};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

/// One event in the life of a machine, with its description.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) text: String,
    pub(super) action: Action,
}

#[derive(Debug, Clone)]
pub(super) enum Action {
    Apply { body: Bytes, time_ms: u64 },
    Elapse { tick_ms: u64, tick_count: u64 },
    Store,
    Restart,
    InstallSnapshot,
}

impl Step {
    pub(super) fn command(&self) -> Option<&Bytes> {
        if let Action::Apply { body, .. } = &self.action { Some(body) } else { None }
    }

    /// Performs a step that every replica takes, and returns the client's reply.
    pub(super) fn apply(&self, machine: &mut dyn StateMachine, is_client_waiting: bool) -> Bytes {
        match &self.action {
            Action::Apply { body, time_ms } => return apply_command(machine, body, *time_ms, is_client_waiting),
            Action::Elapse { tick_ms, tick_count } => {
                for _ in 0..*tick_count {
                    if !machine.awaits_time() {
                        break;
                    }
                    machine.elapse(*tick_ms);
                }
            }
            _ => {}
        }
        Bytes::new()
    }
}

/// Applies a command through the methods that a replica calls.
pub(super) fn apply_command(machine: &mut dyn StateMachine, body: &Bytes, time_ms: u64, is_client_waiting: bool) -> Bytes {
    machine.footprint(body);
    let mut step = machine.begin_apply(body, &ApplyContext { time_ms }, ReplyNeeds::new(is_client_waiting, None));
    loop {
        match step {
            ApplyStep::Done { client_reply, .. } => return client_reply,
            _ => step = machine.continue_apply(),
        }
    }
}

type Image = BTreeMap<Bytes, Bytes>;

/// Everything that must be equal on replicas at the same position.
#[derive(Hash)]
struct VisibleState {
    replies: Vec<Bytes>,
    image: Image,
    answers: Vec<Bytes>,
    digest: u64,
    notation: Notation,
}

impl VisibleState {
    fn compare(&self, other: &Self) -> Result<(), String> {
        for (subject, own, others) in [("a reply", &self.replies, &other.replies), ("a query's answer", &self.answers, &other.answers)] {
            if let Some((own, other)) = own.iter().zip(others).find(|(own, other)| own != other) {
                return Err(format!("{subject} is {} instead of {}", self.notation.reply(other), self.notation.reply(own)));
            }
        }
        compare_images(&self.image, &other.image, self.notation)?;
        if self.digest == other.digest { Ok(()) } else { Err("the images are equal, but the digests differ".into()) }
    }
}

pub(super) struct Rules<'a, M> {
    pub(super) new_machine: &'a dyn Fn() -> M,
    pub(super) queries: &'a [Bytes],
}

impl<M: StateMachine> Rules<'_, M> {
    pub(super) fn check_determinism(&self, steps: &[Step], pause: Duration) -> Result<(), Violation> {
        let run = |is_client_waiting: bool| -> Result<Vec<VisibleState>, Violation> {
            let mut machine = self.replay(&[]);
            steps.iter().map(|step| self.observe(&mut machine, &[step], is_client_waiting)).collect()
        };
        let expected_states = run(true)?;
        std::thread::sleep(pause);
        for (is_client_waiting, circumstance) in [(true, "in a second run"), (false, "in a second run, without a waiting client")] {
            for (expected, actual) in expected_states.iter().zip(run(is_client_waiting)?) {
                let advice = "Use no clock, no random numbers and no iteration in hash order";
                expected
                    .compare(&actual)
                    .map_err(|difference| Violation::new("determinism", format!("{circumstance}, {difference}. {advice}")))?;
            }
        }
        Ok(())
    }

    /// Compares a machine that stores its changes, restarts and installs snapshots with one that only applies commands.
    pub(super) fn check_storage(&self, steps: &[Step]) -> Result<(), Violation> {
        let (mut reference, mut machine) = (self.replay(&[]), self.replay(&[]));
        let mut stored = read_image(&(self.new_machine)())?;
        for (index, step) in steps.iter().enumerate() {
            if matches!(step.action, Action::Store | Action::Restart | Action::InstallSnapshot) {
                store_changes(&mut machine, &mut stored)?;
            }
            if matches!(step.action, Action::Restart | Action::InstallSnapshot) {
                // The lagging member has missed the last command.
                let last_command = steps[..index].iter().rposition(|step| step.command().is_some()).unwrap_or(0);
                let earlier_steps = matches!(step.action, Action::InstallSnapshot).then(|| &steps[..last_command]);
                let result = self.load(&stored, earlier_steps);
                machine = result.map_err(|error| Violation::new("restart", format!("it rejects its own image: {}", error.what)))?;
            }
            self.observe(&mut reference, &[step], true)?.compare(&self.observe(&mut machine, &[step], true)?).map_err(|difference| {
                let advice = "The image (a typed machine's listed maps) must hold the whole state, and loading must replace all of it";
                Violation::new("restart", format!("after the state was stored or loaded, {difference}. {advice}"))
            })?;
        }
        store_changes(&mut machine, &mut stored)
    }

    /// Compares a typed machine's answers to made-up queries before and after a restart, to find a field that is not stored.
    pub(super) fn check_unlisted_fields(&self, steps: &[Step], queries: &[Bytes]) -> Result<(), Violation> {
        let machine = self.replay(steps);
        let restarted = self.load(&read_image(&machine)?, None);
        let restarted = restarted.map_err(|error| Violation::new("restart", format!("it rejects its own image: {}", error.what)))?;

        for query in queries {
            // A made-up query need not be valid.
            let Some((before, after)) = ignore_panics(|| (machine.query(query), restarted.query(query))) else { continue };
            if before != after {
                let message = format!(
                    "after a restart, the answer to the query {} is {} instead of {}. A field that `Machine::maps` does not list is not \
                     stored: derive `MachineState`, which names that field",
                    Notation::Typed.query(query),
                    Notation::Typed.reply(&after),
                    Notation::Typed.reply(&before),
                );
                return Err(Violation::new("restart", message));
            }
        }
        Ok(())
    }

    /// Swaps each pair of consecutive commands that claim not to conflict.
    pub(super) fn check_footprints(&self, steps: &[Step]) -> Result<(), Violation> {
        for (index, first) in steps.iter().enumerate() {
            let Some(first_body) = first.command() else { continue };
            let violation = |other: &str, effect: String| {
                Violation::new("footprint", format!("the footprints of {} and {other} do not conflict, but {effect}", first.text))
            };
            let mut machine = self.replay(&steps[..index]);
            let footprint = machine.footprint(first_body);
            for query in self.queries.iter().filter(|query| !machine.query_footprint(query).interferes(&footprint)) {
                if machine.query(query) != self.replay(&steps[..=index]).query(query) {
                    let query = Notation::of(&machine).query(query);
                    return Err(violation(&format!("the query {query}"), "the command changes its answer".into()));
                }
            }
            let Some((second, second_body)) = steps[index + 1..].iter().find_map(|step| Some((step, step.command()?))) else { continue };
            if !machine.footprint(second_body).interferes(&footprint) {
                let mut swapped = self.observe(&mut self.replay(&steps[..index]), &[second, first], true)?;
                swapped.replies.reverse();
                let result = self.observe(&mut machine, &[first, second], true)?.compare(&swapped);
                result.map_err(|difference| violation(&second.text, format!("in the reverse order {difference}")))?;
            }
        }
        Ok(())
    }

    /// A hash of the state after each step, for another process of this program.
    pub(super) fn hash_states(&self, steps: &[Step]) -> Vec<String> {
        let (mut machine, hasher) = (self.replay(&[]), BuildHasherDefault::<DefaultHasher>::new());
        steps.iter().map(|step| hasher.hash_one(self.observe(&mut machine, &[step], true).ok()).to_string()).collect()
    }

    pub(super) fn changes_image(&self, steps: &[Step]) -> bool {
        let (initial, mut machine) = (self.replay(&[]), self.replay(&[]));
        steps.iter().any(|step| {
            step.apply(&mut machine, true);
            machine.image().ne(initial.image())
        })
    }

    pub(super) fn replay(&self, steps: &[Step]) -> M {
        let mut machine = (self.new_machine)();
        machine.elapse(0);
        steps.iter().for_each(|step| drop(step.apply(&mut machine, true)));
        machine
    }

    /// Starts a machine from a stored state, or installs that state in a machine that has taken `earlier_steps`.
    fn load(&self, image: &Image, earlier_steps: Option<&[Step]>) -> Result<M, Corrupt> {
        let mut machine = earlier_steps.map_or_else(self.new_machine, |steps| self.replay(steps));
        let stored = Arc::new(StoredImage(image.clone()));
        if earlier_steps.is_some() {
            let mut loader = machine.loader();
            loader.stored_in(stored.clone());
            image.clone().into_iter().try_for_each(|entry| loader.add(vec![entry]))?;
            loader.finish(&mut machine)?;
        } else {
            machine.resume(stored.clone())?;
        }
        machine.stored_in(stored);
        // A replica discards these too: the engine already has the state.
        machine.changes();
        Ok(machine)
    }

    fn observe(&self, machine: &mut M, steps: &[&Step], is_client_waiting: bool) -> Result<VisibleState, Violation> {
        let replies = steps.iter().map(|step| step.apply(machine, is_client_waiting)).filter(|_| is_client_waiting).collect();
        let answers = self.queries.iter().map(|query| machine.query(query)).collect();
        Ok(VisibleState { replies, image: read_image(machine)?, answers, digest: machine.digest(), notation: Notation::of(machine) })
    }
}

fn read_image(machine: &dyn StateMachine) -> Result<Image, Violation> {
    let entries: Vec<_> = machine.image().collect();
    match entries.windows(2).find(|pair| pair[0].0 >= pair[1].0) {
        Some(pair) => {
            Err(Violation::new("image", format!("the key {:?} precedes {:?}. Sort the keys by their bytes", pair[0].0, pair[1].0)))
        }
        None => Ok(entries.into_iter().collect()),
    }
}

fn store_changes(machine: &mut dyn StateMachine, stored: &mut Image) -> Result<(), Violation> {
    let (changes, image) = (machine.changes(), read_image(machine)?);
    if changes.iter().any(Change::is_full_state_marker) {
        *stored = image;
        return Ok(());
    }
    for Change { key, value } in changes {
        match value {
            Some(value) => stored.insert(key, value),
            None => stored.remove(&key),
        };
    }
    compare_images(&image, stored, Notation::of(machine))
        .map_err(|difference| Violation::new("changes", format!("on disk, {difference}. Report every written and every removed key")))
}

pub(super) fn compare_images(expected: &Image, actual: &Image, notation: Notation) -> Result<(), String> {
    let Some(key) = expected.keys().chain(actual.keys()).find(|key| expected.get(*key) != actual.get(*key)) else { return Ok(()) };
    let describe = |image: &Image| image.get(key).map_or("absent".into(), |value| notation.stored_value(key, value));
    Err(format!("the entry {} is {} instead of {}", notation.stored_key(key), describe(actual), describe(expected)))
}

#[derive(Debug)]
struct StoredImage(Image);

impl StoredState for StoredImage {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.0.range(Bytes::copy_from_slice(from)..).all(|(key, value)| visit(key, value));
        Ok(())
    }

    fn cache_bytes_max(&self) -> usize {
        0
    }
}
