//! A failure scenario as the simulator injects it.

use crate::places::Places;
use concur_sim::load::LoadFault;
use std::time::Duration;

/// The slowdown of slow machines and disks.
const SLOWDOWN: u32 = 10;

/// A fault. Regions are indexes into [`Places`](crate::Places).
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
    /// The load simulator's faults for replicas in these regions, starting at `from` and lasting for `lasts`.
    pub fn troubles(&self, replicas: &[usize], from: Duration, lasts: Duration) -> Vec<LoadFault> {
        let within =
            |regions: &[usize]| -> Vec<usize> { (0..replicas.len()).filter(|number| regions.contains(&replicas[*number])).collect() };
        match self {
            Self::Lost(regions) => {
                let replicas = within(regions);
                if replicas.is_empty() { Vec::new() } else { vec![LoadFault::Down { replicas, from, lasts }] }
            }
            Self::Slow(region) => {
                within(&[*region]).into_iter().map(|replica| LoadFault::SlowProcessor { replica, factor: SLOWDOWN, from, lasts }).collect()
            }
            Self::SlowDisk(region) => {
                within(&[*region]).into_iter().map(|replica| LoadFault::SlowDisk { replica, factor: SLOWDOWN, from, lasts }).collect()
            }
            Self::Cut(a, b) => vec![LoadFault::Cut { places: (*a, *b), from, lasts }],
        }
    }

    /// Describes the fault in a few words.
    pub fn says(&self, places: &Places) -> String {
        let name = |region: &usize| places.names[*region].as_str();
        match self {
            Self::Lost(regions) => format!("{} is lost", regions.iter().map(name).collect::<Vec<_>>().join(" and ")),
            Self::Slow(region) => format!("{}'s nodes are slow", name(region)),
            Self::SlowDisk(region) => format!("{}'s disks are slow", name(region)),
            Self::Cut(a, b) => format!("{}–{} is cut", name(a), name(b)),
        }
    }
}
