//! The quota, and alarms.
//!
//! The quota counts every stored record and every lease, not the space on a disk, so all replicas refuse the same command. In a total order
//! the store itself arms the alarm when a command does not fit. In an order per key it must not, because which of two independent writes
//! fits would depend on their order; there only a command arms it, and the server proposes none.
//!
//! While the alarm is armed, everything that takes space is refused: puts, transactions with puts, and new leases. Deletes and compaction
//! free space.

use crate::auth::AuthCommand;
use crate::command::{Alarm, AlarmKind, Command, Op, Txn};
use crate::lease::LEASE_BYTES;
use crate::reply::Reply;
use crate::{Kv, KvError, Ordering};

impl Command {
    /// Whether the command can make the store larger. A member with a full disk refuses exactly these, so that leases stay alive and an
    /// operator can log in and make room.
    pub fn may_grow_store(&self) -> bool {
        match self {
            Self::Put(_) | Self::LeaseGrant { .. } => true,
            Self::Txn(txn) => Kv::txn_bytes(txn) > 0,
            Self::Auth(command) => match command {
                AuthCommand::UserAdd { .. }
                | AuthCommand::UserGrantRole { .. }
                | AuthCommand::RoleAdd { .. }
                | AuthCommand::RoleGrantPermission { .. } => true,
                AuthCommand::Enable
                | AuthCommand::Disable
                | AuthCommand::Authenticate { .. }
                | AuthCommand::UserChangePassword { .. }
                | AuthCommand::UserDelete { .. }
                | AuthCommand::UserRevokeRole { .. }
                | AuthCommand::RoleDelete { .. }
                | AuthCommand::RoleRevokePermission { .. } => false,
            },
            Self::As { command, .. } => command.may_grow_store(),
            Self::DeleteRange(_)
            | Self::Compact { .. }
            | Self::Forget
            | Self::LeaseRevoke { .. }
            | Self::LeaseRenew { .. }
            | Self::LeaseExpire { .. }
            | Self::LeaseGrace { .. }
            | Self::AlarmArm { .. }
            | Self::AlarmDisarm { .. }
            | Self::SetQuota { .. }
            | Self::Read(_) => false,
        }
    }
}

impl Kv {
    /// What counts towards the quota.
    pub fn used_bytes(&self) -> u64 {
        self.store.used_bytes + self.leases.len() as u64 * LEASE_BYTES
    }

    /// Whether the quota is exceeded.
    pub fn is_over_quota(&self) -> bool {
        self.used_bytes() > self.config.quota_bytes
    }

    /// The alarms that are armed.
    pub fn alarms(&self) -> impl Iterator<Item = Alarm> {
        self.alarms.iter().copied()
    }

    pub(crate) fn cost_bytes(&self, command: &Command) -> u64 {
        match command {
            Command::Put(put) => Self::put_bytes(put),
            Command::Txn(txn) => Self::txn_bytes(txn),
            Command::LeaseGrant { .. } => LEASE_BYTES,
            _ => 0,
        }
    }

    // Takes the larger branch, because the space is checked before the compares.
    fn txn_bytes(txn: &Txn) -> u64 {
        let branch = |ops: &[Op]| {
            let of = |op: &Op| match op {
                Op::Put(put) => Self::put_bytes(put),
                Op::Txn(txn) => Self::txn_bytes(txn),
                Op::Range(_) | Op::DeleteRange(_) => 0,
            };
            ops.iter().map(of).sum()
        };
        u64::max(branch(&txn.success), branch(&txn.failure))
    }

    pub(crate) fn admit_bytes(&mut self, cost_bytes: u64) -> Result<(), KvError> {
        if self.alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace) {
            return Err(KvError::NoSpace);
        }
        if self.config.ordering == Ordering::PerKey || self.fits(cost_bytes) {
            return Ok(());
        }
        // Versions that a compaction has yet to remove do not count against the client.
        self.compact_on(usize::MAX);
        if self.fits(cost_bytes) {
            return Ok(());
        }
        self.alarms.insert(Alarm { member: 0, kind: AlarmKind::NoSpace });
        self.meta_dirty = true;
        Err(KvError::NoSpace)
    }

    fn fits(&self, cost_bytes: u64) -> bool {
        self.used_bytes().saturating_add(cost_bytes) <= self.config.quota_bytes
    }

    pub(crate) fn alarm_set(&mut self, alarm: Alarm, armed: bool) -> Reply {
        let changed = if armed { self.alarms.insert(alarm) } else { self.alarms.remove(&alarm) };
        self.meta_dirty |= changed;
        let alarms = if armed || changed { vec![alarm] } else { vec![] };
        Reply::Alarms { revision: self.revision(), alarms }
    }

    pub(crate) fn set_quota(&mut self, quota_bytes: u64) -> Reply {
        self.config.quota_bytes = quota_bytes;
        self.meta_dirty = true;
        Reply::Done { revision: self.revision() }
    }
}
