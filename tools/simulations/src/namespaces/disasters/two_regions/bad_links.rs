//! Tests that a bad link between the regions does not keep stopping the namespaces, and that their protection returns with a good one.

use super::outages::{OutageKind, OutagesExt};
use super::sites::{Site, SitesExt};
use super::trials::TrialsExt;
use crate::namespaces::clients::ClientsExt;
use crate::namespaces::world::{World, WorldExt};
use crate::script::TURN_DURATION;
use concur_base::{GroupId, Time};
use concur_simulator::{Impairment, Violation};
use easy_ext::ext;
use std::time::Duration;

const BAD_LINK_TIME: Duration = Duration::from_secs(70);
/// The total length of the pauses that a namespace may have in that time. It has room for three ties, with an election of the directory.
const PAUSED_TIME_MAX: Duration = Duration::from_secs(25);
/// A shorter time between two acknowledgements is only latency.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const LOSS_PER_MILLION: u32 = 300_000;

/// The pauses between one namespace's acknowledged writes.
pub(super) struct PauseMeter {
    group: GroupId,
    acknowledged_count: u64,
    acknowledged_at: Time,
    paused_time: Duration,
}

impl PauseMeter {
    fn end_pause(&mut self, now: Time) {
        let gap = now.since(std::mem::replace(&mut self.acknowledged_at, now));
        if gap >= PAUSE_MIN {
            self.paused_time += gap;
        }
    }
}

#[ext(BadLinksExt)]
pub(super) impl World<'_> {
    fn run_bad_link_trial(&mut self) -> Result<(), Violation> {
        self.require_protection()?;
        let new_meter = |group| PauseMeter { group, acknowledged_count: 0, acknowledged_at: self.now, paused_time: Duration::ZERO };
        let mut meters = Vec::from_iter(self.either_region_groups().into_iter().map(new_meter));

        // Three such seeds in a row have all kinds of link.
        let situation = match self.schedule.seed % 3 {
            0 => {
                self.run_flapping_link(&mut meters)?;
                "served despite a flapping link"
            }
            1 => {
                self.run_impaired_link(Impairment::Loss { per_million: LOSS_PER_MILLION }, &mut meters)?;
                "served despite a lossy link"
            }
            _ => {
                let bytes_per_second = self.rng.between(100, 400) as u32;
                self.run_impaired_link(Impairment::Rate { bytes_per_second }, &mut meters)?;
                "served despite a slow link"
            }
        };

        for meter in &mut meters {
            meter.end_pause(self.now);
            let summary = format!("{} acknowledged no write for {:?} of {BAD_LINK_TIME:?}", self.describe(meter.group), meter.paused_time);
            if meter.paused_time > PAUSED_TIME_MAX {
                return Err(Violation::new("availability", format!("{summary}, and has not {situation}")));
            }
            self.note(0, |_| summary);
        }
        self.coverage.insert(situation);
        self.require_protection()
    }

    /// Cuts the regions from each other again and again. Some cuts are too short for a tie, and no interval is long enough for a hold-down.
    fn run_flapping_link(&mut self, meters: &mut [PauseMeter]) -> Result<(), Violation> {
        let end = self.now + BAD_LINK_TIME;
        while self.now < end {
            let outage = self.begin_outage(Site::West, OutageKind::CutBetweenRegions);
            let cut_until = self.now + self.random_millis(1500, 6000);
            self.write_until(cut_until.min(end), meters)?;
            self.end_outage(outage)?;

            let working_until = self.now + self.random_millis(1000, 5000);
            self.write_until(working_until.min(end), meters)?;
        }
        Ok(())
    }

    fn run_impaired_link(&mut self, impairment: Impairment, meters: &mut [PauseMeter]) -> Result<(), Violation> {
        self.impair_link(Some(impairment));
        self.write_until(self.now + BAD_LINK_TIME, meters)?;
        self.impair_link(None);
        Ok(())
    }

    fn impair_link(&mut self, impairment: Option<Impairment>) {
        self.note(0, |_| format!("sets the impairment of the link between the regions: {impairment:?}"));
        for east in self.nodes_at(Site::East) {
            for west in self.nodes_at(Site::West) {
                self.links.set_impairment(east, west, impairment);
                self.links.set_impairment(west, east, impairment);
            }
        }
    }

    /// Writes in both regions, because either may be the one that continues.
    fn write_until(&mut self, end: Time, meters: &mut [PauseMeter]) -> Result<(), Violation> {
        while self.now < end {
            for meter in meters.iter() {
                for site in [Site::East, Site::West] {
                    if let Some(node) = self.nodes_at(site).into_iter().find(|&node| self.replica(node, meter.group).is_some()) {
                        self.send_write(node, meter.group);
                    }
                }
            }
            self.run_for(TURN_DURATION)?;

            for meter in meters.iter_mut() {
                let acknowledged_count = self.run.ledger.groups[&meter.group].acknowledged_count;
                if std::mem::replace(&mut meter.acknowledged_count, acknowledged_count) != acknowledged_count {
                    meter.end_pause(self.now);
                }
            }
        }
        Ok(())
    }
}
