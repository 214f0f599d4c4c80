//! A failure scenario as the simulator injects it.

use crate::model::region_table::RegionTable;
use concur_simulator::load::LoadFault;
use std::time::Duration;

/// The slowdown of slow machines and disks.
const SLOWDOWN: u32 = 10;

/// A fault. Regions are indexes into the [`RegionTable`](crate::RegionTable).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// These regions are lost together.
    Lost(Vec<usize>),
    /// The machines of this region are slow.
    Slow(usize),
    /// The disks of this region are slow.
    SlowDisk(usize),
    /// These two regions do not reach each other.
    Cut(usize, usize),
}

impl Fault {
    /// The load simulator's faults for replicas in these regions, starting at `from` and lasting for `duration`.
    pub fn load_faults(&self, replicas: &[usize], from: Duration, duration: Duration) -> Vec<LoadFault> {
        let replicas_in =
            |regions: &[usize]| -> Vec<usize> { (0..replicas.len()).filter(|number| regions.contains(&replicas[*number])).collect() };
        match self {
            Self::Lost(regions) => {
                let replicas = replicas_in(regions);
                if replicas.is_empty() { Vec::new() } else { vec![LoadFault::Down { replicas, from, lasts: duration }] }
            }
            Self::Slow(region) => replicas_in(&[*region])
                .into_iter()
                .map(|replica| LoadFault::SlowProcessor { replica, factor: SLOWDOWN, from, lasts: duration })
                .collect(),
            Self::SlowDisk(region) => replicas_in(&[*region])
                .into_iter()
                .map(|replica| LoadFault::SlowDisk { replica, factor: SLOWDOWN, from, lasts: duration })
                .collect(),
            Self::Cut(a, b) => vec![LoadFault::Cut { places: (*a, *b), from, lasts: duration }],
        }
    }

    /// Describes the fault in a few words.
    pub fn describe(&self, region_table: &RegionTable) -> String {
        let name = |region: &usize| region_table.names[*region].as_str();
        match self {
            Self::Lost(regions) => {
                format!("{} {} lost", region_table.join_names(regions, "and"), if regions.len() > 1 { "are" } else { "is" })
            }
            Self::Slow(region) => format!("{}'s nodes are slow", name(region)),
            Self::SlowDisk(region) => format!("{}'s disks are slow", name(region)),
            Self::Cut(a, b) => format!("{}–{} is cut", name(a), name(b)),
        }
    }
}
