//! Validates a load.

use crate::load::model::{Load, LoadError, LoadFault, REPLICAS_MAX};
use crate::load::node::initial_configuration;
use concur_peers::Configuration;
use std::time::Duration;

/// The most operations of open-loop clients in a run; each one is kept in memory.
const ARRIVALS_MAX: f64 = 1e7;
const OBSERVERS_MAX: usize = 32;
/// The most shared keys.
const SHARED_KEYS_MAX: usize = 10_000_000;

/// Returns the group's initial configuration, or the reason why the load is invalid.
pub(super) fn validate(load: &Load) -> Result<Configuration, LoadError> {
    let (place_count, replicas) = (load.round_trips.len(), load.replicas.len());
    let check_place = |place: usize| ensure(place < place_count, || format!("there is no place {place}: `round_trips` has {place_count}"));
    let check_replica = |index: usize| {
        ensure(index < replicas + load.observers.len(), || format!("there is no replica {index}: `replicas` has {replicas}"))
    };
    ensure(load.round_trips.iter().all(|row| row.len() == place_count), || {
        format!("`round_trips` needs {place_count} columns in each of its rows")
    })?;
    let is_complete = |table: &Vec<Vec<Duration>>| table.len() == place_count && table.iter().all(|row| row.len() == place_count);
    ensure(load.round_trip_changes.iter().all(|(_, table)| is_complete(table)), || {
        format!("each table in `round_trip_changes` needs {place_count} rows of {place_count} columns")
    })?;
    ensure((1..=REPLICAS_MAX).contains(&replicas), || format!("there are {replicas} replicas: choose 1 to {REPLICAS_MAX}"))?;
    ensure(load.observers.len() <= OBSERVERS_MAX, || {
        format!("there are {} observers, and the limit is {OBSERVERS_MAX}", load.observers.len())
    })?;
    load.member_places().into_iter().try_for_each(check_place)?;
    ensure(load.weights.is_empty() || load.weights.len() == replicas, || {
        format!("there are {} weights for {replicas} replicas: give each replica one, or leave `weights` empty", load.weights.len())
    })?;
    load.leader.iter().try_for_each(|&leader| check_replica(leader))?;
    ensure(load.leader.is_none_or(|leader| leader < replicas), || "the leader is an observer: choose one of `replicas`".into())?;
    ensure(load.one_machine != Some(0), || "the machine has no cores: give `one_machine` at least 1".into())?;
    ensure(load.heartbeat.as_nanos() > 0 && load.heartbeat < load.election, || {
        format!("the heartbeat ({:?}) must be shorter than the election timeout ({:?}), and not 0", load.heartbeat, load.election)
    })?;
    let clients = load.clients.iter();
    clients
        .clone()
        .try_for_each(|clients| check_place(clients.place).and_then(|()| clients.via.iter().try_for_each(|&via| check_replica(via))))?;
    ensure(clients.clone().all(|clients| (0.0..=1.0).contains(&clients.reads)), || "the share of reads must be from 0 to 1".into())?;
    ensure(clients.clone().all(|clients| clients.rate.is_none_or(|rate| rate > 0.0 && rate.is_finite())), || {
        "a rate must be above 0: omit clients that send no requests".into()
    })?;
    let rate: f64 = clients.filter(|clients| clients.count > 0).filter_map(|clients| clients.rate).sum();
    let arrival_count = rate * (load.warm_up + load.lasts).as_secs_f64();
    // Each arrival is an event.
    ensure(arrival_count.min(load.events_max as f64) <= ARRIVALS_MAX, || {
        format!("{arrival_count:.0} operations would arrive, and the limit is {ARRIVALS_MAX:.0}: lower the rates or the duration")
    })?;
    ensure((0.0..=1.0).contains(&load.conflicting_clients), || "the share of conflicting clients must be from 0 to 1".into())?;
    ensure(load.keys.shared <= SHARED_KEYS_MAX, || {
        format!("there are {} shared keys, and the limit is {SHARED_KEYS_MAX}", load.keys.shared)
    })?;
    ensure(load.keys.skew >= 0.0 && load.keys.skew.is_finite(), || "the skew of the keys must be 0 or more".into())?;
    ensure(load.value_bytes <= 1 << 20, || format!("a value has {} bytes, and the limit is 1 MiB", load.value_bytes))?;
    for fault in &load.faults {
        match fault {
            LoadFault::Down { replicas, .. } => replicas.iter().try_for_each(|&replica| check_replica(replica))?,
            LoadFault::SlowDisk { replica, .. } | LoadFault::SlowProcessor { replica, .. } => check_replica(*replica)?,
            LoadFault::Cut { places: (a, b), .. } => check_place(*a).and_then(|()| check_place(*b))?,
        }
    }
    let initial_config = initial_configuration(load);
    initial_config.check_strategy(&load.strategy).map_err(|error| LoadError::new(error.to_string()))?;
    Ok(initial_config)
}

fn ensure(is_valid: bool, message: impl FnOnce() -> String) -> Result<(), LoadError> {
    if is_valid { Ok(()) } else { Err(LoadError::new(message())) }
}
