//! `MachineHealth` turns a typed machine's faults into log lines, findings and metrics.

use concur_node::finding::{Cause, Finding};
use concur_node::handle::GroupStatus;
use concur_typed::{CallbackReport, Machine, SLOW_CALLBACK_TIME, Typed};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a fault remains a finding. It exceeds the delay of the alert for findings.
const WARNING_TIME: Duration = Duration::from_secs(300);
/// The shortest interval between two log lines about one kind of fault.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct MachineHealth {
    /// The count of each kind of fault when it was last logged, and that time.
    logged: BTreeMap<Fault, (u64, Instant)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Panic,
    SlowCallback,
    LossyReply,
}

impl Fault {
    /// It has no measurement, so that the findings of all members merge.
    fn describe(self, report: &CallbackReport) -> String {
        let (slow_callback, _) = report.last_slow;
        match self {
            Self::Panic => format!("the machine's `{}` has panicked; see the member's standard error", report.last_panicked),
            Self::SlowCallback => {
                format!("the machine's `{slow_callback}` took over {SLOW_CALLBACK_TIME:?}, which delays heartbeats; split its work")
            }
            Self::LossyReply => "the machine has replied with `Some(None)` or `Some(())`, which arrives as `None`; use an enum".into(),
        }
    }
}

impl MachineHealth {
    pub(super) fn log_new_faults(&mut self, namespace: &str, report: &CallbackReport, now: Instant) {
        let counts =
            [(Fault::Panic, report.panic_count), (Fault::SlowCallback, report.slow_count), (Fault::LossyReply, report.lossy_reply_count)];
        for (fault, count) in counts {
            let is_due = |(logged_count, logged_at): &(u64, Instant)| count > *logged_count && now >= *logged_at + LOG_INTERVAL;
            if self.logged.get(&fault).map_or(count > 0, is_due) {
                let duration = (fault == Fault::SlowCallback).then(|| tracing::field::debug(report.last_slow.1));
                tracing::warn!(namespace, count, duration, "{}", fault.describe(report));
                self.logged.insert(fault, (count, now));
            }
        }
    }

    pub(super) fn fill_status<M: Machine>(&self, machine: &Typed<M>, status: &mut GroupStatus) {
        let (report, overview) = (machine.callback_report(), machine.overview());
        status.gauges.extend([
            ("machine_version", u64::from(M::VERSION)),
            ("machine_active_version", machine.active_version().into()),
            ("machine_panics", report.panic_count),
            ("machine_slow_callbacks", report.slow_count),
            ("machine_pending_timers", overview.pending_timers),
            ("machine_parked_timers", overview.parked_timers),
            ("machine_pending_effects", overview.pending_effects),
        ]);

        let recent_faults = self.logged.iter().filter(|(_, (_, logged_at))| logged_at.elapsed() < WARNING_TIME);
        status.add_warnings(recent_faults.map(|(fault, _)| Finding::new(Cause::MachineDegraded, fault.describe(&report))));

        let namespace = status.namespace.clone();
        let mut add = |cause, message: &str, advice: &str| status.add_warnings([Finding::new(cause, message).with_advice(advice)]);
        if report.is_elapse_failing || report.is_awaits_time_failing {
            let advice = "remove the entry that causes it, or deploy a fix with a higher `VERSION`";
            add(Cause::MachineFailing, &format!("`elapse` or `awaits_time` fails in {namespace}, so its entries may not expire"), advice);
        }
        if overview.parked_timers > 0 {
            let advice = "cancel or set it with a command, or deploy a fix with a higher `VERSION`";
            add(Cause::MachineFailing, &format!("a timer of {namespace} is parked, because its command has failed"), advice);
        }
        if overview.failing_effects > 0 {
            add(Cause::MachineDegraded, "the delivery of an effect keeps failing", "see the log of the program that delivers it");
        }
    }
}
