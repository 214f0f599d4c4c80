//! Finds, reads and decompresses the files in one ZooKeeper server's directories. It changes none of them.

use super::note;
use crate::start::zookeeper::data_files::{DataFile, VERSION_DIRECTORY, io_failure, list_files};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use concur_zookeeper::import::{DigestCheck, Import, ImportError, ImportedTree};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// The start of snappy-java's stream format. Two 32-bit versions follow, and then blocks that each have a 32-bit length.
const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";

/// A valid Snappy block expands by less than this factor.
const SNAPPY_RATIO_MAX: usize = 32;

/// One server's `dataDir` and `dataLogDir`.
#[derive(Debug, Clone)]
pub(super) struct ServerDirectories {
    pub(super) data_dir: PathBuf,
    pub(super) log_dir: PathBuf,
}

pub(super) struct ServerData {
    pub(super) imported: ImportedTree,
    /// The epoch of the last leader that the server synchronized with; 0 for a standalone server.
    current_epoch: u64,
}

impl ServerData {
    /// The order in which ZooKeeper's election prefers servers.
    pub(super) fn rank(&self) -> (u64, u64) {
        (self.current_epoch, self.imported.tree.zxid().0)
    }
}

impl ServerDirectories {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (data_dir, log_dir) = text.split_once(',').unwrap_or((text, text));
        if data_dir.is_empty() || log_dir.is_empty() {
            return Err("expected a directory, or two with a comma between them".into());
        }
        Ok(Self { data_dir: data_dir.into(), log_dir: log_dir.into() })
    }

    /// The server's id, or without one the directory's canonical path.
    pub(super) fn server_identity(&self) -> CliResult<String> {
        let directory = version_directory(&self.data_dir)?;
        let directory = directory.canonicalize().map_err(|error| io_failure(&directory, &error))?;
        Ok(std::fs::read_to_string(directory.with_file_name("myid"))
            .map_or_else(|_| directory.display().to_string(), |id| id.trim().into()))
    }

    /// The `version-2` directories of its snapshots and its logs.
    pub(super) fn version_directories(&self) -> CliResult<[PathBuf; 2]> {
        Ok([version_directory(&self.data_dir)?, version_directory(&self.log_dir)?])
    }

    pub(super) fn read(&self, accepts_loss: bool) -> CliResult<ServerData> {
        let [snapshot_dir, log_dir] = self.version_directories()?;
        let (snapshots, logs) = (list_files(&snapshot_dir, "snapshot.")?, list_files(&log_dir, "log.")?);
        let accept_loss = |path: &Path, problem: &str| {
            let problem = format!("{}: {problem}", path.display());
            if !accepts_loss {
                return Err(invalid(format!("{problem}. Nothing was imported; use another server's data, or pass --accept-loss")));
            }
            note(&problem);
            Ok(())
        };
        let mut import = match (snapshots.last(), logs.first()) {
            (Some(snapshot), _) => read_snapshot(snapshot)?,
            // A standalone server starts in epoch 0, and an ensemble in epoch 1.
            (None, Some(log)) if log.zxid.0 >> 32 <= 1 => Import::without_snapshot(),
            (None, _) => return Err(invalid(format!("{} has no snapshot; name ZooKeeper's dataDir", snapshot_dir.display()))),
        };
        if logs.is_empty() {
            accept_loss(&log_dir, "it has no log, so writes after the snapshot would be missing; name the dataLogDir if there is one")?;
        }
        for log in &logs[import.first_needed_log(&logs.iter().map(|log| log.zxid).collect::<Vec<_>>())..] {
            match import.replay_log(&read_file(&log.path)?.into()) {
                Err(error @ ImportError::TornTail { .. }) => accept_loss(&log.path, &error.to_string())?,
                result => result.map_err(|error| refusal(&log.path, &error))?,
            }
        }
        let last_file = logs.last().or(snapshots.last()).map_or(&log_dir, |file| &file.path);
        if logs != list_files(&log_dir, "log.")? {
            return Err(invalid(format!("{} changed during the import; stop ZooKeeper first", log_dir.display())));
        }
        let imported = import.finish().map_err(|error| refusal(last_file, &error))?;
        if imported.digest == DigestCheck::Differs {
            accept_loss(last_file, "the nodes do not match ZooKeeper's digest, so a log is missing or this server had diverged")?;
        }
        Ok(ServerData { imported, current_epoch: read_current_epoch(&snapshot_dir.join("currentEpoch"))? })
    }
}

/// The `version-2` directory, given itself or its parent.
fn version_directory(directory: &Path) -> CliResult<PathBuf> {
    let path = if directory.ends_with(VERSION_DIRECTORY) { directory.to_owned() } else { directory.join(VERSION_DIRECTORY) };
    if path.is_dir() { Ok(path) } else { Err(invalid(format!("{} is not a directory; name one that ZooKeeper has used", path.display()))) }
}

fn read_snapshot(file: &DataFile) -> CliResult<Import> {
    let stored = read_file(&file.path)?;
    let contents = match file.path.extension().and_then(|extension| extension.to_str()) {
        Some("gz") => decompress_gzip(&stored),
        Some("snappy") => decompress_snappy(&stored),
        _ => Ok(stored),
    };
    let contents = contents.map_err(|error| format!("it cannot be decompressed: {error}"));
    contents.and_then(|contents| Import::from_snapshot(file.zxid, &contents.into()).map_err(|error| error.to_string())).map_err(|problem| {
        let remedy = "move the file away to start from the previous snapshot, or use another server's data";
        invalid(format!("{}: {problem}. Nothing was imported; {remedy}", file.path.display()))
    })
}

fn decompress_gzip(stored: &[u8]) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    flate2::read::GzDecoder::new(stored).read_to_end(&mut contents).map(|_| contents)
}

fn decompress_snappy(stored: &[u8]) -> io::Result<Vec<u8>> {
    let mut rest =
        stored.strip_prefix(SNAPPY_MAGIC).and_then(|rest| rest.get(8..)).ok_or_else(|| io::Error::other("the header is wrong"))?;
    let mut contents = Vec::new();
    while !rest.is_empty() {
        let split = rest.split_first_chunk().and_then(|(length, tail)| tail.split_at_checked(u32::from_be_bytes(*length) as usize));
        let (block, tail) = split.ok_or_else(|| io::Error::other("it ends inside a block"))?;
        if snap::raw::decompress_len(block)? > SNAPPY_RATIO_MAX * block.len() {
            return Err(io::Error::other("a block has an impossible size"));
        }
        contents.extend(snap::raw::Decoder::new().decompress_vec(block)?);
        rest = tail;
    }
    Ok(contents)
}

fn read_current_epoch(path: &Path) -> CliResult<u64> {
    match std::fs::read_to_string(path) {
        Ok(text) => text.trim().parse().map_err(|_| invalid(format!("{}: it does not hold a number", path.display()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(io_failure(path, &error)),
    }
}

fn read_file(path: &Path) -> CliResult<Vec<u8>> {
    std::fs::read(path).map_err(|error| io_failure(path, &error))
}

fn refusal(path: &Path, error: &ImportError) -> Failure {
    invalid(format!("{}: {error}. Nothing was imported; use another server's data, or a backup", path.display()))
}

pub(super) fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(ExitStatus::InvalidInput, message)
}
