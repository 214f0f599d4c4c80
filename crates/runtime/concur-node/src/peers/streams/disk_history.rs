//! A node's record of its peers' disks, in memory and in its data directory.
//!
//! ```text
//! peers   the node id, incarnation and boot count of every member, as last seen
//! runs    the same, plus the random id of that run and the member's last known durable log position
//! ```
//!
//! Both are text files that are written atomically; `runs` starts with a checksum. Older releases read and write only `peers`, so both
//! files are read and the later entry wins. If one file is missing or corrupt, the node uses the other. If both are, it runs without
//! knowing its peers' disks; the peers still check one another.
//!
//! The node persists a peer's start before it accepts the peer's messages, and the peer's durable log position every few seconds. It writes
//! the files on a blocking thread.

use crate::records::files::RUNS;
use concur_peers::{DiskRecord, DiskReport};
use concur_store::dir::write_atomic;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

type DisksByNode = BTreeMap<u64, DiskRecord>;

/// The last known state of each peer's disk. See the [module](self).
#[derive(Debug)]
pub(crate) struct DiskHistory {
    directory: PathBuf,
    records: Mutex<DisksByNode>,
    /// The contents of the files; locked while they are written.
    persisted_records: Mutex<DisksByNode>,
}

fn lock(records: &Mutex<DisksByNode>) -> MutexGuard<'_, DisksByNode> {
    records.lock().unwrap_or_else(PoisonError::into_inner)
}

impl DiskHistory {
    /// Reads the files in a data directory.
    pub(crate) fn read(directory: &Path) -> Self {
        let read_file = |path: &Path| std::fs::read_to_string(path).map(Some);
        let peers = FileContents::parse(read_file(&directory.join("peers")), parse_peers);
        // Whether damage needs a warning depends on the other file.
        let runs = FileContents::parse(RUNS.try_read(directory), parse_runs);
        if matches!(
            (&peers, &runs),
            (FileContents::Corrupt, FileContents::Corrupt | FileContents::Missing) | (FileContents::Missing, FileContents::Corrupt)
        ) {
            tracing::warn!(
                directory = %directory.display(),
                "the files `peers` and `runs` are corrupt or missing: this node has lost its record of its peers' disks and will rebuild it. \
                If another member's disk was restored from a copy in the meantime, only the remaining members can detect that"
            );
        }
        let records = merge(peers.unwrap_or_default(), runs.unwrap_or_default());
        Self { directory: directory.to_owned(), records: Mutex::new(records), persisted_records: Mutex::default() }
    }

    /// The last known state of a peer's disk.
    pub(crate) fn get(&self, node: u64) -> DiskRecord {
        lock(&self.records).get(&node).copied().unwrap_or_default()
    }

    /// The node id and the last known incarnation of each peer.
    pub(crate) fn incarnations(&self) -> Vec<(u64, u64)> {
        lock(&self.records).iter().map(|(&node, record)| (node, record.incarnation)).collect()
    }

    /// Records the start of an admitted peer.
    pub(crate) fn record_start(&self, node: u64, disk_report: &DiskReport) {
        lock(&self.records).entry(node).or_default().record_boot(disk_report);
    }

    /// Records a peer's durable log position.
    pub(crate) fn record_durable(&self, node: u64, durable_position: u64) {
        if let Some(records) = lock(&self.records).get_mut(&node) {
            records.record_durable(durable_position);
        }
    }

    /// Persists any changes. If the write fails, the node relies on the in-memory record until it stops.
    pub(crate) async fn persist(self: &Arc<Self>) {
        let history = self.clone();
        let result = tokio::task::spawn_blocking(move || history.write()).await;
        if let Ok(Err(error)) = result {
            tracing::warn!(directory = %self.directory.display(), "cannot persist the record of peer disks: {error}");
        }
    }

    fn write(&self) -> std::io::Result<()> {
        let mut persisted_records = lock(&self.persisted_records);
        let records = lock(&self.records).clone();
        if *persisted_records == records {
            return Ok(());
        }
        RUNS.try_write(&self.directory, &runs_text(&records))?;
        let peers = peers_text(&records);
        if peers_text(&persisted_records) != peers {
            write_atomic(&self.directory.join("peers"), peers.as_bytes())?;
        }
        *persisted_records = records;
        Ok(())
    }
}

/// The result of reading one of the files.
#[derive(Debug)]
enum FileContents {
    Valid(DisksByNode),
    Corrupt,
    Missing,
}

impl FileContents {
    fn parse(read_result: std::io::Result<Option<String>>, parse: fn(&str) -> Option<DisksByNode>) -> Self {
        match read_result {
            Ok(None) => Self::Missing,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Self::Missing,
            Ok(Some(text)) => parse(&text).map_or(Self::Corrupt, Self::Valid),
            Err(_) => Self::Corrupt,
        }
    }

    fn unwrap_or_default(self) -> DisksByNode {
        if let Self::Valid(records) = self { records } else { DisksByNode::new() }
    }
}

/// Keeps the later start of each member. A durable log position remains valid for every later start on the same disk.
fn merge(peers: DisksByNode, mut runs: DisksByNode) -> DisksByNode {
    for (node, disk) in peers {
        let latest = runs.entry(node).or_insert(disk);
        if (disk.incarnation, disk.boot_count) > (latest.incarnation, latest.boot_count) {
            let durable_position = if disk.incarnation == latest.incarnation { latest.durable_log_end } else { 0 };
            *latest = DiskRecord { durable_log_end: durable_position, ..disk };
        }
    }
    runs
}

fn peers_text(records: &DisksByNode) -> String {
    let mut text = String::new();
    for (node, DiskRecord { incarnation, boot_count, .. }) in records {
        let _ = writeln!(text, "{node:016x} {incarnation} {boot_count}");
    }
    let _ = writeln!(text, "end {}", records.len());
    text
}

fn parse_peers(text: &str) -> Option<DisksByNode> {
    let mut records = DisksByNode::new();
    let (lines, end_line) = text.trim_end().rsplit_once('\n').unwrap_or(("", text.trim_end()));
    for line in lines.lines() {
        let mut fields = line.split(' ');
        let node = u64::from_str_radix(fields.next()?, 16).ok()?;
        let (incarnation, boot_count) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        records.insert(node, DiskRecord { incarnation, boot_count, ..DiskRecord::default() });
    }
    (end_line == format!("end {}", records.len())).then_some(records)
}

fn runs_text(records: &DisksByNode) -> String {
    let mut text = String::new();
    for (node, DiskRecord { incarnation, boot_count, nonce, durable_log_end: durable_position }) in records {
        let _ = writeln!(text, "{node:016x} {incarnation} {boot_count} {nonce:016x} {durable_position}");
    }
    text
}

fn parse_runs(text: &str) -> Option<DisksByNode> {
    let line = |line: &str| {
        let mut fields = line.split(' ');
        let node = u64::from_str_radix(fields.next()?, 16).ok()?;
        let (incarnation, boot_count) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let nonce = u64::from_str_radix(fields.next()?, 16).ok()?;
        Some((node, DiskRecord { incarnation, boot_count, nonce, durable_log_end: fields.next()?.parse().ok()? }))
    };
    text.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_records() -> DisksByNode {
        let disk = |boot_count| DiskRecord { incarnation: 17, boot_count, nonce: 0xfeed, durable_log_end: 4096 };
        DisksByNode::from([(1, disk(2)), (u64::MAX, disk(9))])
    }

    #[test]
    fn files_round_trip_and_truncation_is_detected() {
        let (peers, runs) = (peers_text(&sample_records()), runs_text(&sample_records()));
        assert_eq!(parse_runs(&runs), Some(sample_records()));
        assert_eq!(
            merge(parse_peers(&peers).unwrap(), DisksByNode::new())[&1],
            DiskRecord { nonce: 0, durable_log_end: 0, ..sample_records()[&1] }
        );
        assert_eq!(
            parse_peers("0 17 2\n2 18 1\nend 2\n").map(|records| records.len()),
            Some(2),
            "the `peers` format from before feature levels"
        );
        for length in 0..peers.len() - 1 {
            assert!(parse_peers(&peers[..length]).is_none(), "{length}");
        }
    }

    #[test]
    fn merge_prefers_the_later_start() {
        let disk = |incarnation, boot_count| DisksByNode::from([(1, DiskRecord { incarnation, boot_count, ..DiskRecord::default() })]);
        assert_eq!(merge(disk(17, 2), sample_records())[&1], sample_records()[&1]);
        assert_eq!(
            merge(disk(17, 3), sample_records())[&1],
            DiskRecord { incarnation: 17, boot_count: 3, nonce: 0, durable_log_end: 4096 }
        );
        assert_eq!(merge(disk(18, 1), sample_records())[&1], DiskRecord { incarnation: 18, boot_count: 1, nonce: 0, durable_log_end: 0 });
    }
}
