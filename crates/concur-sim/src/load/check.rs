//! Validates a load.

use crate::load::model::{Load, LoadError, REPLICAS_MAX, Trouble};
use crate::load::node::founding;
use concur_peers::Configuration;

/// The most operations that clients may begin without waiting for answers: each is remembered.
const COME_MAX: f64 = 1e7;
/// The most shared keys.
const SHARED_MAX: usize = 10_000_000;

/// Returns the group's first configuration, or what is wrong with the load.
pub(super) fn check(load: &Load) -> Result<Configuration, LoadError> {
    let (places, replicas) = (load.round_trips.len(), load.replicas.len());
    let is_place = |place: usize| ensure(place < places, || format!("there is no place {place}: `round_trips` has {places}"));
    let is_replica = |index: usize| ensure(index < replicas, || format!("there is no replica {index}: `replicas` has {replicas}"));
    ensure(load.round_trips.iter().all(|row| row.len() == places), || format!("`round_trips` needs {places} columns in each of its rows"))?;
    ensure((1..=REPLICAS_MAX).contains(&replicas), || format!("there are {replicas} replicas: choose 1 to {REPLICAS_MAX}"))?;
    load.replicas.iter().try_for_each(|&place| is_place(place))?;
    load.leader.iter().try_for_each(|&leader| is_replica(leader))?;
    ensure(load.one_machine != Some(0), || "the machine has no cores: give `one_machine` at least 1".into())?;
    ensure(load.heartbeat.as_nanos() > 0 && load.heartbeat < load.election, || {
        format!("the heartbeat ({:?}) must be shorter than the election timeout ({:?}), and not 0", load.heartbeat, load.election)
    })?;
    let clients = load.clients.iter();
    clients
        .clone()
        .try_for_each(|clients| is_place(clients.place).and_then(|()| clients.via.iter().try_for_each(|&via| is_replica(via))))?;
    ensure(clients.clone().all(|clients| (0.0..=1.0).contains(&clients.reads)), || "the share of reads must be from 0 to 1".into())?;
    ensure(clients.clone().all(|clients| clients.rate.is_none_or(|rate| rate > 0.0 && rate.is_finite())), || {
        "a rate must be above 0: leave clients out that ask for nothing".into()
    })?;
    let rate: f64 = clients.filter(|clients| clients.count > 0).filter_map(|clients| clients.rate).sum();
    let come = rate * (load.warm_up + load.lasts).as_secs_f64();
    // Each arrival is an event.
    ensure(come.min(load.events_max as f64) <= COME_MAX, || {
        format!("{come:.0} operations would come, and {COME_MAX:.0} are the most: lower the rates, or the time")
    })?;
    ensure((0.0..=1.0).contains(&load.conflicting_clients), || "the share of conflicting clients must be from 0 to 1".into())?;
    ensure(load.keys.shared <= SHARED_MAX, || format!("there are {} shared keys: {SHARED_MAX} are the most", load.keys.shared))?;
    ensure(load.keys.skew >= 0.0 && load.keys.skew.is_finite(), || "the skew of the keys must be 0 or more".into())?;
    ensure(load.value_bytes <= 1 << 20, || format!("a value has {} bytes: 1 MiB is the most", load.value_bytes))?;
    for trouble in &load.troubles {
        match trouble {
            Trouble::Down { replicas, .. } => replicas.iter().try_for_each(|&replica| is_replica(replica))?,
            Trouble::SlowDisk { replica, .. } | Trouble::SlowProcessor { replica, .. } => is_replica(*replica)?,
            Trouble::Cut { places: (a, b), .. } => is_place(*a).and_then(|()| is_place(*b))?,
        }
    }
    let founding = founding(load);
    founding.fits(&load.strategy).map_err(|error| LoadError::new(error.to_string()))?;
    Ok(founding)
}

fn ensure(sound: bool, what: impl FnOnce() -> String) -> Result<(), LoadError> {
    if sound { Ok(()) } else { Err(LoadError::new(what())) }
}
