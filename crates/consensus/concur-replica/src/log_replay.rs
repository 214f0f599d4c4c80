//! Applies a stopped replica's log without its peers, for a recovery from quorum loss.
//!
//! It applies every entry that the replica has accepted, because the lost members can no longer report which were acknowledged. In a partial
//! order, an entry is omitted if it depends on one that the replica never received. It writes nothing.

use crate::{Event, Output, RecoveredState, Replica, Settings, WriteBatch, configuration_of, logged_ms_of};
use bytes::Bytes;
use concur_base::helpers::CollectMap;
use concur_base::{Config, Corrupt, Epoch, Frontier, Ordering, ReplicaId, Rng, StateMachine, StoredState, Time};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The election timeout of the replica, and the simulated time for which it runs.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
const REPLAY_DURATION: Duration = Duration::from_secs(10);

/// The result of [`replay_log`].
pub struct ReplayedLog<M: StateMachine> {
    /// The replica at the end of its log.
    pub replica: Replica<M>,
    /// The entries in which its state differs from the stored one; `None` marks a deletion.
    pub changes: BTreeMap<Bytes, Option<Bytes>>,
    /// Whether `changes` replace the whole stored state.
    pub is_full_state: bool,
    /// The number of applied entries in its epoch. In a partial order it counts only the committed ones, because a member that is cut off
    /// still adds entries.
    pub applied_count: u64,
    stored_frontier: Frontier,
    stored_batches: BTreeMap<ReplicaId, u64>,
}

/// Applies the whole log. The arguments are those of [`Replica::start_from`].
///
/// # Errors
///
/// [`Corrupt`] if the replica cannot start.
pub fn replay_log<M: StateMachine>(
    settings: Settings,
    recovered_state: RecoveredState,
    stored_state: Option<Arc<dyn StoredState>>,
    machine: M,
) -> Result<ReplayedLog<M>, Corrupt> {
    let (settings, wall_ms) = (replay_settings(settings, &recovered_state)?, logged_ms_of(&recovered_state.state_entries)?);
    let (mut output, has_stored_nothing) = (Output::default(), recovered_state.state_entries.is_empty());
    let replica = Replica::start_from(settings, recovered_state, stored_state, machine, Time(0), wall_ms, Rng::new(1), &mut output)?;
    let (stored_frontier, stored_batches) = (replica.mark().frontier, replica.applied_table().batch_counts());
    let mut log =
        ReplayedLog { stored_frontier, stored_batches, replica, changes: BTreeMap::new(), is_full_state: false, applied_count: 0 };
    let now = log.run(Time(0), wall_ms, &mut output);
    log.applied_count = log.replica.mark().frontier.count();
    if log.replica.settings().strategy.traits.order == Ordering::Partial {
        let epoch = log.replica.mark().frontier.epoch;
        log.replica.force_decisions(&mut output);
        log.run(now, wall_ms, &mut output);
        // A forced command may unblock a committed reconfiguration, and the replica has no entry of the next epoch.
        if log.replica.mark().frontier.epoch != epoch {
            log.applied_count = 0;
        }
    }
    for batch in [output.write_batch, log.replica.take_unflushed()] {
        log.add_changes(batch);
    }
    // A machine's initial content is not a change.
    if has_stored_nothing && log.replica.has_state() {
        log.changes = log.replica.snapshot().1.into_iter().map(|(key, value)| (key, Some(value))).collect();
    }
    Ok(log)
}

impl<M: StateMachine> ReplayedLog<M> {
    /// Runs the replica alone for the replay's duration, and returns the time at its end.
    fn run(&mut self, start: Time, wall_ms: u64, output: &mut Output) -> Time {
        let (mut now, mut was_applying) = (start, false);
        // The step that completes a long batch leaves the remaining decisions to the next.
        while now.since(start) < REPLAY_DURATION || was_applying || self.replica.is_applying() {
            self.replica.offer(Event::RecordsDurable(output.last_ticket));
            self.add_changes(output.write_batch.take());
            output.clear();
            was_applying = self.replica.is_applying();
            if !was_applying {
                now = self.replica.wake_at().max(now + Duration::from_millis(1));
            }
            self.replica.step(now, wall_ms, output);
        }
        now
    }

    /// The epoch and the number of the entries that were applied before the replay. It is zero where the end of the log ranks copies better:
    /// in a partial order, and if only a leader proposes.
    pub fn committed(&self) -> (Epoch, u64) {
        let traits = &self.replica.settings().strategy.traits;
        if traits.order == Ordering::Total && !traits.has_leader {
            (self.stored_frontier.epoch, self.stored_frontier.count())
        } else {
            (Epoch(0), 0)
        }
    }

    /// For each origin, the number of its batches that were applied before the replay, and after it. Without a leader, it is empty
    /// in a total order. In a partial order it has one entry, `(0, total applied)`, as a tie-breaker between copies.
    pub fn batch_counts(&self) -> BTreeMap<ReplicaId, (u64, u64)> {
        let traits = &self.replica.settings().strategy.traits;
        if traits.order == Ordering::Partial && !traits.has_leader {
            return [(ReplicaId(0), (0, self.replica.mark().frontier.count()))].into();
        }
        let counts = self.replica.applied_table().batch_counts().into_iter().filter(|_| self.replica.settings().strategy.traits.has_leader);
        counts.map(|(origin, count)| (origin, (self.stored_batches.get(&origin).copied().unwrap_or(0), count))).collect_map()
    }

    /// The highest logged time of the applied batches; 0 in a partial order, where it does not show how much was applied.
    pub fn logged_ms(&self) -> u64 {
        if self.replica.settings().strategy.traits.order == Ordering::Total { self.replica.applied_table().logged_ms() } else { 0 }
    }

    fn add_changes(&mut self, batch: Option<WriteBatch>) {
        let Some(batch) = batch else { return };
        if batch.is_full_state {
            self.changes.clear();
            self.is_full_state = true;
        }
        self.changes.extend(batch.changes.into_iter().map(|change| (change.key, change.value)));
    }
}

impl<M: StateMachine> std::fmt::Debug for ReplayedLog<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplayedLog").field("mark", &self.replica.mark()).finish_non_exhaustive()
    }
}

fn replay_settings(mut settings: Settings, recovered_state: &RecoveredState) -> Result<Settings, Corrupt> {
    let mut configuration = configuration_of(&recovered_state.state_entries)?.unwrap_or_else(|| (*settings.configuration).clone());
    let is_total_order = settings.find_strategy(&configuration.strategy).is_some_and(|strategy| strategy.traits.order == Ordering::Total);
    if is_total_order && configuration.voters().contains(settings.config.me) {
        // The others remain voters, because rotation and slot ownership depend on their number.
        configuration.members.iter_mut().for_each(|member| member.weight = u64::from(member.id == settings.config.me));
        (configuration.counts, configuration.quorums_by_region, configuration.first) = (None, false, None);
    }
    settings.adopt_configuration(configuration)?;
    Ok(Settings {
        config: Arc::new(Config { heartbeat: ELECTION_TIMEOUT / 10, election: ELECTION_TIMEOUT, ..(*settings.config).clone() }),
        // A replay has no peers or clients: each step applies its decisions and emits its changes.
        is_replaying_log: true,
        write_batch_bytes_min: 0,
        ack_before_apply: false,
        bundle_commands_min: None,
        queue_delay_target: None,
        detects_slow_members: false,
        preferred_leaders: Vec::new(),
        configured_regions: None,
        sleep_after: None,
        timeout_rule: None,
        ..settings
    })
}
