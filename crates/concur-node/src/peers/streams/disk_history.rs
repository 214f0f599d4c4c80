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

use concur_peers::{DiskRecord, DiskReport};
use concur_store::dir::{read_checksummed, write_atomic, write_checksummed};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

type DisksByNode = BTreeMap<u64, DiskRecord>;

/// The last known state of each peer's disk. See the [module](self).
#[derive(Debug)]
pub(crate) struct DiskHistory {
    directory: PathBuf,
    seen: Mutex<DisksByNode>,
    /// The contents of the files; locked while they are written.
    written: Mutex<DisksByNode>,
}

fn lock(seen: &Mutex<DisksByNode>) -> MutexGuard<'_, DisksByNode> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

impl DiskHistory {
    /// Reads the files in a data directory.
    pub(crate) fn read(directory: &Path) -> Self {
        let text = |path: &Path| std::fs::read(path).map(Some);
        let peers = FileContents::parse(text(&directory.join("peers")), parse_peers);
        let runs = FileContents::parse(read_checksummed(&directory.join("runs")), parse_runs);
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
        let seen = merge(peers.unwrap_or_default(), runs.unwrap_or_default());
        Self { directory: directory.to_owned(), seen: Mutex::new(seen), written: Mutex::default() }
    }

    /// The last known state of a peer's disk.
    pub(crate) fn get(&self, node: u64) -> DiskRecord {
        lock(&self.seen).get(&node).copied().unwrap_or_default()
    }

    /// Records the start of an admitted peer.
    pub(crate) fn record_start(&self, node: u64, start: &DiskReport) {
        lock(&self.seen).entry(node).or_default().record_boot(start);
    }

    /// Records a peer's durable log position.
    pub(crate) fn record_durable(&self, node: u64, log_durable: u64) {
        if let Some(seen) = lock(&self.seen).get_mut(&node) {
            seen.record_durable(log_durable);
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
        let mut written = lock(&self.written);
        let seen = lock(&self.seen).clone();
        if *written == seen {
            return Ok(());
        }
        write_checksummed(&self.directory.join("runs"), runs_text(&seen).as_bytes())?;
        let peers = peers_text(&seen);
        if peers_text(&written) != peers {
            write_atomic(&self.directory.join("peers"), peers.as_bytes())?;
        }
        *written = seen;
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
    fn parse(read: std::io::Result<Option<Vec<u8>>>, parse: fn(&str) -> Option<DisksByNode>) -> Self {
        match read {
            Ok(None) => Self::Missing,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Self::Missing,
            Ok(Some(bytes)) => std::str::from_utf8(&bytes).ok().and_then(parse).map_or(Self::Corrupt, Self::Valid),
            Err(_) => Self::Corrupt,
        }
    }

    fn unwrap_or_default(self) -> DisksByNode {
        if let Self::Valid(seen) = self { seen } else { DisksByNode::new() }
    }
}

/// Keeps the later start of each member. A durable log position remains valid for every later start on the same disk.
fn merge(peers: DisksByNode, mut runs: DisksByNode) -> DisksByNode {
    for (node, disk) in peers {
        let known = runs.entry(node).or_insert(disk);
        if (disk.incarnation, disk.boot) > (known.incarnation, known.boot) {
            let log_durable = if disk.incarnation == known.incarnation { known.log_durable } else { 0 };
            *known = DiskRecord { log_durable, ..disk };
        }
    }
    runs
}

fn peers_text(seen: &DisksByNode) -> String {
    let mut text = String::new();
    for (node, DiskRecord { incarnation, boot, .. }) in seen {
        let _ = writeln!(text, "{node:016x} {incarnation} {boot}");
    }
    let _ = writeln!(text, "end {}", seen.len());
    text
}

fn parse_peers(text: &str) -> Option<DisksByNode> {
    let mut seen = DisksByNode::new();
    let (lines, end) = text.trim_end().rsplit_once('\n').unwrap_or(("", text.trim_end()));
    for line in lines.lines() {
        let mut words = line.split(' ');
        let node = u64::from_str_radix(words.next()?, 16).ok()?;
        let (incarnation, boot) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        seen.insert(node, DiskRecord { incarnation, boot, ..DiskRecord::default() });
    }
    (end == format!("end {}", seen.len())).then_some(seen)
}

fn runs_text(seen: &DisksByNode) -> String {
    let mut text = String::new();
    for (node, DiskRecord { incarnation, boot, nonce, log_durable }) in seen {
        let _ = writeln!(text, "{node:016x} {incarnation} {boot} {nonce:016x} {log_durable}");
    }
    text
}

fn parse_runs(text: &str) -> Option<DisksByNode> {
    let line = |line: &str| {
        let mut words = line.split(' ');
        let node = u64::from_str_radix(words.next()?, 16).ok()?;
        let (incarnation, boot) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let nonce = u64::from_str_radix(words.next()?, 16).ok()?;
        Some((node, DiskRecord { incarnation, boot, nonce, log_durable: words.next()?.parse().ok()? }))
    };
    text.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen() -> DisksByNode {
        let disk = |boot| DiskRecord { incarnation: 17, boot, nonce: 0xfeed, log_durable: 4096 };
        DisksByNode::from([(1, disk(2)), (u64::MAX, disk(9))])
    }

    #[test]
    fn files_round_trip_and_truncation_is_detected() {
        let (peers, runs) = (peers_text(&seen()), runs_text(&seen()));
        assert_eq!(parse_runs(&runs), Some(seen()));
        assert_eq!(merge(parse_peers(&peers).unwrap(), DisksByNode::new())[&1], DiskRecord { nonce: 0, log_durable: 0, ..seen()[&1] });
        assert_eq!(parse_peers("0 17 2\n2 18 1\nend 2\n").map(|seen| seen.len()), Some(2), "the format of the first release");
        for n in 0..peers.len() - 1 {
            assert!(parse_peers(&peers[..n]).is_none(), "{n}");
        }
    }

    #[test]
    fn merge_prefers_the_later_start() {
        let disk = |incarnation, boot| DisksByNode::from([(1, DiskRecord { incarnation, boot, ..DiskRecord::default() })]);
        assert_eq!(merge(disk(17, 2), seen())[&1], seen()[&1]);
        assert_eq!(merge(disk(17, 3), seen())[&1], DiskRecord { incarnation: 17, boot: 3, nonce: 0, log_durable: 4096 });
        assert_eq!(merge(disk(18, 1), seen())[&1], DiskRecord { incarnation: 18, boot: 1, nonce: 0, log_durable: 0 });
    }
}
