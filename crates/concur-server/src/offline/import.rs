//! Imports the store of a stopped etcd from the data directories of its members.
//!
//! Members stop at different entries, so the import compares them. Among a majority of directories, the log that ends highest (by term,
//! then index) holds every acknowledged entry. The import takes the database that applied most of that log, and does not replay the entries
//! beyond it. If one of those changes the store and may have been acknowledged, it refuses: starting etcd once applies them.
//!
//! An entry was acknowledged only if a majority of the voters had it in their logs. So one that a majority is seen to lack may be left out.

use crate::etcd::file::{Directory, DirectoryError, Effect};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The member whose database is imported, and the evidence for that choice.
#[derive(Debug)]
pub struct EtcdChoice {
    /// The data directory that is taken.
    pub directory: PathBuf,
    /// The database in it, to be restored from.
    pub database: PathBuf,
    /// What was compared, in the order in which it was named.
    pub compared: Vec<EtcdMember>,
    /// How many members vote.
    pub voters: usize,
    /// How many entries are left out that may have been acknowledged. None, unless the loss was accepted.
    pub lost: usize,
    /// Held, so that no etcd starts on them meanwhile.
    _held: Vec<Directory>,
}

/// The end of one member's log, and its applied index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdMember {
    /// Its data directory.
    pub directory: PathBuf,
    /// Its name.
    pub name: String,
    /// The term of the last entry in its log.
    pub term: u64,
    /// The index of that entry.
    pub index: u64,
    /// The last entry that its database says it has applied.
    pub applied: u64,
}

/// Why the store of an etcd is not imported. Each says what to do.
#[derive(Debug, thiserror::Error)]
pub enum EtcdImportError {
    /// A directory cannot be read.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// Directories of several clusters.
    #[error("{} and {} belong to different clusters. Name the directories of one", first.display(), second.display())]
    OtherCluster {
        /// The first directory.
        first: PathBuf,
        /// The second directory.
        second: PathBuf,
    },
    /// Two directories of one member.
    #[error("{} and {} are of one member ({name}). Name the one on which it ran last", first.display(), second.display())]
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
        "{given} of {voters} voting members' directories are here, and the others may have acknowledged writes that these lack. Name those of \
         {} members in one command (copies will do; the members are {names}), or say --accept-loss if they are gone", voters / 2 + 1
    )]
    Minority {
        /// How many voters' directories there are.
        given: usize,
        /// How many voters.
        voters: usize,
        /// Their names.
        names: String,
    },
    /// The log goes further than the database.
    #[error(
        "the log in {} goes further than the database in {}: {entries} entries that etcd may have acknowledged are not in it, as after a \
         crash or SIGKILL. Start etcd once{}, stop it with SIGTERM, and import again; or say --accept-loss to go on without them",
        log.display(), database.display(),
        if *lags { " and change a key (etcd 3.4 notes how far it came only then)" } else { "" }
    )]
    Behind {
        /// Whose log.
        log: PathBuf,
        /// Whose database.
        database: PathBuf,
        /// How many entries.
        entries: usize,
        /// Whether etcd is so old that it must be told to record its applied index.
        lags: bool,
    },
}

/// Compares the data directories of one etcd cluster's members and chooses whose database is taken. `accept_loss`: also if writes
/// that were acknowledged may be missing in it. Nothing in the directories is changed.
pub fn choose_etcd(directories: &[PathBuf], accept_loss: bool) -> Result<EtcdChoice, EtcdImportError> {
    let all = directories.iter().map(|path| Directory::open(path)).collect::<Result<Vec<_>, _>>()?;
    let (Some(highest), Some(taken)) =
        (all.iter().max_by_key(|one| one.log.last), all.iter().max_by_key(|one| (one.applied, one.log.last)))
    else {
        return Err(DirectoryError::Other { path: PathBuf::new() }.into());
    };
    of_one_cluster(&all, taken)?;
    let voters = voters(taken, highest);
    let given: Vec<&Directory> = all.iter().filter(|one| voters.contains(&one.log.member)).collect();
    if given.len() <= voters.len() / 2 && !accept_loss {
        let names = voters.iter().map(|&id| name_in(taken, id)).collect::<Vec<_>>().join(", ");
        return Err(EtcdImportError::Minority { given: given.len(), voters: voters.len(), names });
    }
    let away = voters.len() - given.len();
    let mut lacking = taken.lacks(&highest.log.beyond);
    let may_be_acknowledged = |at| given.iter().filter(|one| one.holds(at)).count() + away > voters.len() / 2;
    lacking.retain(|entry| entry.effect == Effect::Snapshot || may_be_acknowledged(entry.at));
    if !lacking.is_empty() && !accept_loss {
        let (log, database) = (highest.path.clone(), taken.path.clone());
        return Err(EtcdImportError::Behind { log, database, entries: lacking.len(), lags: taken.lags });
    }
    let compared = all.iter().map(|one| EtcdMember {
        directory: one.path.clone(),
        name: name_in(taken, one.log.member),
        term: one.log.last.term,
        index: one.log.last.index,
        applied: one.applied,
    });
    Ok(EtcdChoice {
        directory: taken.path.clone(),
        database: taken.database.clone(),
        compared: compared.collect(),
        voters: voters.len(),
        lost: lacking.len(),
        _held: all,
    })
}

fn of_one_cluster(all: &[Directory], taken: &Directory) -> Result<(), EtcdImportError> {
    for (i, second) in all.iter().enumerate() {
        for first in &all[..i] {
            let paths = || -> (PathBuf, PathBuf) { (first.path.clone(), second.path.clone()) };
            if first.log.cluster != second.log.cluster {
                let (first, second) = paths();
                return Err(EtcdImportError::OtherCluster { first, second });
            }
            if first.log.member == second.log.member {
                let ((first, second), name) = (paths(), name_in(taken, first.log.member));
                return Err(EtcdImportError::Twice { first, second, name });
            }
        }
    }
    Ok(())
}

/// Who votes: as the database says, and then the log.
fn voters(taken: &Directory, highest: &Directory) -> BTreeSet<u64> {
    let mut voters: BTreeSet<u64> = taken.members.iter().filter(|(_, member)| member.votes).map(|(&id, _)| id).collect();
    for entry in &highest.log.beyond {
        match entry.effect {
            Effect::Votes(id) => drop(voters.insert(id)),
            Effect::Leaves(id) => drop(voters.remove(&id)),
            _ => {}
        }
    }
    voters
}

fn name_in(taken: &Directory, id: u64) -> String {
    taken.members.get(&id).map(|member| member.name.clone()).filter(|name| !name.is_empty()).unwrap_or_else(|| format!("{id:x}"))
}
