//! The node's metadata files in the data directory, which record the cluster that it belongs to.
//!
//! The file `system` holds the *cluster description*: the token, the member names, and each namespace's strategy, order and voters.

use crate::config::{GroupOptions, NodeConfig};
use crate::error::{NodeError, PERMISSION_ADVICE, io};
use crate::records::contents::FirstStart;
use crate::records::files::{ENROLMENT_FILE, GROUPS, JOINED};
use concur_base::{ErrorMessage, Ordering, Remedy, ReplicaSet};
use concur_store::dir::{DataDir, write_atomic};
use std::fmt::Write;
use std::path::Path;
use std::time::SystemTime;

/// Rejects a directory whose state file is missing, if the log no longer has all applied entries.
pub fn check_state_file(dir: &DataDir, is_log_truncated: bool) -> Result<(), NodeError> {
    if !dir.is_state_lost(is_log_truncated) {
        return Ok(());
    }
    let reason = "the file is gone or empty, and the log no longer has all of its contents. Restore the file as it was when the node stopped, or \
              move the data directory away and let the node rejoin with an empty one, so that it is rebuilt from its peers. If the node has no \
              peers, restore it from a snapshot";
    Err(invalid_data_error(&dir.state_file(), reason))
}

/// Rejects a directory whose log or state belongs to another user, which would look like a failing disk later.
pub(crate) fn check_permissions(data_dir: &Path) -> Result<(), NodeError> {
    let entries = std::fs::read_dir(data_dir.join("log")).into_iter().flatten().flatten();
    let segments = entries.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
    for path in segments.chain([data_dir.join("state.redb")]) {
        if let Err(error) = std::fs::File::options().read(true).write(true).open(&path)
            && error.kind() == std::io::ErrorKind::PermissionDenied
        {
            return Err(io(format!("cannot open {}. {PERMISSION_ADVICE}", path.display()))(error));
        }
    }
    Ok(())
}

/// The subdirectory in which a restore builds a data directory.
pub const RESTORE_STAGING_DIR: &str = ".restoring";

/// Starts the name of a subdirectory with the data from before the node's removal.
pub(crate) const SET_ASIDE_PREFIX: &str = "set-aside-";

/// Whether an entry may exist in an empty data directory, because it comes with a new file system or from a node that awaits its cluster.
pub fn precedes_data(path: &Path) -> bool {
    let is_set_aside = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(SET_ASIDE_PREFIX));
    is_set_aside || path.ends_with("lost+found") || path.ends_with("tls") || path.file_stem().is_some_and(|stem| stem == ENROLMENT_FILE)
}

/// The subdirectories with data that was set aside.
#[cfg(feature = "serve")]
pub(crate) fn set_aside_directories(data_dir: &Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(SET_ASIDE_PREFIX)).map(|entry| entry.path()).collect()
}

/// Rejects a directory with an unfinished restore, because the node would start with an empty store.
pub(crate) fn check_restore_finished(data_dir: &Path) -> Result<(), NodeError> {
    if data_dir.join(RESTORE_STAGING_DIR).exists() && !data_dir.join("identity").exists() {
        return Err(invalid_data_error(
            data_dir,
            "a restore into it was interrupted or is still running. Run the restore again, or move the directory away",
        ));
    }
    Ok(())
}

/// The file that exists while a forced recovery rewrites a data directory.
const RECOVERY_FILE: &str = "recovering";

/// Whether a forced recovery has begun to rewrite a data directory, and has not finished.
pub fn is_recovery_unfinished(data_dir: &Path) -> bool {
    data_dir.join(RECOVERY_FILE).exists()
}

/// Keeps the node from starting until [`finish_recovery`] is called.
pub fn begin_recovery(dir: &DataDir) -> Result<(), NodeError> {
    let path = dir.root().join(RECOVERY_FILE);
    write_atomic(&path, b"").map_err(io(format!("cannot write {}", path.display())))
}

/// Lets the node start again.
pub fn finish_recovery(dir: &DataDir) -> Result<(), NodeError> {
    let path = dir.root().join(RECOVERY_FILE);
    let remove = || std::fs::remove_file(&path).and_then(|()| std::fs::File::open(dir.root())?.sync_all());
    remove().map_err(io(format!("cannot remove {}", path.display())))
}

/// Rejects a directory with an unfinished recovery, because some of its groups may still belong to the old cluster.
pub(crate) fn check_recovery_finished(data_dir: &Path) -> Result<(), NodeError> {
    if is_recovery_unfinished(data_dir) {
        let reason = "a forced recovery of it was interrupted or is still running. Run `concur recover` again";
        return Err(invalid_data_error(data_dir, Remedy::RepeatRecovery.with(reason)));
    }
    Ok(())
}

/// Rejects a directory that has lost its join record, because the node would vote as an initial member.
pub(crate) fn check_join_record(dir: &mut DataDir, has_join_record: bool) -> Result<(), NodeError> {
    if has_join_record {
        return Ok(dir.set_marker("joined", "kept")?);
    }
    if dir.marker("joined").is_none() {
        return Ok(());
    }
    let reason = "the file is missing, and without it this node would act as a founding member. Restore the file, or move the data directory \
              away and let the node rejoin with an empty one";
    Err(invalid_data_error(&JOINED.path(dir.root()), reason))
}

pub(crate) fn invalid_data_error(path: &Path, reason: impl Into<ErrorMessage>) -> NodeError {
    io(path.display().to_string())(std::io::Error::new(std::io::ErrorKind::InvalidData, reason.into()))
}

/// Compares the configured cluster description with the one recorded in the directory, or records it at the first start. After a
/// reconfiguration (`is_reconfigured`), a difference is logged but is not an error.
pub(crate) fn check_cluster_description(dir: &mut DataDir, config: &NodeConfig, is_reconfigured: bool) -> Result<(), NodeError> {
    let path = dir.root().join("system");
    let configured_description = describe_cluster(config);
    let stored_description = match std::fs::read(&path) {
        Ok(stored_description) => stored_description,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return write_cluster_description(dir, &configured_description),
        Err(error) => return Err(io(format!("cannot read {}", path.display()))(error)),
    };
    let recorded = dir.marker("system").is_none_or(|recorded| recorded == checksum(&stored_description));
    let Some(stored_description) =
        String::from_utf8(stored_description).ok().filter(|stored_description| recorded && is_description(stored_description))
    else {
        let reason = "it is damaged, so it cannot be compared with the configuration. If this node's members, strategy and order have never \
                  changed, remove the file: it will be recreated";
        return Err(invalid_data_error(&path, reason));
    };
    let is_unconfigured = |line: &&str| !configured_description.lines().any(|other| other == *line);
    let removed_line = stored_description.lines().find(is_unconfigured);
    let added_line = configured_description
        .lines()
        .find(|line| !stored_description.lines().any(|other| other == *line) && !line.starts_with("namespace"));
    let difference = match (removed_line, added_line) {
        (None, None) if stored_description.lines().count() == configured_description.lines().count() => return Ok(()),
        // A new namespace starts with an empty history.
        (None, None) => return write_cluster_description(dir, &configured_description),
        (Some(removed_line), _) => format!("the directory records “{removed_line}”, but the configuration does not"),
        (None, Some(added_line)) => format!("the configuration has “{added_line}”, but the directory does not"),
    };
    // etcd's flags set the token and the members only for the first start.
    let is_bootstrap_line = |line: &str| line.starts_with("token ") || line.starts_with("members ");
    let is_subset = |lines: &str, other_lines: &str| {
        lines.lines().all(|line| is_bootstrap_line(line) || other_lines.lines().any(|other| other == line))
    };
    if is_reconfigured
        || config.initial_cluster_only_at_bootstrap
            && is_subset(&stored_description, &configured_description)
            && is_subset(&configured_description, &stored_description)
    {
        tracing::warn!("the configuration differs from the data directory, which takes precedence: {difference}");
        return Ok(());
    }
    Err(NodeError::OtherSystem { path: dir.root().to_owned(), difference })
}

/// The names of the members in the recorded cluster description; empty if there is none.
pub fn stored_members(data_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(data_dir.join("system")).unwrap_or_default();
    let names = text.lines().find_map(|line| line.strip_prefix("members ")).unwrap_or_default();
    names.split_whitespace().map(str::to_owned).collect()
}

/// The namespaces in the recorded cluster description, each with whether it is ordered per key.
pub fn stored_namespaces(data_dir: &Path) -> Vec<(String, bool)> {
    let text = std::fs::read_to_string(data_dir.join("system")).unwrap_or_default();
    let namespaces = text.lines().filter_map(|line| line.strip_prefix("namespace ")?.split_once(": "));
    namespaces.map(|(name, description)| (name.to_owned(), description.contains(", order per-key,"))).collect()
}

/// The groups in the recorded cluster description, as they were first started; empty if there is none. Each takes its other options
/// from `template`, and its strategy too if this program no longer has the first one.
pub(crate) fn founding_groups(config: &NodeConfig, template: &GroupOptions) -> Result<Vec<GroupOptions>, NodeError> {
    let text = std::fs::read_to_string(config.data_dir.join("system")).unwrap_or_default();
    // The start reports a damaged description.
    if !is_description(&text) {
        return Ok(Vec::new());
    }
    let first_starts = GROUPS.read(&config.data_dir)?.unwrap_or_default();

    let mut groups = Vec::new();
    for (name, description) in text.lines().filter_map(|line| line.strip_prefix("namespace ")?.split_once(": strategy ")) {
        let strategy_name = description.split_once(", order ").map_or(description, |(strategy, _)| strategy);
        let first_start = first_starts.iter().find(|record| record.namespace == name);
        groups.push(GroupOptions {
            id: crate::ids::group_id(name),
            name: name.into(),
            kind: first_start.map(|record| record.kind.clone()).unwrap_or_default(),
            strategy: (config.find_strategy)(strategy_name).unwrap_or(template.strategy),
            order: if description.contains(", order per-key,") { Ordering::Partial } else { Ordering::Total },
            ..template.clone()
        });
    }
    Ok(groups)
}

fn write_cluster_description(dir: &mut DataDir, text: &str) -> Result<(), NodeError> {
    let path = dir.root().join("system");
    write_atomic(&path, text.as_bytes()).map_err(io(format!("cannot write {}", path.display())))?;
    Ok(dir.set_marker("system", &checksum(text.as_bytes()))?)
}

fn checksum(text: &[u8]) -> String {
    // FNV-1a is sufficient to distinguish a corrupt file from a different description.
    let hash = concur_base::helpers::fnv1a(text);
    format!("{hash:016x}")
}

/// Whether `text` has the format that [`describe_cluster`] produces.
fn is_description(text: &str) -> bool {
    let mut lines = text.lines();
    let has_prefix = |line: Option<&str>, prefix: &str| line.is_some_and(|line| line.starts_with(prefix));
    text.ends_with('\n')
        && has_prefix(lines.next(), "token ")
        && has_prefix(lines.next(), "members ")
        && lines.all(|line| line.starts_with("namespace "))
}

fn describe_cluster(config: &NodeConfig) -> String {
    let mut text = String::new();
    let _ = writeln!(text, "token {}", config.cluster_token);
    let _ = writeln!(text, "members {}", member_names(config, ReplicaSet::first(config.members.len())));
    for group in &config.groups {
        let _ = writeln!(text, "{}", describe_group(config, group));
    }
    text
}

fn describe_group(config: &NodeConfig, group: &GroupOptions) -> String {
    let order = if group.order == Ordering::Total { "total" } else { "per-key" };
    let (name, strategy, voters) = (&group.name, group.strategy.traits.name, member_names(config, group.quorums.voters));
    let observers =
        if group.observers.is_empty() { String::new() } else { format!(", observers {}", member_names(config, group.observers)) };
    format!("namespace {name}: strategy {strategy}, order {order}, voters {voters}{observers}, {:?}", group.quorums.rule)
}

fn member_names(config: &NodeConfig, members: ReplicaSet) -> String {
    let names = members.iter().filter_map(|id| config.members.get(usize::from(id.0)));
    names.map(|member| member.name.as_str()).collect::<Vec<_>>().join(" ")
}

/// Compares a group with the way it was first started, or records it before its first vote. After a reconfiguration only the kind must
/// match, because the stored configuration replaces the rest.
pub(crate) fn check_group(config: &NodeConfig, group: &GroupOptions, kind: &str, is_reconfigured: bool) -> Result<(), NodeError> {
    let mut records = GROUPS.read(&config.data_dir)?.unwrap_or_default();

    let description = describe_group(config, group);

    let first_start = records.iter().find(|record| record.namespace == group.name).cloned();
    let Some(FirstStart { kind: first_kind, description: first_description, .. }) = first_start else {
        if config.groups.iter().any(|configured_entry| configured_entry.id == group.id && configured_entry.kind.is_empty()) {
            return Ok(());
        }
        records.push(FirstStart { namespace: group.name.clone(), kind: kind.to_owned(), description });
        return GROUPS.write(&config.data_dir, &records);
    };
    let difference = if first_kind != kind {
        format!("namespace {} is of the kind `{first_kind}`, not `{kind}`", group.name)
    } else if first_description != description && !is_reconfigured {
        format!("the directory records “{first_description}”, not “{description}”")
    } else {
        return Ok(());
    };
    Err(NodeError::OtherSystem { path: config.data_dir.clone(), difference })
}

/// When the group was last known to be live: the recorded time, or else the log's modification time.
pub fn last_alive_ms(data_dir: &Path) -> Option<u64> {
    if let Some(recorded_ms) = std::fs::read_to_string(data_dir.join(LAST_ALIVE_FILE)).ok().and_then(|text| text.trim().parse().ok()) {
        return Some(recorded_ms);
    }
    let modified_at = |entry: std::io::Result<std::fs::DirEntry>| entry.ok()?.metadata().ok()?.modified().ok();
    let last_modified_at = std::fs::read_dir(data_dir.join("log")).ok()?.filter_map(modified_at).max()?;
    u64::try_from(last_modified_at.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis()).ok()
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
