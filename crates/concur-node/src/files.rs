//! The node's metadata files in the data directory, which record the system that it belongs to.

use super::config::{GroupOptions, NodeConfig};
use super::error::{NodeError, io};
use bytes::Bytes;
use concur_core::{Ordering, ReplicaSet, Wire};
use concur_store::dir::{DataDir, read_checksummed, write_atomic, write_checksummed};
use std::fmt::Write;
use std::path::Path;
use std::time::SystemTime;

/// Rejects a directory whose state file is missing, if the log no longer has all applied entries.
pub fn check_state(dir: &DataDir, log_shortened: bool) -> Result<(), NodeError> {
    if !dir.is_state_lost(log_shortened) {
        return Ok(());
    }
    let reason = "the file is gone or empty, and the log no longer has all of its contents. Restore the file as it was when the node stopped, or \
              move the data directory away and let the node rejoin with an empty one, so that it is rebuilt from its peers. If the node has no \
              peers, restore it from a snapshot";
    Err(invalid_data_error(&dir.state_file(), reason))
}

/// The subdirectory in which a restore builds a data directory.
pub const RESTORE_STAGING_DIR: &str = ".restoring";

/// Rejects a directory with an unfinished restore, because the node would start with an empty store.
pub(super) fn check_restored(data_dir: &Path) -> Result<(), NodeError> {
    if data_dir.join(RESTORE_STAGING_DIR).exists() && !data_dir.join("identity").exists() {
        return Err(invalid_data_error(
            data_dir,
            "a restore into it was interrupted or is still running. Run the restore again, or empty the directory",
        ));
    }
    Ok(())
}

/// Rejects a directory that has lost its join record, because the node would vote as a founding member.
pub(super) fn check_joined(dir: &mut DataDir, joined: bool) -> Result<(), NodeError> {
    if joined {
        return Ok(dir.set_marker("joined", "kept")?);
    }
    if dir.marker("joined").is_none() {
        return Ok(());
    }
    let reason = "the file is missing, and without it this node would act as a founding member. Restore the file, or move the data directory \
              away and let the node rejoin with an empty one";
    Err(invalid_data_error(&dir.root().join("joined"), reason))
}

fn invalid_data_error(path: &Path, reason: &str) -> NodeError {
    io(path.display().to_string())(std::io::Error::new(std::io::ErrorKind::InvalidData, reason))
}

/// Compares the configured system with the one recorded in the directory, or records it at the first start. After a reconfiguration
/// (`is_reconfigured`), a difference is logged but is not an error.
pub(super) fn check_system(dir: &mut DataDir, options: &NodeConfig, is_reconfigured: bool) -> Result<(), NodeError> {
    let path = dir.root().join("system");
    let configured = describe_system(options);
    let stored = match std::fs::read(&path) {
        Ok(stored) => stored,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return write_system(dir, &configured),
        Err(error) => return Err(io(format!("cannot read {}", path.display()))(error)),
    };
    let recorded = dir.marker("system").is_none_or(|recorded| recorded == checksum(&stored));
    let Some(stored) = String::from_utf8(stored).ok().filter(|stored| recorded && is_description(stored)) else {
        let reason = "it is damaged, so it cannot be compared with the configuration. If this node's members, strategy and order have never \
                  changed, remove the file: it will be recreated";
        return Err(invalid_data_error(&path, reason));
    };
    let differs = |line: &&str| !configured.lines().any(|other| other == *line);
    let removed = stored.lines().find(differs);
    let added = configured.lines().find(|line| !stored.lines().any(|other| other == *line) && !line.starts_with("namespace"));
    let difference = match (removed, added) {
        (None, None) if stored.lines().count() == configured.lines().count() => return Ok(()),
        // A new namespace starts with an empty history.
        (None, None) => return write_system(dir, &configured),
        (Some(removed), _) => format!("the directory records “{removed}”, but the configuration does not"),
        (None, Some(added)) => format!("the configuration has “{added}”, but the directory does not"),
    };
    // etcd's flags set the token and the members only for the first start.
    let is_bootstrap_line = |line: &str| line.starts_with("token ") || line.starts_with("members ");
    let is_subset =
        |lines: &str, others: &str| lines.lines().all(|line| is_bootstrap_line(line) || others.lines().any(|other| other == line));
    if is_reconfigured || options.described_once && is_subset(&stored, &configured) && is_subset(&configured, &stored) {
        tracing::warn!("the configuration differs from the data directory, which takes precedence: {difference}");
        return Ok(());
    }
    Err(NodeError::OtherSystem { path: dir.root().to_owned(), difference })
}

/// The namespaces of the recorded system, each with whether it is ordered per key.
pub fn stored_namespaces(data_dir: &Path) -> Vec<(String, bool)> {
    let text = std::fs::read_to_string(data_dir.join("system")).unwrap_or_default();
    let namespaces = text.lines().filter_map(|line| line.strip_prefix("namespace ")?.split_once(": "));
    namespaces.map(|(name, rest)| (name.to_owned(), rest.contains(", order per-key,"))).collect()
}

fn write_system(dir: &mut DataDir, text: &str) -> Result<(), NodeError> {
    let path = dir.root().join("system");
    write_atomic(&path, text.as_bytes()).map_err(io(format!("cannot write {}", path.display())))?;
    Ok(dir.set_marker("system", &checksum(text.as_bytes()))?)
}

fn checksum(text: &[u8]) -> String {
    // FNV-1a is sufficient to distinguish a corrupt file from a different description.
    let hash = text.iter().fold(0xcbf2_9ce4_8422_2325, |hash: u64, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    format!("{hash:016x}")
}

/// Whether `text` has the format that [`describe_system`] produces.
fn is_description(text: &str) -> bool {
    let mut lines = text.lines();
    let has_prefix = |line: Option<&str>, word: &str| line.is_some_and(|line| line.starts_with(word));
    text.ends_with('\n')
        && has_prefix(lines.next(), "token ")
        && has_prefix(lines.next(), "members ")
        && lines.all(|line| line.starts_with("namespace "))
}

fn describe_system(options: &NodeConfig) -> String {
    let mut text = String::new();
    let _ = writeln!(text, "token {}", options.cluster_token);
    let _ = writeln!(text, "members {}", member_names(options, ReplicaSet::first(options.members.len())));
    for group in &options.groups {
        let _ = writeln!(text, "{}", describe_group(options, group));
    }
    text
}

fn describe_group(options: &NodeConfig, group: &GroupOptions) -> String {
    let order = if group.order == Ordering::Total { "total" } else { "per-key" };
    let (name, strategy, voters) = (&group.name, group.strategy.traits.name, member_names(options, group.quorums.voters));
    format!("namespace {name}: strategy {strategy}, order {order}, voters {voters}, {:?}", group.quorums.rule)
}

fn member_names(options: &NodeConfig, members: ReplicaSet) -> String {
    let names = members.iter().filter_map(|id| options.members.get(usize::from(id.0)));
    names.map(|member| member.name.as_str()).collect::<Vec<_>>().join(" ")
}

/// The file that records the groups that `system` does not describe completely: those that were started while the node ran, and those
/// that name a kind. It holds a namespace, a kind and a description for each.
const GROUPS_FILE: &str = "groups";

/// Compares a group with the way it was first started, or records it before its first vote. After a reconfiguration only the kind must
/// match, because the stored configuration replaces the rest.
pub(super) fn check_group(options: &NodeConfig, group: &GroupOptions, kind: &str, is_reconfigured: bool) -> Result<(), NodeError> {
    let path = options.data_dir.join(GROUPS_FILE);
    let decode = |bytes| Vec::from_bytes(&Bytes::from(bytes)).map_err(|_| std::io::ErrorKind::InvalidData.into());
    let stored = read_checksummed(&path).and_then(|stored| stored.map_or(Ok(Vec::new()), decode));
    let mut records: Vec<(String, (String, String))> = stored.map_err(io(format!("cannot read {}", path.display())))?;

    let description = describe_group(options, group);

    let first_start = records.iter().find(|(name, _)| *name == group.name).map(|(_, first_start)| first_start.clone());
    let Some((first_kind, first_description)) = first_start else {
        if options.groups.iter().any(|configured| configured.id == group.id && configured.kind.is_empty()) {
            return Ok(());
        }
        records.push((group.name.clone(), (kind.to_owned(), description)));
        return write_checksummed(&path, &records.to_bytes()).map_err(io(format!("cannot write {}", path.display())));
    };
    let difference = if first_kind != kind {
        format!("namespace {} is of the kind `{first_kind}`, not `{kind}`", group.name)
    } else if first_description != description && !is_reconfigured {
        format!("the directory records “{first_description}”, not “{description}”")
    } else {
        return Ok(());
    };
    Err(NodeError::OtherSystem { path: options.data_dir.clone(), difference })
}

/// When the group was last known to be live: the recorded time, or else the log's modification time.
pub fn last_alive_ms(data_dir: &Path) -> Option<u64> {
    if let Some(recorded) = std::fs::read_to_string(data_dir.join(LAST_ALIVE_FILE)).ok().and_then(|text| text.trim().parse().ok()) {
        return Some(recorded);
    }
    let modified = |entry: std::io::Result<std::fs::DirEntry>| entry.ok()?.metadata().ok()?.modified().ok();
    let newest = std::fs::read_dir(data_dir.join("log")).ok()?.filter_map(modified).max()?;
    u64::try_from(newest.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis()).ok()
}

/// The file that records when the group was last known to be live. It is kept until the group is live again, because failed starts and
/// offline tools also modify the log.
const LAST_ALIVE_FILE: &str = "alive";

/// Records when the group was last known to be live.
pub fn record_last_alive(dir: &DataDir, wall_ms: u64) -> Result<(), NodeError> {
    let path = dir.root().join(LAST_ALIVE_FILE);
    write_atomic(&path, format!("{wall_ms}\n").as_bytes()).map_err(io(format!("cannot write {}", path.display())))
}

/// Removes the record: the group is live, so the log's modification time is accurate again.
pub(crate) fn clear_last_alive(dir: &DataDir) {
    let _ = std::fs::remove_file(dir.root().join(LAST_ALIVE_FILE));
}
