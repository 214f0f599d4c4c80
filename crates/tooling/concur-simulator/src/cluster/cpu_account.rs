//! `CpuAccount` charges a process for its steps, and pauses it once it has used its quota, as a container's CPU limit does.

use concur_base::Time;
use concur_replica::Output;
use std::time::Duration;

/// Messages and log records cost the same for any number of commands, so small batches cost more per command.
const MESSAGE_COST: Duration = Duration::from_micros(30);
const RECORD_COST: Duration = Duration::from_micros(100);
const REPLY_COST: Duration = Duration::from_micros(30);
const BYTE_COST_NS: u64 = 2;
/// The process counts as regularly paused for this long after a pause.
const PAUSE_MEMORY: Duration = Duration::from_millis(400);

#[derive(Debug, Default)]
pub(crate) struct CpuAccount {
    period_number: u64,
    /// The time used in that period. Later periods pay for an excess.
    used_ns: u64,
    paused_at: Time,
    pub(crate) paused_until: Time,
}

impl CpuAccount {
    /// Charges for a step. Returns whether the process is paused before it can perform the output.
    pub(crate) fn charge(&mut self, out: &Output, quota: Duration, period: Duration, now: Time) -> bool {
        let [quota_ns, period_ns] = [quota, period].map(|time| (time.as_nanos() as u64).max(1));
        let previous_number = std::mem::replace(&mut self.period_number, now.0 / period_ns);
        self.used_ns = self.used_ns.saturating_sub((self.period_number - previous_number).saturating_mul(quota_ns)) + cost_ns(out);
        let is_paused = self.used_ns >= quota_ns;
        if is_paused {
            (self.paused_at, self.paused_until) = (now, Time((self.period_number + self.used_ns / quota_ns) * period_ns));
        }
        is_paused
    }

    /// The pause that a driver would report to its replica.
    pub(crate) fn recent_pause(&self, now: Time) -> Duration {
        if now < self.paused_until + PAUSE_MEMORY { self.paused_until.since(self.paused_at) } else { Duration::ZERO }
    }
}

fn cost_ns(out: &Output) -> u64 {
    let bytes: usize = out.sends.iter().map(|message| message.bytes.len()).chain(out.records.iter().map(|record| record.len())).sum();
    let bytes = bytes + out.send_tails.iter().chain(&out.record_tails).map(|(_, tail)| tail.size_bytes()).sum::<usize>();
    let fixed_cost = MESSAGE_COST * out.sends.len() as u32 + RECORD_COST * out.records.len() as u32 + REPLY_COST * out.replies.len() as u32;
    fixed_cost.as_nanos() as u64 + bytes as u64 * BYTE_COST_NS
}
