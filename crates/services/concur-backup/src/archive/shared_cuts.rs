//! [`SharedCuts`] lets the backup jobs of several jurisdictions agree on their cuts, through storage that all of them reach.
//!
//! Rounds are numbered objects. Jobs that find no recent one each make cuts, and the first to create the next object wins.
//! Each region also lists the cuts that it is saving and has saved, so that no job prunes its part of the last consistent set.

use super::manifest::Manifest;
use super::series::BackupSeries;
use concur_directory::ClusterIdentity;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Result;

const PREFIX: &str = "rounds";
const STARTED_PREFIX: &str = "started";
const SAVED_PREFIX: &str = "saved";
const SAVED_CUTS_MAX: usize = 4096;

/// One round of backups.
#[derive(Debug, Serialize, Deserialize)]
pub struct SharedCuts {
    /// Its number.
    pub round: u64,
    /// When the cuts were made, in milliseconds since 1970.
    pub time_ms: u64,
    /// Their cluster.
    pub identity: Option<ClusterIdentity>,
    /// Their ids.
    pub cuts: Vec<String>,
}

impl SharedCuts {
    /// Reads the last round.
    pub fn read_last(place: &BackupSeries) -> Result<Option<Self>> {
        let last_round = place.list_objects(PREFIX)?.keys().filter_map(|name| name.parse::<u64>().ok()).max();
        last_round.map(|round| place.read_json(PREFIX, &round.to_string())).transpose()
    }

    /// Offers these cuts for their round, and returns the winner's.
    pub fn propose(&self, place: &BackupSeries) -> Result<Self> {
        let key = format!("{PREFIX}/{}", self.round);
        let created = place.storage.create(&key, &serde_json::to_vec(self)?).map_err(place.failure("write", &key));
        let winner = place.read_json(PREFIX, &self.round.to_string()).or_else(|error| created.and(Err(error)))?;

        // Another job may still be reading the previous round. A leftover does no harm.
        if let Some(old_round) = self.round.checked_sub(2) {
            let _ = place.storage.delete(&format!("{PREFIX}/{old_round}"));
        }
        Ok(winner)
    }

    /// Records the cuts that a region begins to save. Faster jobs must keep theirs meanwhile.
    pub fn record_started(place: &BackupSeries, region: Option<&str>, cuts: &[String]) -> Result<()> {
        place.put_json(STARTED_PREFIX, &list_name(region), &cuts)
    }

    /// Records the cuts of a backup, if it is good. Returns the cuts to keep: those that a region may be saving, and each scope's newest
    /// one that all regions with that scope have saved.
    ///
    /// It then fails if this job and another both run, but in different rounds.
    pub fn record_saved(place: &BackupSeries, manifest: &Manifest) -> Result<BTreeSet<String>> {
        // In this order, a job that finishes meanwhile appears in one of the two.
        let mut started_by_region = read_lists(place, STARTED_PREFIX)?;
        let mut cuts_by_region = read_lists(place, SAVED_PREFIX)?;
        let own_name = list_name(manifest.region.as_deref());
        started_by_region.remove(&own_name);

        let mut own_cuts = cuts_by_region.remove(&own_name).unwrap_or_default();
        let previous_count = own_cuts.len();
        if manifest.is_good() {
            own_cuts.extend(BTreeSet::from_iter(manifest.namespaces.iter().filter_map(|entry| entry.cut.clone())));
        }

        let mut common_by_scope = BTreeMap::new();
        for cut in own_cuts.iter().rev() {
            let scope = scope_prefix(cut);
            let lacks_cut = |saved: &Vec<String>| saved.iter().any(|other| other.starts_with(scope)) && !saved.contains(cut);
            if !common_by_scope.contains_key(scope) && !cuts_by_region.values().any(lacks_cut) {
                common_by_scope.insert(scope, cut.clone());
            }
        }
        let common = BTreeSet::from_iter(common_by_scope.into_values());

        let (old, recent) = own_cuts.split_at(own_cuts.len().saturating_sub(SAVED_CUTS_MAX));
        let listed = Vec::from_iter(old.iter().filter(|cut| common.contains(*cut)).chain(recent));
        place.put_json(SAVED_PREFIX, &own_name, &listed)?;

        let (previous, new) = own_cuts.split_at(previous_count);
        match cuts_by_region.iter().find(|(_, other)| new.iter().any(|cut| is_out_of_step(cut, previous, other))) {
            Some((name, _)) => Err(std::io::Error::other(format!(
                "this job and that of {} keep saving different cuts; start them within half of --cut-ttl",
                name.trim_end_matches(".json")
            ))),
            None => Ok(started_by_region.into_values().flatten().chain(common).collect()),
        }
    }
}

fn list_name(region: Option<&str>) -> String {
    format!("{}.json", region.unwrap_or("undeclared").replace('/', "_"))
}

fn read_lists(place: &BackupSeries, prefix: &str) -> Result<BTreeMap<String, Vec<String>>> {
    let names = place.list_objects(prefix)?.into_keys().filter(|name| name.ends_with(".json"));
    names.map(|name| place.read_json(prefix, &name).map(|cuts| (name, cuts))).collect()
}

/// Whether each of two jobs has missed the other's last two cuts of a scope. The other job may still be saving the `new` one.
fn is_out_of_step(new: &String, previous: &[String], other: &[String]) -> bool {
    let has_missed = |saved: &[String], offered: &[String]| {
        let latest = offered.iter().rev().filter(|cut| cut.starts_with(scope_prefix(new))).take(2);
        latest.filter(|cut| !saved.contains(cut)).count() == 2
    };
    !other.contains(new) && has_missed(previous, other) && has_missed(other, previous)
}

fn scope_prefix(cut: &str) -> &str {
    cut.split_inclusive(':').next().unwrap_or_default()
}
