//! `PerKeyMaintenance` enforces the quota of a store that is ordered per key, and purges its tombstones.
//!
//! Such a store can do neither by itself: its replicas apply independent writes in different orders, so they would disagree on which write
//! exceeds the quota. The acting leader proposes a command that conflicts with all others instead. The store therefore exceeds its quota by
//! the writes of about one tick and one commit.

use concur_kv::{Alarm, AlarmKind, Command, Kv, Ordering};

/// How long the leader waits before it proposes the alarm again.
const ALARM_RETRY_MS: u64 = 1000;
/// A purge scans all keys, and delays every write by a round. It runs at the short interval if the store is full or if tombstones are a
/// quarter of its keys, and otherwise at the long one.
const PURGE_INTERVAL_MIN_MS: u64 = 2000;
const PURGE_INTERVAL_MAX_MS: u64 = 600_000;
const PURGE_TOMBSTONES_MIN: u64 = 1024;

#[derive(Debug, Default)]
pub(crate) struct PerKeyMaintenance {
    next_alarm_at_ms: u64,
    counted_at_ms: u64,
    purged_at_ms: u64,
}

impl PerKeyMaintenance {
    /// The commands to propose now.
    pub(crate) fn due_commands(&mut self, kv: &Kv, now_ms: u64) -> Vec<Command> {
        if kv.config().ordering != Ordering::PerKey {
            return Vec::new();
        }
        let (mut commands, has_alarm) = (Vec::new(), kv.alarms().any(|alarm| alarm.kind == AlarmKind::NoSpace));
        if now_ms >= self.counted_at_ms + PURGE_INTERVAL_MIN_MS {
            self.counted_at_ms = now_ms;
            let tombstone_count = kv.tombstone_count();
            let is_pressing = has_alarm || kv.is_over_quota() || tombstone_count >= PURGE_TOMBSTONES_MIN.max(kv.status().keys / 3);
            if tombstone_count > 0 && (is_pressing || now_ms >= self.purged_at_ms + PURGE_INTERVAL_MAX_MS) {
                self.purged_at_ms = now_ms;
                commands.push(Command::Forget);
            }
        }
        if kv.is_over_quota() && !has_alarm && now_ms >= self.next_alarm_at_ms {
            self.next_alarm_at_ms = now_ms + ALARM_RETRY_MS;
            commands.push(Command::AlarmArm { alarm: Alarm { member: 0, kind: AlarmKind::NoSpace } });
        }
        commands
    }
}
