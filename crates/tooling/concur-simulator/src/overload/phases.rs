//! The phases of an overload run, and its periodic work.

use crate::checkers::ledger::Violation;
use crate::overload::schedule::{DISTURBANCE_START, PLANNED_LOAD_START};
use crate::world::World;
use crate::world::events::{Event, OverloadEvent};
use crate::world::overload_state::{Purpose, Usage};
use concur_base::Time;
use std::time::Duration;

/// The planned writes are spread over this period, and complete before the disturbance.
const PLANNED_LOAD_DURATION: Duration = Duration::from_secs(2);
const PLANNED_WRITES_PER_MEMBER: u32 = 2;

impl World<'_> {
    pub(super) fn schedule_phases(&mut self) {
        self.schedule_after(PLANNED_LOAD_START, Event::Overload(OverloadEvent::BeginPlannedLoad));
        self.schedule_after(DISTURBANCE_START, Event::Overload(OverloadEvent::BeginDisturbance));
        self.schedule_after(self.schedule.healed, Event::Overload(OverloadEvent::EndDisturbance));
    }

    pub(crate) fn handle_overload_event(&mut self, event: OverloadEvent) -> Result<(), Violation> {
        match event {
            OverloadEvent::BeginPlannedLoad => self.begin_planned_load(),
            OverloadEvent::BeginDisturbance => self.begin_disturbance(),
            OverloadEvent::EndDisturbance => self.end_disturbance(),
            OverloadEvent::Tick { number } => return self.handle_tick(number),
            OverloadEvent::PlannedWrite { number } => self.send_write(Purpose::PlannedWrite, number),
            OverloadEvent::FloodWrite { number, attempt } => self.handle_flood_write(number, attempt),
            OverloadEvent::ClosedLoopWrite { client } => self.send_write(Purpose::ClosedLoopWrite { client }, client),
            OverloadEvent::QuietRequest { node, purpose } => self.send_open_loop_request(purpose, node),
        }
        Ok(())
    }

    fn begin_planned_load(&mut self) {
        let (leader, term_count) = (self.leading_machine().unwrap_or(0), self.run.groups[0].ledger.term_count());
        let replica_count = self.schedule.replicas;
        let overload = self.overload_mut();
        let offset = overload.rng.between(1, replica_count.max(2) as u64 - 1) as usize;
        (overload.leader, overload.follower, overload.initial_term_count) = (leader, (leader + offset) % replica_count, term_count);
        overload.usage.fill(Usage::default());
        let write_count = PLANNED_WRITES_PER_MEMBER * replica_count as u32;
        for number in 0..write_count {
            self.schedule_after(PLANNED_LOAD_DURATION * number / write_count, Event::Overload(OverloadEvent::PlannedWrite { number }));
        }
        self.schedule_after(Duration::ZERO, Event::Overload(OverloadEvent::Tick { number: 0 }));
    }

    fn begin_disturbance(&mut self) {
        let overload = self.overload_mut();
        overload.is_disturbed = true;
        overload.planned_usage = overload.usage.iter_mut().map(std::mem::take).collect();
        self.trace_note(0, || "the disturbance begins".to_owned());
        self.handle_flood_write(0, 0);
        for client in 0..self.overload().schedule.closed_loop.map_or(0, |clients| clients.client_count) {
            self.send_write(Purpose::ClosedLoopWrite { client }, client);
        }
    }

    fn end_disturbance(&mut self) {
        self.overload_mut().is_disturbed = false;
        self.update_cut();
    }

    /// Sends an attempt of a flood's write. A first attempt also schedules the next write.
    fn handle_flood_write(&mut self, number: u32, attempt: u32) {
        let schedule = self.overload().schedule;
        let Some(flood) = schedule.flood.filter(|flood| number < flood.write_count) else { return };
        self.send_write(Purpose::FloodWrite { number, attempt }, number);
        if attempt == 0 {
            let interval = schedule.disturbance_duration() / flood.write_count;
            self.schedule_after(interval, Event::Overload(OverloadEvent::FloodWrite { number: number + 1, attempt }));
        }
    }

    /// Runs once per heartbeat interval. The clients stop once the group has recovered, so that its replicas can converge.
    fn handle_tick(&mut self, number: u32) -> Result<(), Violation> {
        let interval = self.schedule.tuning.heartbeat;
        self.schedule_after(interval, Event::Overload(OverloadEvent::Tick { number: number + 1 }));
        self.update_cut();
        (0..self.nodes.len()).try_for_each(|node| self.report_resources(node))?;
        if !self.awaits_recovery() {
            return Ok(());
        }
        self.maintain_lease();
        let purpose = if number.is_multiple_of(2) { Purpose::QuietWrite } else { Purpose::QuietRead };
        for node in self.serving_machines() {
            let at = Time(self.now.0 + self.overload_mut().rng.below(interval.as_nanos() as u64));
            self.schedule_at(at, Event::Overload(OverloadEvent::QuietRequest { node, purpose }));
        }
        self.check_lease()?;
        self.check_remaining_ttls()?;
        let Some(recovery_time) = self.check_recovery()? else { return Ok(()) };
        self.overload_mut().measurements = self.measure(recovery_time);
        self.check_measurements()
    }
}
