//! Imports the store of a stopped etcd cluster from its members' data directories.
//!
//! Members stop at different entries, so the import compares them. Within a majority of directories, the most up-to-date log (by term, then
//! index) has every acknowledged entry. The import takes the database that has applied most of that log, and does not replay later entries.
//! If one of those changes the store and may have been acknowledged, the import fails; starting etcd once applies them.
//!
//! An entry was acknowledged only if a majority of voters had it in their logs, so an entry that a majority is known to lack can be
//! skipped.

use super::data_dir::{DataDirectory, DirectoryError};
use super::wal::Effect;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The member whose database is imported, and the evidence for that choice.
#[derive(Debug)]
pub struct EtcdChoice {
    /// The chosen data directory.
    pub directory: PathBuf,
    /// The database to restore from, within that directory.
    pub database: PathBuf,
    /// The compared members, in the order in which they were given.
    pub compared: Vec<EtcdMember>,
    /// The number of voters.
    pub voters: usize,
    /// The number of skipped entries that may have been acknowledged. Zero unless data loss was accepted.
    pub lost: usize,
    /// Keeps the directories locked, so that etcd cannot start on them during the import.
    _locks: Vec<DataDirectory>,
}

/// The end of one member's log, and its applied index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdMember {
    /// The member's data directory.
    pub directory: PathBuf,
    /// The member's name.
    pub name: String,
    /// The term of the last entry in its log.
    pub term: u64,
    /// The index of that entry.
    pub index: u64,
    /// The applied index recorded in the member's database.
    pub applied: u64,
}

/// Why an etcd store cannot be imported. Each message says what to do.
#[derive(thiserror::Error)]
pub enum EtcdImportError {
    /// A directory cannot be read.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The directories belong to different clusters.
    #[error("{} and {} belong to different clusters. Pass the directories of only one cluster", first.display(), second.display())]
    OtherCluster {
        /// The first directory.
        first: PathBuf,
        /// The second directory.
        second: PathBuf,
    },
    /// Two directories belong to the same member.
    #[error("{} and {} belong to the same member ({name}). Pass only the one that it used last", first.display(), second.display())]
    Twice {
        /// The first directory.
        first: PathBuf,
        /// The second directory.
        second: PathBuf,
        /// The member.
        name: String,
    },
    /// Members whose directories are missing may have acknowledged entries that these lack.
    #[error(
        "only {given} of {voters} voting members' directories were given, and the others may have acknowledged writes that these lack. Pass the \
        directories of {} members in one command (copies are fine; the members are {names}), or use --accept-loss if they are lost", voters / 2 + 1
    )]
    Minority {
        /// The number of voters whose directories were given.
        given: usize,
        /// The number of voters.
        voters: usize,
        /// The voters' names.
        names: String,
    },
    /// The log has entries that the database has not applied.
    #[error(
        "the log in {} goes further than the database in {}: {entries} entries that etcd may have acknowledged are not applied, as after a \
        crash or SIGKILL. Start etcd once{}, stop it with SIGTERM, and import again; or use --accept-loss to continue without them",
        log.display(), database.display(),
        if *lags { " and change a key (etcd 3.4 records its applied index only then)" } else { "" }
    )]
    Behind {
        /// The directory with the log.
        log: PathBuf,
        /// The directory with the database.
        database: PathBuf,
        /// The number of unapplied entries.
        entries: usize,
        /// Whether this etcd version records its applied index only after a key changes.
        lags: bool,
    },
}

concur_base::debug_as_display!(EtcdImportError);

/// Compares the data directories of an etcd cluster's members and chooses the database to import. With `accept_loss`, succeeds even if
/// acknowledged writes may be missing from it. The directories are not modified.
///
/// # Errors
///
/// Fails if a directory cannot be read, or if the directories belong to different clusters or to the same member. Without `accept_loss`,
/// also fails if they cover only a minority of the voters, or if the database lacks entries that may have been acknowledged.
pub fn choose_etcd(directories: &[PathBuf], accept_loss: bool) -> Result<EtcdChoice, EtcdImportError> {
    let data_dirs = directories.iter().map(|path| DataDirectory::open(path)).collect::<Result<Vec<_>, _>>()?;
    let (Some(longest_log_dir), Some(chosen_dir)) = (
        data_dirs.iter().max_by_key(|directory| directory.log.last_position),
        data_dirs.iter().max_by_key(|directory| (directory.applied_index, directory.log.last_position)),
    ) else {
        return Err(DirectoryError::Other { path: PathBuf::new() }.into());
    };
    check_same_cluster(&data_dirs, chosen_dir)?;
    let voters = current_voters(chosen_dir, longest_log_dir);
    let voter_directories: Vec<&DataDirectory> = data_dirs.iter().filter(|directory| voters.contains(&directory.log.member_id)).collect();
    if voter_directories.len() <= voters.len() / 2 && !accept_loss {
        let names = voters.iter().map(|&id| member_name(chosen_dir, id)).collect::<Vec<_>>().join(", ");
        return Err(EtcdImportError::Minority { given: voter_directories.len(), voters: voters.len(), names });
    }
    let missing_voter_count = voters.len() - voter_directories.len();
    let mut unapplied_entries = chosen_dir.unapplied_entries(&longest_log_dir.log.unapplied_entries);
    let may_be_acknowledged = |position| {
        voter_directories.iter().filter(|directory| directory.has_entry(position)).count() + missing_voter_count > voters.len() / 2
    };
    unapplied_entries.retain(|entry| entry.effect == Effect::Snapshot || may_be_acknowledged(entry.position));
    if !unapplied_entries.is_empty() && !accept_loss {
        let (log, database) = (longest_log_dir.path.clone(), chosen_dir.path.clone());
        return Err(EtcdImportError::Behind { log, database, entries: unapplied_entries.len(), lags: chosen_dir.applied_index_may_lag });
    }
    let compared_members = data_dirs.iter().map(|directory| EtcdMember {
        directory: directory.path.clone(),
        name: member_name(chosen_dir, directory.log.member_id),
        term: directory.log.last_position.term,
        index: directory.log.last_position.index,
        applied: directory.applied_index,
    });
    Ok(EtcdChoice {
        directory: chosen_dir.path.clone(),
        database: chosen_dir.database.clone(),
        compared: compared_members.collect(),
        voters: voters.len(),
        lost: unapplied_entries.len(),
        _locks: data_dirs,
    })
}

fn check_same_cluster(data_dirs: &[DataDirectory], chosen_dir: &DataDirectory) -> Result<(), EtcdImportError> {
    for (i, second) in data_dirs.iter().enumerate() {
        for first in &data_dirs[..i] {
            let paths = || -> (PathBuf, PathBuf) { (first.path.clone(), second.path.clone()) };
            if first.log.cluster_id != second.log.cluster_id {
                let (first, second) = paths();
                return Err(EtcdImportError::OtherCluster { first, second });
            }
            if first.log.member_id == second.log.member_id {
                let ((first, second), name) = (paths(), member_name(chosen_dir, first.log.member_id));
                return Err(EtcdImportError::Twice { first, second, name });
            }
        }
    }
    Ok(())
}

/// The voters recorded in the database, updated by later log entries.
fn current_voters(chosen_dir: &DataDirectory, longest_log_dir: &DataDirectory) -> BTreeSet<u64> {
    let mut voters: BTreeSet<u64> = chosen_dir.members.iter().filter(|(_, member)| member.is_voter).map(|(&id, _)| id).collect();
    for entry in &longest_log_dir.log.unapplied_entries {
        match entry.effect {
            Effect::AddVoter(id) => drop(voters.insert(id)),
            Effect::RemoveVoter(id) => drop(voters.remove(&id)),
            _ => {}
        }
    }
    voters
}

fn member_name(chosen_dir: &DataDirectory, id: u64) -> String {
    chosen_dir.members.get(&id).map(|member| member.name.clone()).filter(|name| !name.is_empty()).unwrap_or_else(|| format!("{id:x}"))
}
