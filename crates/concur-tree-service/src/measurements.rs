//! Counts the requests of ZooKeeper's clients in their namespace's [measurements](concur_measure), and the process's file descriptors.
//!
//! The protocol has no place for a client's region, so each request counts at its member's.

use crate::handle::TreeHandle;
use concur_core::Freshness;
use concur_measure::{Read, Recorder, Write};
use concur_node::handle::Refused;
use concur_node::measurement_time;
use concur_zookeeper::{ServedRequest, Server};
use rustix::process::{Resource, getrlimit};
use std::time::{Duration, Instant};

pub(crate) fn record_served_requests(tree: &TreeHandle, server: &mut Server) {
    let requests = server.drain_served_requests();
    if requests.as_slice().is_empty() {
        return;
    }
    with_recorder(tree, |recorder, now| {
        for request in requests {
            match request {
                // All commands of a tree conflict, so no key is sampled.
                ServedRequest::Logged { latency, bytes } => {
                    recorder.record_write(now, b"", Write { value_bytes: bytes, ..Write::default() }, latency, |_| false);
                }
                ServedRequest::LocalRead { latency, key, fingerprint } => {
                    let key = key.map(u64::to_le_bytes);
                    let read = Read { level: Freshness::Causal, key: key.as_slice().as_flattened(), is_head_read: false };
                    recorder.record_read(now, b"", read, latency, || fingerprint);
                }
            }
        }
    });
}

pub(crate) fn record_refusal(tree: &TreeHandle, refusal: Refused) {
    match refusal {
        Refused::Busy if !tree.is_disk_full() => with_recorder(tree, Recorder::record_refusal),
        Refused::Expired | Refused::Unknown => with_recorder(tree, Recorder::record_failure),
        _ => {}
    }
}

/// The number of open file descriptors, and their limit.
pub(crate) fn count_file_descriptors() -> Option<(u64, u64)> {
    Some((std::fs::read_dir("/dev/fd").ok()?.count() as u64, getrlimit(Resource::Nofile).current?))
}

fn with_recorder(tree: &TreeHandle, record: impl FnOnce(&mut Recorder, Duration)) {
    let Some(hosting) = tree.port_state().hosting.upgrade() else { return };
    record(&mut hosting.group.requests().lock(), measurement_time(Instant::now()));
}
