//! Small files of the data directory that the node keeps: which system it belongs to.

use super::error::{NodeError, io};
use super::options::NodeOptions;
use concur_core::Ordering;
use concur_store::dir::{DataDir, write_whole};
use std::fmt::Write;
use std::path::Path;
use std::time::SystemTime;

/// Refuses a directory whose state is gone: what was applied is not in the log any more.
pub(crate) fn check_state(dir: &DataDir, log_shortened: bool) -> Result<(), NodeError> {
    if !dir.lost_state(log_shortened) {
        return Ok(());
    }
    let why = "it is gone or empty, and the log does not hold all that was in it. Bring the file back as it was when the node stopped, or \
               move the data directory away and let the node join again with an empty one: it is rebuilt from its peers. A node that has none is \
               restored from a snapshot";
    Err(refused(&dir.state_file(), why))
}

/// The subdirectory in which a restore builds a data directory.
pub(crate) const RESTORING: &str = ".restoring";

/// Refuses a directory whose restore has not finished: the node would start with an empty store.
pub(super) fn check_restored(data_dir: &Path) -> Result<(), NodeError> {
    if data_dir.join(RESTORING).exists() && !data_dir.join("identity").exists() {
        return Err(refused(
            data_dir,
            "a restore into it was interrupted or is still running. Run the restore again, or empty the directory",
        ));
    }
    Ok(())
}

/// Refuses a directory that lost the record of its join: the node would vote as a founding member.
pub(super) fn check_joined(dir: &mut DataDir, joined: bool) -> Result<(), NodeError> {
    if joined {
        return Ok(dir.note("joined", "kept")?);
    }
    if dir.noted("joined").is_none() {
        return Ok(());
    }
    let why = "it is gone, and without it this node takes itself for a founder of the cluster. Bring the file back, or move the data directory \
               away and let the node join again with an empty one";
    Err(refused(&dir.root().join("joined"), why))
}

fn refused(path: &Path, why: &str) -> NodeError {
    io(path.display().to_string())(std::io::Error::new(std::io::ErrorKind::InvalidData, why))
}

/// Compares the system with the one that wrote the directory, or records it. If configurations have changed since (`moved`), a difference
/// is reported but is no error.
pub(super) fn check_system(dir: &mut DataDir, options: &NodeOptions, moved: bool) -> Result<(), NodeError> {
    let path = dir.root().join("system");
    let wanted = describe(options);
    let found = match std::fs::read(&path) {
        Ok(found) => found,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return write_system(dir, &wanted),
        Err(error) => return Err(io(format!("cannot read {}", path.display()))(error)),
    };
    let noted = dir.noted("system").is_none_or(|noted| noted == checksum(&found));
    let Some(found) = String::from_utf8(found).ok().filter(|found| noted && is_description(found)) else {
        let why = "it is damaged, so it cannot be compared with the configuration. If this node is started with the members, strategy and order \
                   that it always had, remove the file: it is written anew";
        return Err(refused(&path, why));
    };
    let differs = |line: &&str| !wanted.lines().any(|other| other == *line);
    let gone = found.lines().find(differs);
    let added = wanted.lines().find(|line| !found.lines().any(|other| other == *line) && !line.starts_with("namespace"));
    let difference = match (gone, added) {
        (None, None) if found.lines().count() == wanted.lines().count() => return Ok(()),
        // A namespace that is new begins with an empty history.
        (None, None) => return write_system(dir, &wanted),
        (Some(gone), _) => format!("it says “{gone}”, and the configuration does not"),
        (None, Some(added)) => format!("the configuration says “{added}”, and it does not"),
    };
    // What etcd's flags say of a first start.
    let first = |line: &str| line.starts_with("token ") || line.starts_with("members ");
    let all = |lines: &str, others: &str| lines.lines().all(|line| first(line) || others.lines().any(|other| other == line));
    if moved || options.described_once && all(&found, &wanted) && all(&wanted, &found) {
        tracing::warn!("the configuration differs from the data directory, which takes precedence: {difference}");
        return Ok(());
    }
    Err(NodeError::OtherSystem { path: dir.root().to_owned(), difference })
}

/// The namespaces of the recorded system, each with whether it is ordered per key.
pub(crate) fn stored_namespaces(data_dir: &Path) -> Vec<(String, bool)> {
    let text = std::fs::read_to_string(data_dir.join("system")).unwrap_or_default();
    let namespaces = text.lines().filter_map(|line| line.strip_prefix("namespace ")?.split_once(": "));
    namespaces.map(|(name, rest)| (name.to_owned(), rest.contains(", order per-key,"))).collect()
}

fn write_system(dir: &mut DataDir, text: &str) -> Result<(), NodeError> {
    let path = dir.root().join("system");
    write_whole(&path, text.as_bytes()).map_err(io(format!("cannot write {}", path.display())))?;
    Ok(dir.note("system", &checksum(text.as_bytes()))?)
}

fn checksum(text: &[u8]) -> String {
    // FNV-1a: enough to tell a damaged file from another description.
    let hash = text.iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    format!("{hash:016x}")
}

/// Whether a text is made as [`describe`] makes it, whatever it says.
fn is_description(text: &str) -> bool {
    let mut lines = text.lines();
    let begins = |line: Option<&str>, word: &str| line.is_some_and(|line| line.starts_with(word));
    text.ends_with('\n')
        && begins(lines.next(), "token ")
        && begins(lines.next(), "members ")
        && lines.all(|line| line.starts_with("namespace "))
}

fn describe(options: &NodeOptions) -> String {
    let mut text = String::new();
    let names = |set: concur_core::ReplicaSet| {
        let names = set.iter().filter_map(|id| options.members.get(usize::from(id.0)));
        names.map(|member| member.name.as_str()).collect::<Vec<_>>().join(" ")
    };
    let _ = writeln!(text, "token {}", options.cluster_token);
    let _ = writeln!(text, "members {}", names(concur_core::ReplicaSet::first(options.members.len())));
    for group in &options.groups {
        let order = if group.order == Ordering::Total { "total" } else { "per-key" };
        let (name, strategy) = (&group.name, group.strategy.traits.name);
        let _ = writeln!(
            text,
            "namespace {name}: strategy {strategy}, order {order}, voters {}, {:?}",
            names(group.quorums.voters),
            group.quorums.rule
        );
    }
    text
}

/// When the group was last known to be alive: the noted time, or else the log's modification time.
pub(crate) fn last_alive_ms(data_dir: &Path) -> Option<u64> {
    if let Some(noted) = std::fs::read_to_string(data_dir.join(ALIVE)).ok().and_then(|text| text.trim().parse().ok()) {
        return Some(noted);
    }
    let modified = |entry: std::io::Result<std::fs::DirEntry>| entry.ok()?.metadata().ok()?.modified().ok();
    let newest = std::fs::read_dir(data_dir.join("log")).ok()?.filter_map(modified).max()?;
    u64::try_from(newest.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis()).ok()
}

/// The note of when the group was last known to be alive. It stays until the group is alive again, since failed starts and offline tools
/// write to the log too.
const ALIVE: &str = "alive";

/// Writes that note.
pub(crate) fn note_last_alive(dir: &DataDir, wall_ms: u64) -> Result<(), NodeError> {
    let path = dir.root().join(ALIVE);
    write_whole(&path, format!("{wall_ms}\n").as_bytes()).map_err(io(format!("cannot write {}", path.display())))
}

/// Removes the note: the group is alive, so the log's modification time counts again.
pub(crate) fn forget_last_alive(dir: &DataDir) {
    let _ = std::fs::remove_file(dir.root().join(ALIVE));
}
