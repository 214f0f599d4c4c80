//! `ObservedTree` is the real tree, with a record of the steps in which its zxid rose.

use bytes::Bytes;
use concur_base::{ApplyContext, Change, Corrupt, Footprint, StateMachine};
use concur_simulator::InstrumentedMachine;
use concur_tree::{JournalEntry, Tree, Zxid};
use std::cell::RefCell;

#[derive(Default)]
pub(super) struct ObservedTree {
    pub(super) tree: Tree,
    /// The steps since the ledger last looked.
    pub(super) steps: RefCell<Vec<Step>>,
}

/// A command, or a tick of group time, that took at least one zxid.
pub(super) struct Step {
    pub(super) zxid: Zxid,
    pub(super) cause: Cause,
}

pub(super) enum Cause {
    Command {
        body: Bytes,
        reply: Bytes,
    },
    /// The entries say which sessions and containers the tree has chosen to remove.
    Time(Vec<JournalEntry>),
}

impl ObservedTree {
    /// A new tree, as the type for which the replica is already compiled.
    pub(super) fn instrumented() -> InstrumentedMachine {
        InstrumentedMachine::wrap(Box::new(Self::default()), None)
    }

    pub(super) fn of(machine: &InstrumentedMachine) -> &Self {
        machine.inner().downcast_ref().expect("the machine comes from `instrumented`")
    }
}

impl StateMachine for ObservedTree {
    fn footprint(&self, command: &[u8]) -> Footprint {
        self.tree.footprint(command)
    }

    fn apply(&mut self, command: &Bytes, context: &ApplyContext) -> Bytes {
        let (zxid, reply) = (self.tree.zxid(), self.tree.apply(command, context));
        if self.tree.zxid() != zxid {
            let cause = Cause::Command { body: command.clone(), reply: reply.clone() };
            self.steps.get_mut().push(Step { zxid: self.tree.zxid(), cause });
        }
        reply
    }

    fn elapse(&mut self, elapsed_ms: u64) {
        let (zxid, position) = (self.tree.zxid(), self.tree.journal_end());
        self.tree.elapse(elapsed_ms);
        if self.tree.zxid() != zxid {
            let entries = self.tree.journal_since(position).expect("the journal holds the changes of one tick");
            let cause = Cause::Time(entries.map(|(_, entry)| entry.clone()).collect());
            self.steps.get_mut().push(Step { zxid: self.tree.zxid(), cause });
        }
    }

    fn awaits_time(&self) -> bool {
        self.tree.awaits_time()
    }

    fn deadline_tolerance_ms(&self) -> Option<u64> {
        self.tree.deadline_tolerance_ms()
    }

    fn set_deadline_tolerance_ms(&mut self, tolerance_ms: u64) {
        self.tree.set_deadline_tolerance_ms(tolerance_ms);
    }

    fn query(&self, query: &[u8]) -> Bytes {
        self.tree.query(query)
    }

    fn changes(&mut self) -> Vec<Change> {
        self.tree.changes()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        self.tree.image()
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.tree.load(entries)
    }

    fn digest(&self) -> u64 {
        self.tree.digest()
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}
