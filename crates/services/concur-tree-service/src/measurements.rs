//! Passes the requests of ZooKeeper's clients to their [meters](RequestMeter), and counts the process's file descriptors.
//!
//! The protocol has no place for a client's region, so each request counts at its member's.

use crate::handle::TreeHandle;
use crate::records::{describe_operation, user_name};
use concur_base::{Level, Time};
use concur_measure::{Read, Write};
use concur_node::handle::Refused;
use concur_node::measurement_time;
use concur_node::requests::{CallInfo, Outcome, RequestLog, RequestMeter, RequestRecord};
use concur_tree::TreeError;
use concur_zookeeper::codec::{code, opcode};
use concur_zookeeper::{RequestDetails, RequestRoute, ServedRequest, Server};
use rustix::process::{Resource, getrlimit};
use std::time::{Duration, Instant};

/// The requests count as ended at `now`, so this must follow every step that can answer one.
pub(crate) fn record_served_requests(log: &RequestLog, server: &mut Server, now: Time) {
    let mut time = None;
    for request in server.drain_served_requests().filter(|request| request.opcode != opcode::PING) {
        let time = *time.get_or_insert_with(|| measurement_time(Instant::now()));
        meter_request(log, &request, time, now.since(request.received_at));
    }
}

pub(crate) fn record_refusal(log: &RequestLog, tree: &TreeHandle, refusal: Refused) {
    let now = measurement_time(Instant::now());
    match refusal {
        Refused::Busy if !tree.is_disk_full() => log.recorder.lock().record_refusal(now),
        Refused::Expired | Refused::Unknown => log.recorder.lock().record_failure(now),
        _ => {}
    }
}

/// The number of open file descriptors, and their limit.
pub(crate) fn count_file_descriptors() -> Option<(u64, u64)> {
    Some((std::fs::read_dir("/dev/fd").ok()?.count() as u64, getrlimit(Resource::Nofile).current?))
}

fn meter_request(log: &RequestLog, request: &ServedRequest, time: Duration, latency: Duration) {
    let (name, may_wait) = (call_name(request.opcode), request.opcode == opcode::RECONFIG);
    let call = CallInfo { api: "zookeeper", name, client: Some(request.client), received_bytes: request.bytes, may_wait };
    let describe = request.details.as_deref().map(|details| |record: &mut RequestRecord| describe_details(record, details));
    let mut meter = RequestMeter::ended(log, call, time, latency, describe);

    match request.route {
        // All commands of a tree conflict, so a write has no key to sample.
        Some(RequestRoute::Logged) => _ = meter.measure_write(b"", Write { value_bytes: request.bytes, ..Write::default() }),
        Some(RequestRoute::LocalRead { key, fingerprint }) => {
            let key = key.map(u64::to_le_bytes);
            let read = Read { level: Level::Causal, key: key.as_slice().as_flattened(), is_head_read: false };
            meter.measure_read(b"", read, || fingerprint);
        }
        None => {}
    }

    // Without a result, the meter reports a cancelled call.
    let Some(code) = request.code else { return };
    meter.finish(|record| {
        (record.revision, record.sent_bytes) = (request.zxid.try_into().unwrap_or(0), request.reply_bytes);
        if code != code::OK {
            record.outcome = TreeError::from_code(code).map_or_else(|| Outcome::Failed(format!("error_{}", -code)), Outcome::failed);
        }
    });
}

fn describe_details(record: &mut RequestRecord, details: &RequestDetails) {
    record.set_user(user_name(&details.identities));
    record.lease = details.session.map_or(0, |session| session.0);
    details.operation.iter().for_each(|operation| describe_operation(record, operation));
}

fn call_name(opcode: i32) -> &'static str {
    match opcode {
        opcode::CREATE | opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => "create",
        opcode::GET_CHILDREN | opcode::GET_CHILDREN2 => "get_children",
        opcode::SET_WATCHES | opcode::SET_WATCHES2 => "set_watches",
        opcode::AUTH | opcode::SASL => "auth",
        opcode::DELETE => "delete",
        opcode::EXISTS => "exists",
        opcode::GET_DATA => "get_data",
        opcode::SET_DATA => "set_data",
        opcode::GET_ACL => "get_acl",
        opcode::SET_ACL => "set_acl",
        opcode::SYNC => "sync",
        opcode::MULTI => "multi",
        opcode::MULTI_READ => "multi_read",
        opcode::RECONFIG => "reconfig",
        opcode::ADD_WATCH => "add_watch",
        opcode::CHECK_WATCHES => "check_watches",
        opcode::REMOVE_WATCHES => "remove_watches",
        opcode::GET_EPHEMERALS => "get_ephemerals",
        opcode::GET_ALL_CHILDREN_NUMBER => "get_all_children_number",
        opcode::WHO_AM_I => "who_am_i",
        opcode::CLOSE_SESSION => "close_session",
        _ => "unimplemented",
    }
}
