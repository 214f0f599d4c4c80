//! The background tasks of a replicated key-value store: its watches and its timed proposals.
//!
//! The leader, or the member that acts as one, proposes the expiry of due leases, compactions that the retention asks for, and the quota
//! that it was started with. Delays use this node's monotonic clock.
//!
//! Until all members support agreed time, leases use wall clocks. No client can renew a lease while there is no leader, so a new leader
//! then first proposes to stop the leases' clock for the length of that gap.

use super::expiry::{Expiry, LEASES_MAX};
use super::group::{GroupTasks, LocalReplica};
use crate::handle::store::{WatchRequests, takes_space};
use crate::handle::{GroupStatus, Pulse};
use crate::seldom::Seldom;
use crate::watch::{Hub, WatchRequest};
use bytes::Bytes;
use concur_core::Wire;
use concur_kv::{AlarmKind, AutoCompaction, Command, Kv, Retention};
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Context;
use std::time::Instant;

/// Requests of watches taken at once.
const WATCHES_MAX: usize = 4096;
/// How long the leader waits before it proposes the quota again.
const QUOTA_AGAIN_MS: u64 = 5000;

/// How many commands are proposed at once to move a compaction on.
const COMPACTION_COMMANDS: usize = 64;

/// The inputs of a store's background tasks.
pub(crate) struct StoreTasksOptions {
    pub(crate) watches: WatchRequests,
    pub(crate) pulse: Arc<Pulse>,
    pub(crate) hub: Hub,
    pub(crate) retention: Retention,
    /// This node's configured quota, which takes effect when it leads.
    pub(crate) quota_bytes: u64,
    /// The engine's file.
    pub(crate) state_file: PathBuf,
    /// When this node, or its data, was last seen alive: leases cannot have been renewed since.
    pub(crate) last_alive_ms: u64,
}

/// The background tasks of a store.
pub(crate) struct StoreTasks {
    options: StoreTasksOptions,
    taken: Vec<WatchRequest>,
    watch_wakes: Seldom,
    /// Since when the times below count.
    began: Instant,
    auto_compaction: AutoCompaction,
    sample_at_ms: u64,
    quota_at_ms: u64,
    /// When a leader was last known, by the wall clock.
    led_wall_ms: u64,
    /// Whether this node led when it was last looked at.
    leads: bool,
    expiry: Expiry,
}

impl StoreTasks {
    pub(crate) fn new(options: StoreTasksOptions) -> Self {
        options.pulse.hold_clients();
        let auto_compaction = AutoCompaction::new(options.retention);
        let led_wall_ms = options.last_alive_ms;
        Self {
            options,
            taken: Vec::new(),
            watch_wakes: Seldom::default(),
            began: Instant::now(),
            auto_compaction,
            sample_at_ms: 0,
            quota_at_ms: 0,
            led_wall_ms,
            leads: false,
            expiry: Expiry::default(),
        }
    }

    /// Makes the leader's proposals for leases.
    fn look_after_leases(&mut self, local: &mut LocalReplica<Kv>, now_ms: u64, wall_ms: u64) {
        let leads = local.facts.leader == Some(local.me());
        if leads && !self.leads && !local.replica.machine().agrees_on_time() {
            let by_ms = wall_ms.saturating_sub(self.led_wall_ms);
            let held = local.replica.machine().next_expiry_ms().is_some();
            if held && by_ms > 0 {
                local.propose(Command::LeaseGrace { by_ms }.by_node().to_bytes());
            }
            // That command may extend leases that are due now: check again once it is applied.
            self.expiry.pause(now_ms);
        }
        self.leads = leads;
        if local.facts.leader.is_some() {
            self.led_wall_ms = wall_ms;
        }
        // Without a leader, the timekeeper sees a deadline first, and goes on if the stand-in hangs.
        if leads || local.replica.is_timekeeper() {
            let leases = local.replica.machine().expired(wall_ms, LEASES_MAX);
            if self.expiry.proposes(&leases, now_ms) {
                local.propose(Command::LeaseExpire { leases }.by_node().to_bytes());
            }
        }
    }

    /// The quota is part of the state, so that all replicas refuse the same commands. The leader proposes its own configured value.
    fn look_after_the_quota(&mut self, local: &mut LocalReplica<Kv>, now_ms: u64) {
        let quota_bytes = self.options.quota_bytes;
        if self.leads && now_ms >= self.quota_at_ms && local.replica.machine().config().quota_bytes != quota_bytes {
            self.quota_at_ms = now_ms + QUOTA_AGAIN_MS;
            local.propose(Command::SetQuota { quota_bytes }.by_node().to_bytes());
        }
    }

    fn compact(&mut self, local: &mut LocalReplica<Kv>, now_ms: u64) {
        let Some(every_ms) = self.auto_compaction.interval_ms() else { return };
        if now_ms < self.sample_at_ms {
            return;
        }
        self.sample_at_ms = now_ms + every_ms;
        let target = self.auto_compaction.sample(now_ms, local.replica.machine().revision());
        if let Some(revision) = target.filter(|_| self.leads) {
            local.propose(Command::Compact { revision }.by_node().to_bytes());
        }
    }
}

impl GroupTasks<Kv> for StoreTasks {
    fn poll(&mut self, cx: &mut Context<'_>, local: &mut LocalReplica<Kv>) -> bool {
        let mut taken = std::mem::take(&mut self.taken);
        let _ = self.watch_wakes.poll(cx, |cx| self.options.watches.poll_recv_many(cx, &mut taken, WATCHES_MAX));
        let any = !taken.is_empty();
        for request in taken.drain(..) {
            self.options.hub.handle(request, local.replica.machine());
        }
        self.taken = taken;
        any
    }

    fn stepped(&mut self, local: &mut LocalReplica<Kv>) {
        let pulse = &self.options.pulse;
        pulse.set_leader(local.facts.leader.map_or(0, |id| local.numbers.shown(id)), local.facts.term);
        pulse.set_identity(local.identity());
        pulse.set_removed(local.is_removed());
        pulse.auth().observe(local.replica.machine().auth());
        self.options.hub.advance(local.replica.machine());
        let looked = local.facts.leader.is_some() || pulse.is_orphaned();
        if looked && !local.replica.holds_reads() {
            pulse.serve_clients();
        }
        let is_idle = local.waiting() == 0 && !local.full && !local.stopping;
        if self.leads && is_idle && local.replica.machine().is_compacting() {
            continue_compaction(local);
        }
    }

    fn tick(&mut self, local: &mut LocalReplica<Kv>, wall_ms: u64) {
        self.options.hub.tick(local.replica.machine(), Instant::now());
        if !local.stopping {
            let now_ms = u64::try_from(local.now.saturating_duration_since(self.began).as_millis()).unwrap_or(u64::MAX);
            self.look_after_leases(local, now_ms, wall_ms);
            self.look_after_the_quota(local, now_ms);
            self.compact(local, now_ms);
            if self.leads && local.replica.machine().is_compacting() && local.waiting() < COMPACTION_COMMANDS {
                continue_compaction(local);
            }
        }
    }

    fn is_unfinished(&self) -> bool {
        self.options.hub.is_unfinished()
    }

    fn describe(&self, machine: &Kv, status: &mut GroupStatus) {
        let store = machine.status();
        status.revision = u64::try_from(store.revision.0).unwrap_or(0);
        status.storage_used_bytes = store.used_bytes;
        let is_armed = |kind: &AlarmKind| store.alarms.iter().any(|alarm| alarm.kind == *kind);
        status.alarms = [AlarmKind::NoSpace, AlarmKind::Corrupt].into_iter().filter(is_armed).collect();
        // What is applied may not be in the file yet.
        status.storage_bytes = std::fs::metadata(&self.options.state_file).map_or(0, |file| file.len()).max(store.used_bytes);
    }

    fn takes_space(&self, command: &Bytes) -> bool {
        takes_space(command)
    }

    fn refuses_growth(&self, refuses: bool) {
        self.options.pulse.set_full(refuses);
    }

    fn close(&mut self) {
        self.options.pulse.set_stopping();
        self.options.hub.close();
    }
}

/// Each command removes a few compacted versions, even these, which are refused. Without them a quiet store would keep the versions.
fn continue_compaction(local: &mut LocalReplica<Kv>) {
    let again = Command::Compact { revision: local.replica.machine().compacted() }.by_node().to_bytes();
    (0..COMPACTION_COMMANDS).for_each(|_| local.propose(again.clone()));
}
