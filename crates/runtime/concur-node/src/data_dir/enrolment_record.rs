//! The file `enrolment` identifies the disk of a node that is started with a list, from before the disk has any data.

use crate::data_dir::metadata_files::{RESTORE_STAGING_DIR, invalid_data_error, precedes_data, set_aside_directories};
use crate::error::{NodeError, io};
use crate::random::random_id;
pub use crate::records::contents::{EnrolmentRecord, EnrolmentStage};
use crate::records::files::ENROLMENT;
use concur_directory::{Applicant, check_listed_name};
use concur_peers::Newcomer;
use concur_store::dir::DataDir;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The other files with fixed names in a data directory.
const NODE_FILES: &str = "access-rules alive backups gaps groups hosted identity initial-namespaces joined lineage lock members namespaces \
                          operators peers placements recovering reserve reserve.startup runs saved-ids security-settings skips state.new \
                          state.redb state.unverified strict-access system";

impl EnrolmentRecord {
    /// Reads the file, if it exists.
    ///
    /// # Errors
    ///
    /// Fails if it is damaged or cannot be read.
    pub fn read(data_dir: &Path) -> Result<Option<Self>, NodeError> {
        ENROLMENT.read(data_dir)
    }

    /// Reads the file and checks it against the directory, or creates it in an empty one. A disk with data keeps its last addresses. The
    /// record of a disk that no list has started yet has no addresses, and is not stored.
    pub(crate) fn open(data_dir: &Path, node: Newcomer) -> Result<Self, NodeError> {
        let (mut stored, identity) = (Self::read(data_dir)?, DataDir::peek_identity(data_dir)?);
        if let Some(disk) = &identity
            && stored.as_ref().is_none_or(|record| record.applicant.incarnation != disk.incarnation)
        {
            let node = Newcomer { name: disk.name.clone(), ..Newcomer::default() };
            let applicant = Applicant { node, incarnation: disk.incarnation, disk_id: random_id() };
            stored = Some(Self { applicant, promise: None, stage: EnrolmentStage::Member });
        }

        let mut record = stored.clone().unwrap_or_else(|| Self::of_new_disk(node.clone(), 0));
        let refuse = |reason: &str| Err(invalid_data_error(data_dir, reason));
        if check_listed_name("node", &record.applicant.node.name).is_err() {
            return refuse("no list can have its member's name, which may be an address. Remove that member, and start this node empty");
        }
        if !record.applicant.node.name.eq_ignore_ascii_case(&node.name) {
            return refuse(&format!("it belongs to the node {}. Use that name, or another directory", record.applicant.node.name));
        }
        match (record.stage, identity) {
            (EnrolmentStage::Erasing, _) => record.erase_data(data_dir)?,
            (EnrolmentStage::Empty, Some(_)) => record.stage = EnrolmentStage::Member,
            (_, Some(_)) => {}
            // A first start was interrupted, and is repeated.
            (EnrolmentStage::Empty, None) if stored.is_some() => {}
            (EnrolmentStage::Empty, None) => {
                let paths = create_and_list(data_dir).map_err(io(format!("cannot create {}", data_dir.display())))?;
                // A node that sets its data aside leaves the operator's files in place.
                let allows_other_files = !set_aside_directories(data_dir).is_empty();
                if let Some(path) = paths.iter().find(|path| !allows_other_files || is_node_file(path) || path.ends_with("log")) {
                    return refuse(&format!("a new node needs an empty data directory, but {} exists", path.display()));
                }
            }
            (_, None) => return refuse("its file `identity` is missing. Move the directory away, so that the node is rebuilt"),
        }
        if stored.as_ref() != Some(&record) {
            record.write(data_dir)?;
        }
        Ok(record)
    }

    /// Must precede the disk's first vote. Otherwise a disk that kept only this file could found its cluster again.
    pub(crate) fn record_first_start(data_dir: &Path) -> Result<(), NodeError> {
        let record = Self::read(data_dir)?.filter(|record| record.stage == EnrolmentStage::Empty);
        record.map_or(Ok(()), |record| Self { stage: EnrolmentStage::Member, ..record }.write(data_dir))
    }

    /// Turns the directory into a new disk. Files and subdirectories that the node did not create stay.
    pub(crate) fn erase_data(&mut self, data_dir: &Path) -> Result<(), NodeError> {
        self.stage = EnrolmentStage::Erasing;
        self.write(data_dir)?;
        let erase = || {
            for path in create_and_list(data_dir)? {
                if !path.is_dir() && is_node_file(&path) {
                    fs::remove_file(path)?;
                } else if ["log", RESTORE_STAGING_DIR, crate::MACHINE_FILES_DIR].iter().any(|name| path.ends_with(name)) {
                    fs::remove_dir_all(path)?;
                }
            }
            fs::File::open(data_dir)?.sync_all()
        };
        erase().map_err(io(format!("cannot erase {}", data_dir.display())))?;
        *self = Self::of_new_disk(self.applicant.node.clone(), self.applicant.incarnation);
        self.write(data_dir)
    }

    pub(crate) fn write(&self, data_dir: &Path) -> Result<(), NodeError> {
        ENROLMENT.write(data_dir, self)
    }

    fn of_new_disk(node: Newcomer, last_incarnation: u64) -> Self {
        let wall_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let applicant = Applicant { node, incarnation: wall_ms.max(last_incarnation.saturating_add(1)), disk_id: random_id() };
        Self { applicant, promise: None, stage: EnrolmentStage::Empty }
    }
}

/// Whether a node writes a file of this name.
pub(crate) fn is_node_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = name.strip_suffix(".tmp").unwrap_or(&name);
    let number = name.strip_prefix("newest-").or_else(|| name.strip_prefix("seed-")?.strip_suffix(".snapshot"));
    let is_numbered = number.is_some_and(|number| u64::from_str_radix(number, 16).is_ok());
    NODE_FILES.split(' ').any(|own| own == name) || is_numbered || name.starts_with("root-reset-")
}

/// Creates a data directory durably if it is missing, and lists the entries that count as data.
fn create_and_list(data_dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !data_dir.is_dir() {
        concur_store::create_private_directory(data_dir)?;
        fs::File::open(data_dir.join(".."))?.sync_all()?;
    }
    let paths: Vec<PathBuf> = fs::read_dir(data_dir)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<_>>()?;
    Ok(paths.into_iter().filter(|path| !precedes_data(path)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_documented_file_is_erased_and_no_other() {
        let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../concur-store/FORMATS.md")).unwrap();
        let listing = page.split("```").nth(1).unwrap();
        let names = listing.lines().filter_map(|line| line.strip_prefix("  ")?.split("  ").next()).flat_map(|names| names.split(", "));
        let kept = Vec::from_iter(names.filter(|name| !name.is_empty() && !is_node_file(name.as_ref())));
        assert_eq!(kept, ["log/0000000000000000.wal", "machine-files/", ENROLMENT.name, "zookeeper-import", "set-aside-TIME/"]);
        assert!(["hosted.tmp", "seed-1f.snapshot"].iter().all(|name| is_node_file(name.as_ref())));
        assert!(!["root-password", ".env", "notes.tmp", "state.snapshot", "seed-data"].iter().any(|name| is_node_file(name.as_ref())));
    }
}
