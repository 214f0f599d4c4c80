//! A seventh protocol: Viewstamped Replication, in a crate of its own.
//!
//! This is an example of how a protocol is added to Concur from outside. All of it is in this folder, and no other crate
//! knows its name. `docs/adding-a-protocol.md` leads through it, and `tests/examination.rs` runs the conformance suite
//! that every protocol of the registry passes.
//!
//! **The paper.** Barbara Liskov and James Cowling, "Viewstamped Replication Revisited", MIT-CSAIL-TR-2012-021, 2012. The paper's
//! *op-number* is the length of our log. Its *commit-number* is [`Viewstamped::decided`](Viewstamped), a count too; positions start
//! at 0. Its *state* and *checkpoint* belong to the replica: a protocol asks for them with [`Context::fetch`].
//!
//! **How it works.** Views are numbered, and everybody can tell a view's primary from its number: the voters take turns. Within
//! a view every log is a prefix of the primary's. A backup appends what continues its own log and acknowledges a length. What a
//! quorum holds durably is committed, whatever view it was proposed in (§4.1). A backup that does not hear the primary asks for the
//! next view. When a quorum asks for it, its members promise to take nothing of earlier views any more and tell the new primary how good their
//! logs are: first by the last view whose log they held in full, then by length (§4.2). The primary takes the best log of a quorum as its own
//! and begins the view.
//!
//! **Compared with Raft.** Nobody is elected, and the next primary need not have a good log: it gets one. Entries of
//! old views are committed by counting. Both are sound because every backup holds the whole log that a view begins with *before* it
//! acknowledges anything in the view.
//!
//! - `normal`: what a primary proposes and backups append.
//! - `commit`: counting, learning what is committed, truncating.
//! - `view_change`: requests for a view, promises, choosing a log, handing over.
//! - `transfer`: getting a log or a snapshot from a replica that has it.
//! - `read`: which frontier makes a read linearizable.
//! - `restart`: starting from records.
//!
//! Where it departs from the paper, and why that is sound:
//!
//! - Promises and logs are durable before they count, so a replica that crashed looks like one that was slow. There is no recovery
//!   protocol (§4.3) and no nonce. But a primary sends entries while its own disk syncs, so after a crash it may have sent what it
//!   no longer has: a replica that restarts never leads the view that it is in.
//! - `StartViewChange` binds nobody; the promise is `DoViewChange`. So an isolated replica may ask for views for ever and disturbs nobody. In the
//!   paper too, the choice of a log rests on the second message.
//! - Logs do not travel inside `DoViewChange` and `StartView`. A replica that lacks entries asks for them (`GetState`, §5.2), in parts that
//!   fit a message. Entries carry the view that they were proposed in, so a [`Point`] says up to where two logs are equal.
//!
//! What is not here: reconfiguration (§7; epochs replace it), leases and so reads at the primary alone (§6.3; reads ask a
//! quorum), batching (§6.2; the replica does it), witnesses (§6.1). A view passes to the next replica in turn even if that is down, which
//! costs one more timeout.

mod commit;
mod log;
mod messages;
mod normal;
mod read;
mod restart;
mod transfer;
mod view_change;

pub use messages::{Entry, Message, Point, Record, Timer, View};

use crate::normal::Peer;
use concur_core::{
    BatchId, Boot, Context, Corrupt, Delay, Family, Floor, Health, Input, Inspection, Ordering, Protocol, ReadId, ReplicaId, ReplicaSet,
    Ticket, Time, Traits,
};
use log::Log;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// One replica's vote in Viewstamped Replication.
///
/// The core is plain data: it can be cloned, hashed and compared with what a paper's figure shows.
#[derive(Debug, Clone, Hash)]
pub struct Viewstamped {
    /// The view promised to: the paper's view-number. It never falls, and is durable before anybody hears of it.
    view: View,
    /// The ticket of the record that holds the promise.
    promised: Ticket,
    /// The primary of that view; `None` in view 0.
    turn: Option<ReplicaId>,
    /// The last view whose log was held in full.
    normal: View,
    log: Log,
    /// Entries of this view's primary that arrived out of order, by position.
    early: BTreeMap<u64, Entry>,
    /// How many instances are known to be decided, from the first on. At least the log's base.
    decided: u64,
    /// The applied state does not reach the log's base, so this replica must fetch a snapshot.
    lacking: bool,
    role: Role,
    /// When the primary was heard last, or the wait began.
    heard: Time,
    /// The election timeout, counted from `heard`.
    patience: Duration,
    /// The connection to the primary was lost after it was heard last.
    down: bool,
    /// The view that each replica, this one included, asks for while it does not hear the primary.
    wishes: BTreeMap<ReplicaId, View>,
    reads: BTreeMap<ReadId, Asked>,
}

/// What a replica is in its view: the paper's status, and whether it is the primary.
#[derive(Debug, Clone, Hash)]
enum Role {
    /// It has promised, and does not hold the view's log yet.
    Waiting(Waiting),
    /// It follows the primary.
    Backup,
    /// It is the primary, and the view has begun.
    Primary(Box<Primary>),
}

/// Waits for its view's log.
#[derive(Debug, Clone, Hash, Default)]
struct Waiting {
    /// The reports that the view's future primary has received, its own included. Empty at other replicas.
    reports: BTreeMap<ReplicaId, Report>,
    /// The log transfer in progress, once its source is known.
    gather: Option<Gather>,
}

/// What a primary knows besides its log.
#[derive(Debug, Clone, Hash)]
struct Primary {
    /// The length of the log when the view began. A voter that acknowledges less has not joined the view.
    started: u64,
    /// What is known of each voter, this replica too.
    peers: Vec<Peer>,
    /// The names of the undecided values in the log.
    proposed: BTreeSet<BatchId>,
}

impl Primary {
    /// Nobody has joined yet.
    fn new(started: u64, voters: ReplicaSet, proposed: BTreeSet<BatchId>, now: Time) -> Self {
        let peer = |id| Peer { id, acknowledged: None, next: started, heard: now, progressed: now };
        Self { started, peers: voters.iter().map(peer).collect(), proposed }
    }

    fn peer(&mut self, id: ReplicaId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|peer| peer.id == id)
    }

    /// The voters of which `is` holds.
    fn those(&self, is: impl Fn(&Peer) -> bool) -> ReplicaSet {
        self.peers.iter().filter(|peer| is(peer)).map(|peer| peer.id).collect()
    }
}

/// A read that waits.
#[derive(Debug, Clone, Hash)]
struct Asked {
    /// Who answered.
    answered: ReplicaSet,
    /// The longest log of theirs, and of this replica.
    length: u64,
    /// When it came.
    since: Time,
}

/// A log transfer in progress.
#[derive(Debug, Clone, Hash)]
struct Gather {
    from: ReplicaId,
    /// The end of what both logs have; `None` before the first part names it.
    prior: Option<Point>,
    /// What follows it.
    entries: Vec<Entry>,
    /// How many are decided, as the source says.
    decided: u64,
}

impl Gather {
    fn new(from: ReplicaId) -> Self {
        Self { from, prior: None, entries: Vec::new(), decided: 0 }
    }

    /// The end of what is here already.
    fn end(&self) -> Option<Point> {
        let prior = self.prior?;
        let view = self.entries.last().map_or(prior.view, |entry| entry.view);
        Some(Point { view, length: prior.length + self.entries.len() as u64 })
    }
}

/// How good a log is: later views first, then longer logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Report {
    /// The last view whose log was held in full.
    normal: View,
    length: u64,
}

impl Protocol for Viewstamped {
    type Message = Message;
    type Record = Record;
    type Timer = Timer;
    type Order = View;

    const TRAITS: Traits = Traits {
        name: "viewstamped",
        title: "Viewstamped Replication",
        paper: "Liskov and Cowling, Viewstamped Replication Revisited, 2012",
        family: Family::Leadership,
        order: Ordering::Total,
        floor: Floor::Local,
        has_leader: true,
        one_ballot: true,
        delay: Delay::Leader,
        delays: "2 at the primary, 4 elsewhere",
        quorums: "a majority changes the view and a majority appends; other sizes and weights where the two always share a voter",
        reads: "strong, by asking a quorum how long its logs are",
        choose: "to see how a protocol is added; elections that cannot be split between candidates",
        avoid: "replicas that are down for long: views pass through their turns",
        transitions: &[SUSPECTED, PROMISED, BEST_LOG_TAKEN, STARTED, JOINED, SUFFIX_CUT, STATE_TAKEN, READ, HANDED_OVER, STEPPED_DOWN],
    };

    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        Self::start(boot, cx)
    }

    /// The single entry point. Each arm is one call, so that this is the table of contents.
    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        match input {
            Input::Submit(value) => self.submit(value, cx),
            Input::Receive { from, message } => self.receive(from, message, cx),
            Input::Expired(Timer::Patience) => self.lose_patience(cx),
            Input::Expired(Timer::Pulse) => self.pulse(cx),
            Input::Read { id, footprint: _ } => self.read(id, cx),
            Input::Wanted(instance) => self.fetch_if_lost(instance, cx),
            Input::Installed(mark) => self.installed(&mark, cx),
            Input::Floor(frontier) => self.forget(&frontier, cx),
            Input::Peer(id, Health::Up) => self.peer_up(id, cx),
            Input::Peer(id, Health::Down) => self.peer_down(id, cx),
            Input::Leave => self.leave(cx),
        }
    }

    fn checkpoint(&self) -> Vec<Record> {
        self.records()
    }

    fn inspect(&self) -> Inspection {
        let (role, leader) = match &self.role {
            Role::Waiting(_) => ("candidate", None),
            Role::Backup => ("follower", self.turn),
            Role::Primary(_) => ("leader", self.turn),
        };
        let details = vec![
            ("length", self.log.length().to_string()),
            ("decided", self.decided.to_string()),
            ("base", self.log.base().to_string()),
            ("normal", self.normal.0.to_string()),
        ];
        Inspection {
            role,
            ballot: self.view.0,
            leader,
            undecided: self.log.length() - self.decided,
            retained: self.log.length() - self.log.base(),
            retained_bytes: self.log.bytes(),
            details,
        }
    }
}

const SUSPECTED: &str = "primary suspected";
const PROMISED: &str = "promised to a later view";
const BEST_LOG_TAKEN: &str = "best log taken from another";
const STARTED: &str = "view started";
const JOINED: &str = "view joined";
const SUFFIX_CUT: &str = "suffix given up";
const STATE_TAKEN: &str = "log replaced by state";
const READ: &str = "read served by a quorum";
const HANDED_OVER: &str = "primary handed over";
const STEPPED_DOWN: &str = "primary without a quorum";

impl Viewstamped {
    /// Takes a message from another voter, or from itself.
    fn receive(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        let voters = cx.config.voters();
        if !voters.contains(from) || !voters.contains(cx.config.me) {
            return;
        }
        match message {
            // These belong to no view, or to one that nobody has entered yet.
            Message::Read { id } => self.asked_to_read(from, id, cx),
            Message::Length { id, length } => self.told_length(from, id, length, cx),
            Message::StartViewChange { view } => self.wished(from, view, cx),
            message => self.receive_in_view(from, message, cx),
        }
    }

    /// Handles a message of a view. Answers one of an earlier view with `Newer`, and promises to a later view first.
    fn receive_in_view(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        let Some(view) = message.view() else { return };
        if view < self.view {
            return cx.send(ReplicaSet::one(from), Message::Newer { view: self.view });
        }
        if view > self.view {
            self.promise(view, cx);
        }
        let by_primary = self.turn == Some(from);
        match message {
            Message::DoViewChange { normal, length, .. } => self.reported(from, Report { normal, length }, cx),
            Message::GetState { end, decided, .. } => self.asked_for_state(from, end, decided, cx),
            Message::NewState { prior, entries, until, decided, .. } => self.new_state(from, prior, entries, until, decided, cx),
            Message::StartView { .. } if by_primary => self.heard_primary(0, cx),
            Message::Prepare { at, entries, decided, .. } if by_primary => self.prepare(at, entries, decided, cx),
            Message::Commit { decided, .. } if by_primary => self.heard_primary(decided, cx),
            Message::PrepareOk { length, .. } => self.prepared(from, length, cx),
            Message::Behind { base, .. } => self.behind(from, base, cx),
            _ => {}
        }
    }
}
