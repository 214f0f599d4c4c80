//! What a node remembers of its peers' disks, in memory and in its data directory.
//!
//! ```text
//! peers   node, incarnation and boot count of every member, as it was met last
//! runs    the same, with the random number of that start and how far the member's log is known to be durable
//! ```
//!
//! Each is text, written whole, `runs` with a checksum in front. Programs that know no `runs` read and write `peers`; so both are read, and
//! the later one counts. If one file is missing or damaged, the node uses the other. If both are, it runs on without knowing its peers'
//! disks; the peers still check one another.
//!
//! The node persists a peer's start before it accepts the peer's messages, and the peer's durable log position every few seconds. It writes
//! the files on a thread that may block.

use concur_peers::{DiskSeen, DiskStart};
use concur_store::dir::{read_checked, write_checked, write_whole};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

type Seen = BTreeMap<u64, DiskSeen>;

/// What is remembered. See the [module](self).
#[derive(Debug)]
pub(crate) struct Memory {
    directory: PathBuf,
    seen: Mutex<Seen>,
    /// What the files say; locked while they are written.
    written: Mutex<Seen>,
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Memory {
    /// What the files in a data directory say.
    pub(crate) fn read(directory: &Path) -> Self {
        let text = |path: &Path| std::fs::read(path).map(Some);
        let peers = Found::of(text(&directory.join("peers")), parse_peers);
        let runs = Found::of(read_checked(&directory.join("runs")), parse_runs);
        if matches!((&peers, &runs), (Found::Damaged, Found::Damaged | Found::Missing) | (Found::Missing, Found::Damaged)) {
            tracing::warn!(
                directory = %directory.display(),
                "the files `peers` and `runs` are damaged or gone: this node has forgotten which disks its peers came with, and learns it anew. \
                 If another member's disk was put back from a copy meanwhile, only the remaining members can tell"
            );
        }
        let seen = merge(peers.unwrap_or_default(), runs.unwrap_or_default());
        Self { directory: directory.to_owned(), seen: Mutex::new(seen), written: Mutex::default() }
    }

    /// What is known of a peer's disk.
    pub(crate) fn of(&self, node: u64) -> DiskSeen {
        lock(&self.seen).get(&node).copied().unwrap_or_default()
    }

    /// Remembers a peer that was admitted.
    pub(crate) fn meet(&self, node: u64, start: &DiskStart) {
        lock(&self.seen).entry(node).or_default().meet(start);
    }

    /// Remembers how far a peer's log is durable.
    pub(crate) fn hear(&self, node: u64, log_durable: u64) {
        if let Some(seen) = lock(&self.seen).get_mut(&node) {
            seen.hear(log_durable);
        }
    }

    /// Persists what the files lack. If the write fails, the node relies on its memory until it stops.
    pub(crate) async fn keep(self: &Arc<Self>) {
        let memory = self.clone();
        let kept = tokio::task::spawn_blocking(move || memory.write()).await;
        if let Ok(Err(error)) = kept {
            tracing::warn!(directory = %self.directory.display(), "cannot write down which disks peers came with: {error}");
        }
    }

    fn write(&self) -> std::io::Result<()> {
        let mut written = lock(&self.written);
        let seen = lock(&self.seen).clone();
        if *written == seen {
            return Ok(());
        }
        write_checked(&self.directory.join("runs"), runs_text(&seen).as_bytes())?;
        let peers = peers_text(&seen);
        if peers_text(&written) != peers {
            write_whole(&self.directory.join("peers"), peers.as_bytes())?;
        }
        *written = seen;
        Ok(())
    }
}

/// A file, as it was found.
#[derive(Debug)]
enum Found {
    Sound(Seen),
    Damaged,
    Missing,
}

impl Found {
    fn of(read: std::io::Result<Option<Vec<u8>>>, parse: fn(&str) -> Option<Seen>) -> Self {
        match read {
            Ok(None) => Self::Missing,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Self::Missing,
            Ok(Some(bytes)) => std::str::from_utf8(&bytes).ok().and_then(parse).map_or(Self::Damaged, Self::Sound),
            Err(_) => Self::Damaged,
        }
    }

    fn unwrap_or_default(self) -> Seen {
        if let Self::Sound(seen) = self { seen } else { Seen::new() }
    }
}

/// The later start of each member. How far a log was durable holds for every later start on the same disk.
fn merge(peers: Seen, mut runs: Seen) -> Seen {
    for (node, met) in peers {
        let known = runs.entry(node).or_insert(met);
        if (met.incarnation, met.boot) > (known.incarnation, known.boot) {
            let log_durable = if met.incarnation == known.incarnation { known.log_durable } else { 0 };
            *known = DiskSeen { log_durable, ..met };
        }
    }
    runs
}

fn peers_text(seen: &Seen) -> String {
    let mut text = String::new();
    for (node, DiskSeen { incarnation, boot, .. }) in seen {
        let _ = writeln!(text, "{node:016x} {incarnation} {boot}");
    }
    let _ = writeln!(text, "end {}", seen.len());
    text
}

fn parse_peers(text: &str) -> Option<Seen> {
    let mut seen = Seen::new();
    let (lines, end) = text.trim_end().rsplit_once('\n').unwrap_or(("", text.trim_end()));
    for line in lines.lines() {
        let mut words = line.split(' ');
        let node = u64::from_str_radix(words.next()?, 16).ok()?;
        let (incarnation, boot) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        seen.insert(node, DiskSeen { incarnation, boot, ..DiskSeen::default() });
    }
    (end == format!("end {}", seen.len())).then_some(seen)
}

fn runs_text(seen: &Seen) -> String {
    let mut text = String::new();
    for (node, DiskSeen { incarnation, boot, run, log_durable }) in seen {
        let _ = writeln!(text, "{node:016x} {incarnation} {boot} {run:016x} {log_durable}");
    }
    text
}

fn parse_runs(text: &str) -> Option<Seen> {
    let line = |line: &str| {
        let mut words = line.split(' ');
        let node = u64::from_str_radix(words.next()?, 16).ok()?;
        let (incarnation, boot) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let run = u64::from_str_radix(words.next()?, 16).ok()?;
        Some((node, DiskSeen { incarnation, boot, run, log_durable: words.next()?.parse().ok()? }))
    };
    text.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen() -> Seen {
        let disk = |boot| DiskSeen { incarnation: 17, boot, run: 0xfeed, log_durable: 4096 };
        Seen::from([(1, disk(2)), (u64::MAX, disk(9))])
    }

    #[test]
    fn what_was_written_comes_back_and_a_cut_file_does_not() {
        let (peers, runs) = (peers_text(&seen()), runs_text(&seen()));
        assert_eq!(parse_runs(&runs), Some(seen()));
        assert_eq!(merge(parse_peers(&peers).unwrap(), Seen::new())[&1], DiskSeen { run: 0, log_durable: 0, ..seen()[&1] });
        assert_eq!(parse_peers("0 17 2\n2 18 1\nend 2\n").map(|seen| seen.len()), Some(2), "as the first release wrote it");
        for n in 0..peers.len() - 1 {
            assert!(parse_peers(&peers[..n]).is_none(), "{n}");
        }
    }

    #[test]
    fn the_later_file_counts() {
        let met = |incarnation, boot| Seen::from([(1, DiskSeen { incarnation, boot, ..DiskSeen::default() })]);
        assert_eq!(merge(met(17, 2), seen())[&1], seen()[&1]);
        assert_eq!(merge(met(17, 3), seen())[&1], DiskSeen { incarnation: 17, boot: 3, run: 0, log_durable: 4096 });
        assert_eq!(merge(met(18, 1), seen())[&1], DiskSeen { incarnation: 18, boot: 1, run: 0, log_durable: 0 });
    }
}
