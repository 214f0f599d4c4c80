//! Saves several small namespaces at once, because their time goes into round trips.
//!
//! A node still reads one snapshot at a time, and the requests wait there for their turn. Each namespace gets one attempt, and the first
//! failure ends the overlap: the node may lack CPU, be busy, or run an earlier release. The backup then saves the rest one by one.

use super::snapshot::source::{SentSnapshot, save_from_first_member};
use super::snapshot::transfer::Transfer;
use crate::admin::handle::PARALLEL_CALLS_MAX;
use concur_proto::concur::admin::v1::StatusResponse;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};

/// A larger snapshot would keep the others waiting for longer than a round trip.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// The namespaces whose replicas all report a small size and a quorum.
pub(super) fn small_namespaces(reports: &StatusResponse) -> BTreeSet<String> {
    let mut is_small = BTreeMap::new();
    for replica in reports.nodes.iter().flat_map(|node| &node.replicas) {
        *is_small.entry(&replica.namespace).or_insert(true) &= replica.has_quorum && replica.used_bytes <= SMALL_BYTES_MAX;
    }
    is_small.into_iter().filter(|(_, is_small)| *is_small).map(|(name, _)| name.clone()).collect()
}

/// Returns the snapshots that were saved, by their namespaces.
pub(super) async fn save_together(transfers: Vec<Transfer<'_>>) -> BTreeMap<String, SentSnapshot> {
    // A transfer that exceeded its limit would be sent and logged twice.
    let mut waiting = transfers.into_iter().filter(|transfer| transfer.bytes_max >= SMALL_BYTES_MAX);
    let mut running = FuturesUnordered::new();
    let mut snapshots = BTreeMap::new();
    let mut has_failed = false;
    loop {
        while !has_failed
            && running.len() < PARALLEL_CALLS_MAX
            && let Some(transfer) = waiting.next()
        {
            running.push(async move { (transfer.namespace, save_from_first_member(&transfer).await) });
        }

        match running.next().await {
            Some((name, Some(snapshot))) => {
                snapshots.insert(name.to_owned(), snapshot);
            }
            Some((_, None)) => has_failed = true,
            None => return snapshots,
        }
    }
}
