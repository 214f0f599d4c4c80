//! Runs an application's state machine in the fault simulator, under every strategy.
//!
//! The simulator needs short, unique commands that each write one of its own keys. A simulated command is therefore a [`Ticket`] for one of
//! the application's, and its footprint has that key in addition. Group time and queries are left to the checks without replicas.

use super::notation::Notation;
use super::rules::{Step, apply_command};
use crate::checkers::ledger::Violation;
use crate::kind::{Checker, GeneratedOperation, History, Kind, Machine, OpId, OperationMix, Ordering, ReadQuery, Workload};
use crate::outcome::Verdict;
use crate::schedule::{Group, Operation, OperationKind, Options};
use crate::shrink::ShrinkBudget;
use crate::simulator::Simulator;
use bytes::Bytes;
use concur_base::{ApplyContext, Change, Corrupt, Footprint, Rng, StateMachine, Wire};
use std::cell::RefCell;
use std::sync::Arc;

/// A larger footprint counts as everything, so that a command fits a simulated message.
const FOOTPRINT_BYTES_MAX: usize = 512;
const MESSAGE_BYTES_MIN: usize = 4096;

/// The simulator's key, the index of the application's command, and the client, operation and attempt.
type Ticket = (u8, u64, (u64, u64, u64));

/// Returns the first failure's description, and the commands and faults of its shrunk run.
pub(super) fn check<M: StateMachine>(
    new_machine: &(impl Fn() -> M + Sync),
    steps: &[Step],
    first_seed: u64,
    simulations: u64,
    shrink_budget: ShrinkBudget,
) -> Result<(), (String, Vec<String>)> {
    let (texts, commands): (Vec<_>, Vec<_>) = steps.iter().filter_map(|step| Some((&step.text, step.command()?.clone()))).unzip();
    let kind = ApplicationKind { new_machine: &|| Box::new(new_machine()), commands: commands.into() };
    let simulator = Simulator::new(&kind);
    for seed in (0..simulations).map(|run| first_seed.wrapping_add(run)) {
        let ordering = if seed.is_multiple_of(2) { Ordering::PerKey } else { Ordering::Total };
        for strategy in concur_decision::registry() {
            let mut schedule =
                simulator.generate(&Options { replicas: Some(3), ordering: Some(ordering), ..Options::new(*strategy) }, seed);
            schedule.tuning.message_bytes_max = schedule.tuning.message_bytes_max.max(MESSAGE_BYTES_MIN);
            let Verdict::Violated(mut violation) = simulator.run(&schedule).verdict else { continue };
            if let Some(result) = simulator.shrink_within(&schedule, shrink_budget)
                && let Verdict::Violated(smaller) = result.outcome.verdict
            {
                (schedule, violation) = (result.schedule, smaller);
            }
            let mut commands = Vec::new();
            for (number, client) in schedule.clients.iter().enumerate() {
                let describe = |operation: &Operation| format!("client {number}: {}", texts[usize::from(operation.padding) % texts.len()]);
                commands.extend(client.operations.iter().map(describe));
            }
            commands.push(format!("each of the {} clients, last: {}", schedule.clients.len(), texts[0]));
            commands.extend(schedule.episodes.iter().map(|episode| format!("(meanwhile {episode})")));
            commands.extend(schedule.wishes.iter().map(|change| format!("(meanwhile {change})")));
            return Err((format!("under {}, at seed {seed}: {violation}", strategy.traits.name), commands));
        }
    }
    Ok(())
}

struct ApplicationKind<'a> {
    new_machine: &'a (dyn Fn() -> Box<dyn StateMachine> + Sync),
    commands: Arc<[Bytes]>,
}

impl Kind for ApplicationKind<'_> {
    fn name(&self) -> &'static str {
        "application"
    }

    fn machine(&self, _: &Group) -> Box<dyn Machine> {
        Box::new(TicketMachine { inner: (self.new_machine)(), commands: self.commands.clone(), is_stored: false })
    }

    fn key(&self, number: u8) -> Bytes {
        simulator_key(number)
    }

    /// The padding selects the command.
    fn generate_operation(&self, rng: &mut Rng, mix: &OperationMix) -> GeneratedOperation {
        GeneratedOperation { kind: OperationKind::Put, key: rng.below(mix.key_count.into()) as u8, padding: rng.next_u64() as u16 }
    }

    fn workload(&self, _: &Group) -> Box<dyn Workload> {
        Box::new(TicketWorkload)
    }

    fn checker(&self, group: &Group) -> Box<dyn Checker> {
        Box::new(SerialChecker(RefCell::new(self.machine(group))))
    }
}

struct TicketWorkload;

impl Workload for TicketWorkload {
    fn command(&mut self, id: OpId, operation: &Operation, _: &mut Rng) -> Bytes {
        encode_ticket(id, 0, operation)
    }

    fn query(&self, id: OpId, attempt: u32, operation: &Operation, _: &mut Rng) -> ReadQuery {
        ReadQuery { query: encode_ticket(id, attempt, operation), footprint: Footprint::read(simulator_key(operation.key)) }
    }
}

/// Checks that one machine without faults gives the replies that the replicas gave.
struct SerialChecker(RefCell<Box<dyn Machine>>);

impl Checker for SerialChecker {
    fn check_history(&self, history: &History<'_>) -> Verdict {
        for command in history.applied_commands() {
            let expected = self.0.borrow_mut().apply(&command.body, &ApplyContext { time_ms: command.time_ms });
            if expected != command.reply {
                let notation = Notation::of(&**self.0.borrow());
                let message = format!("replicas replied {} instead of {}", notation.reply(&command.reply), notation.reply(&expected));
                return Verdict::Violated(Violation::new("reply", message));
            }
        }
        Verdict::Valid
    }
}

struct TicketMachine {
    inner: Box<dyn StateMachine>,
    commands: Arc<[Bytes]>,
    /// Whether the engine has the initial state, which a real node stores when it creates the group.
    is_stored: bool,
}

impl TicketMachine {
    fn resolve(&self, ticket: &[u8]) -> (Bytes, Bytes) {
        let (key, index, _) = Ticket::from_bytes(&Bytes::copy_from_slice(ticket)).expect("the workload encoded this ticket");
        (simulator_key(key), self.commands[index as usize % self.commands.len()].clone())
    }
}

impl StateMachine for TicketMachine {
    fn footprint(&self, ticket: &[u8]) -> Footprint {
        let (key, command) = self.resolve(ticket);
        let mut footprint = self.inner.footprint(&command);
        footprint.join(Footprint::write(key));
        if footprint.size_bytes() > FOOTPRINT_BYTES_MAX { Footprint::Everything } else { footprint }
    }

    fn apply(&mut self, ticket: &Bytes, context: &ApplyContext) -> Bytes {
        let (_, command) = self.resolve(ticket);
        apply_command(self.inner.as_mut(), &command, context.time_ms, true)
    }

    fn query(&self, _: &[u8]) -> Bytes {
        Bytes::new()
    }

    fn changes(&mut self) -> Vec<Change> {
        let changes = self.inner.changes().into_iter().map(|change| Change { key: stored_key(&change.key), ..change });
        if std::mem::replace(&mut self.is_stored, true) { changes.collect() } else { Change::full_state(self.image()) }
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(self.inner.image().map(|(key, value)| (stored_key(&key), value)))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.is_stored = true;
        self.inner.load(&mut entries.map(|(key, value)| (key.slice(1..), value)))
    }

    fn digest(&self) -> u64 {
        self.inner.digest()
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }

    fn unlisted_field_bytes(&self) -> Option<usize> {
        self.inner.unlisted_field_bytes()
    }
}

fn encode_ticket(id: OpId, attempt: u32, operation: &Operation) -> Bytes {
    let ticket: Ticket = (operation.key, operation.padding.into(), (id.client.into(), id.number.into(), attempt.into()));
    ticket.to_bytes()
}

fn simulator_key(number: u8) -> Bytes {
    Bytes::copy_from_slice(&[0, 0, b's', number])
}

/// A prefix keeps the application's entries apart from the simulator's.
fn stored_key(key: &[u8]) -> Bytes {
    [b"a", key].concat().into()
}
