//! [`SharedCuts`] lets the backup jobs of several jurisdictions agree on their cuts, through storage that all of them reach.
//!
//! Rounds are numbered objects. Jobs that find no recent one each make cuts, and the first to create the next object wins.

use super::series::BackupSeries;
use concur_directory::ClusterIdentity;
use serde::{Deserialize, Serialize};
use std::io::Result;

const PREFIX: &str = "rounds";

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
}
