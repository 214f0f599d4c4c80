//! Transfer: a replica that needs entries that its peers have truncated installs a snapshot from one of them ([`crate::source`]), in
//! chunks, and goes on from there.
//!
//! Each chunk is loaded beside the present state as it comes, and the driver has the engine collect it. The loaded state takes the other's place
//! when the last chunk has come. The protocol hears of it only when the engine holds it durably. If the
//! source restarted or closed its view, it says so and the transfer begins again. If the source does not answer, the replica gives up, or
//! changes to another source as soon as the protocol names one.
//!
//! A snapshot can replace only a state that it covers. In a partial order the source may lack something that the receiver has applied. That
//! is decided, so the source will have it soon, and the receiver asks again. The protocol makes sure that the receiver does not stay ahead
//! in some lane for ever: new proposals depend on what was truncated, and so wait for the snapshot.

use crate::api::{Install, Output, Refused, SnapshotPart};
use crate::replica::Replica;
use crate::source::CHUNKS_AHEAD_MAX;
use crate::state::flights::Flight;
use crate::state::transfers::{Fetching, Loaded};
use concur_core::{AnyInput, Frontier, Loader, ReplicaId, ReplicaSet, StateMachine};
use concur_network::{Body, EncodedChunk};

/// How many times the receiver asks for one chunk before it gives up the transfer.
const ASKED_MAX: u32 = 5;
/// How many times it begins again because the snapshot did not cover its own state, or was gone.
const BEGUN_MAX: u32 = 5;
/// How many times it asks for a later chunk if the source is alive but busy: beginning again would take the source longer.
const ASKED_ON_MAX: u32 = 40;

impl<M: StateMachine> Replica<M> {
    /// Starts to fetch a snapshot that covers `frontier`, unless this replica has applied that much or a live source is already sending
    /// one.
    pub(crate) fn fetch(&mut self, from: ReplicaId, frontier: Option<&Frontier>, out: &mut Output) {
        let answers = |fetching: &Fetching<M>| fetching.from == from || fetching.asked < 2;
        let under_way = self.transfers.installing.is_some() || self.transfers.fetching.as_ref().is_some_and(answers);
        if under_way || from == self.me() || frontier.is_some_and(|frontier| self.sequencer.covers(frontier)) {
            return;
        }
        out.notes.push(("state fetched", None));
        self.transfers.fetching = Some(Fetching::new(from, self.now));
        self.retry_fetch(out);
    }

    /// Asks again for the missing chunk, if it is time.
    pub(crate) fn retry_fetch(&mut self, out: &mut Output) {
        let ask_at = self.now + self.settings.config.election;
        let is_heard = |from| self.peers.get(&from).is_some_and(|peer| self.seems_up(peer));
        let source = self.transfers.fetching.as_ref().filter(|fetching| fetching.ask_at <= self.now && !self.transfers.held);
        let Some(asked_max) = source.map(|fetching| match fetching.chunk > 0 && is_heard(fetching.from) {
            true => ASKED_ON_MAX,
            false => ASKED_MAX,
        }) else {
            return;
        };
        let Some(fetching) = &mut self.transfers.fetching else { return };
        fetching.asked += 1;
        if fetching.asked > asked_max || fetching.begun > BEGUN_MAX {
            self.transfers.fetching = None;
            return out.notes.push(("state fetch given up", None));
        }
        fetching.ask_at = ask_at;
        let body = Body::StateWanted { transfer: fetching.transfer, chunk: fetching.chunk };
        let to = ReplicaSet::one(fetching.from);
        self.send_body(to, false, body, out);
    }

    /// The source no longer knows the transfer, so it begins again.
    pub(crate) fn state_gone(&mut self, from: ReplicaId, transfer: u64, out: &mut Output) {
        let now = self.now;
        let Some(fetching) = &mut self.transfers.fetching else { return };
        if fetching.from == from && fetching.transfer == transfer && transfer != 0 {
            fetching.begin_again(now);
            self.retry_fetch(out);
        }
    }

    /// A chunk of a peer's snapshot arrived. One that overtook others waits for them.
    pub(crate) fn state(&mut self, from: ReplicaId, chunk: EncodedChunk, out: &mut Output) {
        if out.install.is_some() {
            return; // The driver would take it for a part of the snapshot that this step has installed.
        }
        let Some(fetching) = &mut self.transfers.fetching else { return };
        let begins = fetching.transfer == 0 && chunk.chunk == 0;
        let is_awaited = (fetching.chunk..fetching.chunk + CHUNKS_AHEAD_MAX).contains(&chunk.chunk);
        if fetching.from != from || !is_awaited || !(begins || fetching.transfer == chunk.transfer) {
            return;
        }
        fetching.transfer = chunk.transfer;
        fetching.early.insert(chunk.chunk, chunk);
        let before = fetching.chunk;
        while let Some(fetching) = &mut self.transfers.fetching
            && let Some(chunk) = fetching.early.remove(&fetching.chunk)
        {
            self.take_chunk(chunk, out);
        }
        if self.transfers.fetching.as_ref().is_some_and(|fetching| fetching.chunk > before) {
            self.retry_fetch(out);
        }
    }

    /// Takes in the chunk that is next.
    fn take_chunk(&mut self, chunk: EncodedChunk, out: &mut Output) {
        let Some(fetching) = &mut self.transfers.fetching else { return };
        (fetching.chunk, fetching.asked, fetching.ask_at) = (chunk.chunk + 1, 0, self.now);
        out.fetched.push(SnapshotPart { first: chunk.chunk == 0, entries: chunk.entries.clone() });
        let loaded = fetching.loaded.get_or_insert_with(|| Loaded::new((self.transfers.loader)(&self.machine)));
        if loaded.add(chunk.entries).is_err() {
            self.transfers.fetching = None;
            out.notes.push(("malformed state dropped", None));
        } else if chunk.last {
            self.install(out);
        }
    }

    /// Replaces the state by the snapshot, if that is ahead. If it is ahead in one lane and behind in another, asks for a later one.
    fn install(&mut self, out: &mut Output) {
        let again_at = self.now + self.settings.config.heartbeat;
        let Some(mut fetching) = self.transfers.fetching.take() else { return };
        let Some(Loaded { image, machine, entries }) = fetching.loaded.take() else { return };
        let (Some(mark), Some(configuration)) = (image.mark, image.configuration) else {
            return out.notes.push(("malformed state dropped", None));
        };
        let enters = mark.frontier.epoch > self.epoch();
        let sound = self.settings.accepts(&configuration, mark.frontier.epoch);
        // After the snapshot is stored, a vote begins with it. If it could not begin, this replica would never start again.
        if !sound || ((enters || self.life.is_empty()) && !self.settings.can_begin(&configuration, &mark, self.now)) {
            return out.notes.push(("malformed state dropped", None));
        }
        if mark.frontier.epoch < self.epoch() || self.life.changes_epoch() {
            return out.notes.push(("state of another epoch dropped", None));
        }
        if self.sequencer.covers(&mark.frontier) && !self.life.is_empty() {
            return out.notes.push(("state behind dropped", None));
        }
        if !mark.frontier.covers(&self.sequencer.frontier()) {
            fetching.begin_again(again_at);
            self.transfers.fetching = Some(fetching);
            return out.notes.push(("state aside dropped", None));
        }
        if machine.finish(&mut self.machine).is_err() {
            return out.notes.push(("malformed state dropped", None));
        }
        // The whole image goes to the engine. Earlier changes are part of it or came before it.
        self.keeping.handed_out(&self.machine.changes());
        out.bulk = None;
        self.executed = image.executed;
        self.pace.install(self.now);
        out.notes.push(("state installed", None));
        out.changed = true;
        out.install = Some(Install { mark: mark.clone(), entries });
        self.forget_flights(out);
        self.window.restart(mark.frontier.clone());
        if enters || self.life.is_empty() {
            out.notes.push(("state of a later epoch installed", None));
            return self.enter(configuration, mark, false, out);
        }
        self.sequencer.install(&mark);
        self.decided = true;
        self.following.ask_again(self.now);
        self.transfers.installing = Some(mark);
    }

    /// Gives up the batches that the snapshot has applied, because their replies are unknown here.
    fn forget_flights(&mut self, out: &mut Output) {
        for id in self.flights.ids() {
            if !self.executed.contains(id) {
                continue;
            }
            let waiting = self.flights.remove(id.number).map(|Flight { waiting, .. }| waiting);
            for (token, _) in waiting.into_iter().flatten().flatten() {
                out.replies.push((token, Err(Refused::Unknown)));
            }
        }
    }

    /// Has snapshots loaded by this instead of [`StateMachine::loader`], such as on another thread.
    pub fn load_with(&mut self, loader: fn(&M) -> Box<dyn Loader<M>>) {
        self.transfers.loader = loader;
    }

    /// Whether a snapshot is being fetched: while it is, the engine keeps what came of it.
    pub fn is_fetching(&self) -> bool {
        self.transfers.fetching.is_some()
    }

    /// The driver has enough to write of the snapshot that is being fetched, or it takes more again.
    pub fn hold_fetch(&mut self, held: bool) {
        let was_held = std::mem::replace(&mut self.transfers.held, held);
        if let Some(fetching) = self.transfers.fetching.as_mut().filter(|_| was_held && !held) {
            fetching.ask_at = self.now;
        }
    }

    /// Tells the protocol about the snapshot once the engine holds it.
    pub(crate) fn installed(&mut self) {
        if let Some(mark) = self.transfers.installing.take_if(|mark| self.stored.covers(&mark.frontier))
            && self.life.votes()
        {
            self.inputs.push_back(AnyInput::Installed(mark));
        }
    }
}
