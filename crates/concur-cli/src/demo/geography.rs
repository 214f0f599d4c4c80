//! The regions that the demos emulate.

/// Each node's region, as an index into [`REGIONS`]. A majority survives the loss of any region.
pub(super) const NODE_REGIONS: [usize; 5] = [0, 0, 1, 1, 2];
pub(super) const REGIONS: [&str; 3] = ["virginia", "ireland", "tokyo"];
/// Those of the catalog of regions, so that the demo agrees with the lab.
const ROUND_TRIPS_MS: [[u64; 3]; 3] = [[0, 70, 152], [70, 0, 205], [152, 205, 0]];

/// Each node's region in the bank's tour, which emulates no distances.
pub(super) const BANK_REGIONS: [&str; 6] = ["ireland", "ireland", "ireland", "virginia", "virginia", "virginia"];

pub(super) fn region_of(node_index: usize) -> &'static str {
    REGIONS[NODE_REGIONS[node_index]]
}

/// The flags of `concur serve` that emulate a node's distances, with an election timeout of ten round trips.
pub(super) fn distance_flags(node_index: usize) -> [String; 4] {
    let round_trips = NODE_REGIONS.iter().map(|&other| ROUND_TRIPS_MS[NODE_REGIONS[node_index]][other]).enumerate();
    let distances: Vec<String> = round_trips.filter(|(_, ms)| *ms > 0).map(|(other, ms)| format!("n{}={ms}ms", other + 1)).collect();
    ["--distance".into(), distances.join(","), "--election-timeout".into(), "2s".into()]
}
