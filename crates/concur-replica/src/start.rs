//! Start: a replica begins empty, or recovers from its log and engine.

use crate::state::bundle::Bundle;
use crate::state::early::Early;
use crate::state::flights::{Flights, Unanswered};
use crate::state::following::Following;
use crate::state::haste::Haste;
use crate::state::image::{Image, MachineImage, is_of_replica};
use crate::state::keeping::Keeping;
use crate::state::life::Life;
use crate::state::office::Office;
use crate::state::pace::Pace;
use crate::state::peers::{Lately, Peer};
use crate::state::pending::Pending;
use crate::state::reads::Reads;
use crate::state::spacing::Spacing;
use crate::state::terms::Terms;
use crate::state::transfers::Transfers;
use crate::state::window::Window;
use crate::{Output, Recovered, Replica, Settings};
use bytes::Bytes;
use concur_core::{AnyBoot, Corrupt, Epoch, Frontier, Mark, Reader, ReplicaSet, Rng, Start, StateMachine, StoredImage, Ticket, Time, Wire};
use concur_execution::Sequencer;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

impl<M: StateMachine> Replica<M> {
    /// Starts a replica from what its log and engine hold, if anything. Its first effects go to `out`.
    pub fn start(
        settings: Settings,
        recovered: Recovered,
        machine: M,
        now: Time,
        wall_ms: u64,
        rng: Rng,
        out: &mut Output,
    ) -> Result<Self, Corrupt> {
        Self::start_from(settings, recovered, None, machine, now, wall_ms, rng, out)
    }

    /// The same with an image that need not fit into memory. If it is `stored`, the state machine resumes from there,
    /// and `recovered` has the replica's own alone ([`own_entries`]).
    #[allow(clippy::too_many_arguments)]
    pub fn start_from(
        settings: Settings,
        recovered: Recovered,
        stored: Option<Arc<dyn StoredImage>>,
        mut machine: M,
        now: Time,
        wall_ms: u64,
        rng: Rng,
        out: &mut Output,
    ) -> Result<Self, Corrupt> {
        let mut settings = settings;
        let (state, kept) = Image::read(recovered.image)?;
        let empty = settings.joins && state.mark.is_none();
        // For the same epoch, the given configuration has the members' present addresses.
        if let Some(configuration) = state.configuration.filter(|known| known.epoch != settings.config.epoch) {
            settings.adopt(configuration)?;
        }
        let is_kept = state.mark.is_some();
        let mark = state.mark.unwrap_or_else(|| Mark::start(settings.config.epoch));
        if mark.frontier.epoch != settings.config.epoch {
            return Err(Corrupt::new("the applied state is of another epoch than its configuration"));
        }
        let mut keeping = Keeping::default();
        let stored = stored.map(|stored| Arc::new(MachineImage(stored)) as Arc<dyn StoredImage>);
        let has_state = stored.as_deref().map_or(Ok(!kept.is_empty()), has_entries)?;
        if has_state && !is_kept {
            return Err(Corrupt::new("the state's image has no applied position"));
        }
        // A machine that begins with some content may have a state from which everything was removed.
        if has_state || (is_kept && machine.image().next().is_some()) {
            match &stored {
                Some(stored) => machine.resume(stored.clone())?,
                None => machine.load(&mut kept.into_iter())?,
            }
            // The engine already has these changes, since the state came from it.
            keeping.handed_out(&machine.changes());
        }
        if let Some(stored) = stored {
            machine.stored_in(stored);
        }
        let (own, mut effects) = (Rng::new(rng.clone().next_u64()), Vec::new());
        let mut life = if empty { Life::Empty } else { Life::without_vote(settings.configuration.member(settings.config.me).is_some()) };
        if !empty && settings.may_vote() {
            let first = settings.configuration.first;
            let boot = AnyBoot { records: recovered.records, mark: mark.clone(), first, fresh: settings.begins, boot: settings.boot };
            let start = Start { now, rng, config: settings.config.clone() };
            life = Life::Voter((settings.strategy.recover)(boot, start, &mut effects)?);
        } else {
            check_outlived(&recovered.records, settings.config.epoch, empty)?;
        }
        let sequencer = match life.votes() {
            true => Sequencer::new(settings.strategy.traits.order, &mark),
            false => Sequencer::followed(mark.clone()),
        };
        let mut replica = Self {
            machine,
            life,
            ticket_base: 0,
            rng: own,
            sequencer,
            executed: state.executed,
            now,
            wall_ms,
            inbox: VecDeque::new(),
            messages: 0,
            pending: Pending::default(),
            flights: Flights::default(),
            bundle: Bundle::default(),
            spacing: Spacing::default(),
            reads: Reads::new(),
            unanswered: Unanswered::default(),
            inputs: VecDeque::new(),
            effects,
            held: BTreeMap::new(),
            durable: Ticket(0),
            decided: false,
            wanted: BTreeSet::new(),
            stored: mark.frontier.clone(),
            peers: settings.configuration.everyone().without(settings.config.me).iter().map(|id| (id, Peer::met(now))).collect(),
            early: Early::default(),
            epoch_change_took: None,
            window: Window::new(mark.frontier.clone()),
            following: Following::default(),
            promise_seen: None,
            lately: Lately::new(now),
            level_seen: None,
            office: Office::new(now),
            reconfigured: true,
            unstored: true,
            hurried: false,
            keeping,
            floor: Frontier::start(settings.config.epoch),
            transfers: Transfers::default(),
            housekeeping_at: now,
            progress_told: Frontier::start(settings.config.epoch),
            progress_lags: false,
            progress_due: now,
            sessions_at: now,
            stopping: false,
            owes_execution: false,
            suspended: None,
            deferred: Vec::new(),
            terms: Terms::default(),
            needs_confirmation: false,
            haste: Haste::default(),
            items: Vec::new(),
            pace: Pace::new(now),
            reconcile_at: now,
            settings,
        };
        replica.agree_on_time();
        replica.perform(ReplicaSet::EMPTY, out);
        replica.raise_floor();
        replica.step(now, wall_ms, out);
        Ok(replica)
    }
}

/// The replica's own entries of a stored image.
pub fn own_entries(stored: &dyn StoredImage) -> Result<Vec<(Bytes, Bytes)>, Corrupt> {
    let mut own = Vec::new();
    stored.scan(&[], &mut |key, value| {
        own.extend(is_of_replica(key).then(|| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))));
        is_of_replica(key)
    })?;
    Ok(own)
}

fn has_entries(stored: &dyn StoredImage) -> Result<bool, Corrupt> {
    let mut found = false;
    stored.scan_keys(&[], &mut |_| {
        found = true;
        false
    })?;
    Ok(found)
}

/// The records of a replica that starts without a vote belong to votes that have ended. The first record of a vote is written only once the
/// state at the start of its epoch is durable. So if the state is older, or missing, it was lost or restored, and going on would forget
/// what the vote promised.
fn check_outlived(records: &[Bytes], epoch: Epoch, empty: bool) -> Result<(), Corrupt> {
    for record in records {
        if empty {
            return Err(Corrupt::new("the log holds votes, and the applied state is gone"));
        }
        if Epoch::get(&mut Reader::new(record.clone()))? >= epoch {
            return Err(Corrupt::new("the log holds votes of a later epoch than the applied state"));
        }
    }
    Ok(())
}
