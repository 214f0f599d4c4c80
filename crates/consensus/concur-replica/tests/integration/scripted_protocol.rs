//! A scripted single-voter protocol, for testing how a replica handles rejections, lost proposals and recovered decisions.

use bytes::Bytes;
use concur_base::*;
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

/// The protocol's reaction to its next input.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Action {
    Reject(Refusal),
    Ignore,
    /// Decides a no-op at this number.
    Decide(u64),
    /// Requests a snapshot that covers this many instances.
    FetchSnapshot(ReplicaId, u64),
}

/// The scripted reactions, and the inputs received so far. After the script ends, the protocol decides every proposal.
#[derive(Debug, Default)]
pub(crate) struct Script {
    pub(crate) submit_actions: VecDeque<Action>,
    pub(crate) read_actions: VecDeque<Action>,
    pub(crate) submitted_ids: Vec<BatchId>,
    pub(crate) read_ids: Vec<ReadId>,
    pub(crate) floors: Vec<Frontier>,
    pub(crate) installed_frontiers: Vec<Frontier>,
    pub(crate) missing_instances: Vec<u64>,
}

thread_local! {
    static SCRIPT: RefCell<Script> = RefCell::default();
}

/// Reads or modifies this thread's script.
pub(crate) fn with_script<T>(f: impl FnOnce(&mut Script) -> T) -> T {
    SCRIPT.with_borrow_mut(f)
}

#[derive(Debug, Clone, Hash)]
pub(crate) struct ScriptedProtocol {
    values: Vec<Value>,
    decided_count: u64,
    proposed_ids: BTreeSet<BatchId>,
}

#[derive(Debug, Clone, Hash)]
pub(crate) struct DurableMessage {
    length: u64,
}
wire_struct!(DurableMessage { length });
impl Urgent for DurableMessage {}

#[derive(Debug, Clone, Hash)]
pub(crate) struct ProposalRecord {
    value: Value,
}
wire_struct!(ProposalRecord { value });

impl ScriptedProtocol {
    fn decide(&mut self, length: u64, cx: &mut Context<Self>) {
        while self.decided_count < length {
            let value = self.values[self.decided_count as usize].clone();
            value.id().map(|id| self.proposed_ids.remove(&id));
            cx.decide(Instance::slot(self.decided_count), value, ());
            self.decided_count += 1;
        }
    }
}

impl Protocol for ScriptedProtocol {
    type Message = DurableMessage;
    type Record = ProposalRecord;
    type Timer = u8;
    type Order = ();

    const TRAITS: Traits = Traits {
        name: "toy",
        title: "Toy",
        paper: "none",
        family: Family::Classic,
        order: Ordering::Total,
        floor: Floor::Local,
        has_leader: false,
        one_ballot: false,
        delay: CommitPath::Turns,
        delays: "0",
        quorums: "one voter",
        reads: "as the script says",
        choose: "in tests",
        avoid: "elsewhere",
        transitions: &[],
    };

    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        let values: Vec<Value> = boot.records.into_iter().map(|record| record.value).collect();
        let applied_count = boot.mark.frontier.below(LaneId(0));
        assert!(applied_count <= values.len() as u64, "applied records must be durable");
        let mut protocol = Self { values, decided_count: applied_count, proposed_ids: BTreeSet::new() };
        protocol.decide(protocol.values.len() as u64, cx);
        Ok(protocol)
    }

    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        match input {
            Input::Submit(value) => {
                let id = value.id().expect("a no-op is never submitted");
                let action = with_script(|script| {
                    script.submitted_ids.push(id);
                    script.submit_actions.pop_front()
                });
                match action {
                    Some(Action::Reject(reason)) => cx.refuse(id, reason),
                    Some(Action::Ignore) => {}
                    Some(Action::Decide(number)) => cx.decide(Instance::slot(number), Value::Noop, ()),
                    Some(Action::FetchSnapshot(from, length)) => cx.fetch(from, Frontier::slots(cx.config.epoch, length)),
                    None if self.proposed_ids.insert(id) => {
                        cx.persist(ProposalRecord { value: value.clone() });
                        self.values.push(value);
                        cx.send(ReplicaSet::one(cx.config.me), DurableMessage { length: self.values.len() as u64 });
                    }
                    None => {}
                }
            }
            Input::Receive { message, .. } => self.decide(message.length, cx),
            Input::Read { id, .. } => {
                let action = with_script(|script| {
                    script.read_ids.push(id);
                    script.read_actions.pop_front()
                });
                match action {
                    Some(Action::Reject(reason)) => cx.refuse_read(id, reason),
                    Some(_) => {}
                    None => cx.read_at(id, Frontier::slots(cx.config.epoch, self.decided_count)),
                }
            }
            Input::Floor(floor) => with_script(|script| script.floors.push(floor)),
            Input::Installed(mark) => with_script(|script| script.installed_frontiers.push(mark.frontier)),
            Input::Wanted(instance) => with_script(|script| script.missing_instances.push(instance.number)),
            Input::Expired(_) | Input::Peer(..) | Input::Leave => {}
        }
    }

    fn checkpoint(&self) -> Vec<ProposalRecord> {
        self.values.iter().cloned().map(|value| ProposalRecord { value }).collect()
    }

    fn inspect(&self) -> Inspection {
        Inspection { role: "toy", ..Inspection::default() }
    }
}

/// Encodes a record of the scripted protocol.
pub(crate) fn encode_record(value: Value) -> Bytes {
    [Epoch(0).to_bytes(), ProposalRecord { value }.to_bytes()].concat().into()
}
