//! The node's [`Lineage`], in memory and in the file `lineage`.
//!
//! Another node can affect this one's data or votes in three ways, and each requires the node's own history:
//!
//! | way | carries | checked in |
//! | --- | --- | --- |
//! | envelopes | snapshots, feeds, demotions, removals, and the directory's orders to erase and scrub | `peers/streams/handshake.rs` |
//! | rejections | the orders to exit as removed, to stop voting, and to isolate a stale disk | the same, at the rejecting node |
//! | membership replies | the peers to accept, and the groups and the directory to join | `join/membership_query.rs` |
//!
//! Two rejections cross histories to prevent a split brain, and neither changes data. A forced recovery makes the members that it removed
//! exit. A founder stops the votes of new disks that bootstrap its cluster again without it.
//!
//! The file changes only a few times in a disk's life, so the node writes it on its own thread, before it acts on the change.

use crate::error::NodeError;
use crate::ids::{directory_id, hash_strings, is_directory_id, member_id};
use crate::join::JoinRecord;
use crate::random::random_id;
pub(crate) use crate::records::contents::LineageRecord;
use crate::records::files::LINEAGE;
use bytes::Bytes;
use concur_base::{GroupId, Wire};
use concur_directory::{DiskId, ForcedRecovery, HistoryRelation, Lineage};
use concur_peers::Configuration;
use concur_store::dir::{DataDir, Identity, Owner};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;

/// The releases that create data directories at this feature level or above have lineages.
const LINEAGE_LEVEL: u32 = 5;
/// How long a refusal is reported. A running peer retries more often.
const REFUSAL_RETENTION: Duration = Duration::from_secs(5);
const REFUSALS_MAX: usize = 64;

/// Starts a new history in a stopped node's data directory, for these groups and the cluster's directory.
///
/// # Errors
///
/// Fails if the file is damaged or cannot be written.
pub fn record_forced_recovery(dir: &DataDir, groups: impl Iterator<Item = GroupId>) -> Result<(), NodeError> {
    let mut record = LineageRecord::load(dir)?;
    record.lineage.is_blank = false;
    record.lineage.recoveries.push(ForcedRecovery {
        id: random_id(),
        groups: groups.collect(),
        directory: directory_id(),
        survivor_incarnation: dir.identity().incarnation,
        wall_ms: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
    });
    LINEAGE.write(dir.root(), &record)
}

/// Decodes the lineage in a peer's message. Releases without lineages send none.
pub(crate) fn decode_lineage(bytes: &Bytes) -> Result<Option<Lineage>, String> {
    let lineage = (!bytes.is_empty()).then(|| Lineage::from_bytes(bytes));
    lineage.transpose().map_err(|_| "cannot decode the peer's lineage: upgrade one of the two nodes".into())
}

/// Explains why two nodes reject each other.
pub(crate) fn describe_other_history(own_name: &str, peer_address: &str) -> String {
    format!(
        "{own_name} and the node at {peer_address:?} belong to different histories: one of them was bootstrapped, restored or recovered \
         separately. They exchange no data. Stop the unwanted one or give it other addresses; to reuse it, move its data directory away and \
         start it to join"
    )
}

/// The lineage of a running node, and the peers that it refuses.
#[derive(Debug)]
pub(crate) struct LineageStore {
    data_dir: PathBuf,
    identity: Identity,
    state: Mutex<StoreState>,
    /// Counts the changes of history. Each one ends the open streams, which were admitted under the previous history.
    generation: watch::Sender<u64>,
}

#[derive(Debug)]
struct StoreState {
    record: LineageRecord,
    has_failed_write: bool,
    /// The time of the last refusal, by the peer's address and whether this node dialled it.
    refusals: BTreeMap<(String, bool), Instant>,
}

impl LineageStore {
    pub(crate) fn open(dir: &DataDir) -> Result<Self, NodeError> {
        let state = Mutex::new(StoreState { record: LineageRecord::load(dir)?, has_failed_write: false, refusals: BTreeMap::new() });
        Ok(Self { data_dir: dir.root().to_owned(), identity: dir.identity().clone(), state, generation: watch::Sender::new(0) })
    }

    pub(crate) fn current(&self) -> Lineage {
        self.lock().record.lineage.clone()
    }

    pub(crate) fn generation(&self) -> u64 {
        *self.generation.borrow()
    }

    pub(crate) fn watch_generation(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }

    /// Records the groups that the node runs. All directories count as one, because a forced recovery supersedes them all.
    pub(crate) fn set_groups<'a>(&self, groups: impl Iterator<Item = (GroupId, &'a Configuration)> + Clone) {
        self.lock().record.lineage.groups = groups.clone().map(|(id, _)| if is_directory_id(id) { directory_id() } else { id }).collect();
        // A sole voter may commit at any moment.
        if groups.clone().any(|(_, configuration)| configuration.voters().len() == 1) {
            self.record_quorum();
        }
    }

    /// Records that the node is part of a quorum, and so may have acknowledged writes.
    pub(crate) fn record_quorum(&self) {
        self.update(|record| record.lineage.is_blank = false);
    }

    /// Whether an earlier disk of this node may have voted in a group that this disk has bootstrapped again.
    pub(crate) fn has_lost_votes(&self, group: GroupId) -> bool {
        self.lock().record.groups_with_lost_votes.contains(&group)
    }

    /// See [`Lineage::follow`].
    pub(crate) fn follow(&self, peer: &Lineage) -> bool {
        self.update(|LineageRecord { lineage, groups_with_lost_votes }| {
            let (is_adoption, recovery_count) = (lineage.relation_to(peer) == HistoryRelation::Adoptable, lineage.recoveries.len());
            let node = self.identity.node;
            if is_adoption && peer.founders.get(&node).is_some_and(|disk| lineage.founders.get(&node) != Some(disk)) {
                groups_with_lost_votes.clone_from(&lineage.groups);
            }
            let is_followed = lineage.follow(node, peer);
            if is_adoption || lineage.recoveries.len() != recovery_count {
                self.generation.send_modify(|generation| *generation += 1);
            }
            is_followed
        })
    }

    /// Whether the node may act on a membership reply with this encoded lineage.
    pub(crate) fn accept_reply(&self, lineage: &Bytes) -> bool {
        decode_lineage(lineage).is_ok_and(|peer| peer.map_or_else(|| self.current().trusts_legacy_peers(), |peer| self.follow(&peer)))
    }

    /// Records that a peer has another history. Returns whether that is news.
    pub(crate) fn record_refusal(&self, address: &str, was_dialled: bool) -> bool {
        let mut state = self.lock_refusals();
        state.refusals.len() < REFUSALS_MAX && state.refusals.insert((address.into(), was_dialled), Instant::now()).is_none()
    }

    /// Records that the node at this address has this node's history.
    pub(crate) fn clear_refusals(&self, address: &str) {
        self.lock().refusals.retain(|(refused, _), _| refused != address);
    }

    /// Whether a node of another history listens at this address. A caller's own statement does not count, because it may be elsewhere.
    pub(crate) fn is_refused(&self, address: &str) -> bool {
        self.lock_refusals().refusals.contains_key(&(address.into(), true))
    }

    /// The current refusals, for the node's status.
    pub(crate) fn describe_refusals(&self) -> BTreeSet<String> {
        self.lock_refusals().refusals.keys().map(|(address, _)| describe_other_history(&self.identity.name, address)).collect()
    }

    /// Repeats the last write of the file, if it has failed.
    pub(crate) fn retry_failed_write(&self) {
        let StoreState { record, has_failed_write, .. } = &mut *self.lock();
        *has_failed_write = *has_failed_write && record.write(&self.data_dir).is_err();
    }

    /// A node with a full disk must still connect, so a failed write is repeated later.
    fn update<T>(&self, change: impl FnOnce(&mut LineageRecord) -> T) -> T {
        let StoreState { record, has_failed_write, .. } = &mut *self.lock();
        let previous = record.clone();
        let result = change(record);
        if *record != previous || *has_failed_write {
            let write = record.write(&self.data_dir);
            *has_failed_write = write.inspect_err(|error| tracing::warn!("cannot write the file `{}`: {error}", LINEAGE.name)).is_err();
        }
        result
    }

    fn lock_refusals(&self) -> MutexGuard<'_, StoreState> {
        let mut state = self.lock();
        state.refusals.retain(|_, refused_at| refused_at.elapsed() < REFUSAL_RETENTION);
        state
    }

    fn lock(&self) -> MutexGuard<'_, StoreState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LineageRecord {
    /// The record of an empty disk. `reported` is the lineage of the members that it joins, if they have one.
    pub(crate) fn of_new_disk(owner: &Owner, join_record: Option<&JoinRecord>, reported: Option<Lineage>) -> Self {
        let Some(join_record) = join_record else {
            return Self::new(Lineage::of_founder(owner.node, founding_disk(owner.incarnation, owner.salt), true));
        };
        let configurations = || join_record.groups.iter().map(|group| &group.configuration);
        let members = || configurations().flat_map(|configuration| &configuration.members);
        let mut lineage = reported.unwrap_or_else(|| {
            infer_lineage(owner.incarnation, members().map(|member| (member_id(owner.cluster, &member.name), member.incarnation)))
        });
        // If this disk replaces a founder that never started, no later disk may pass for that founder.
        if members().any(|member| member.name == owner.name && member.member_id == 0)
            || configurations().any(|configuration| configuration.removed_members.contains(&(owner.name.clone(), 0)))
        {
            lineage.founders.entry(owner.node).or_insert(DiskId { incarnation: owner.incarnation, nonce: None });
        }
        Self::new(lineage)
    }

    /// Reads the file. A data directory from a restore or from an earlier release has none yet.
    pub(crate) fn load(dir: &DataDir) -> Result<Self, NodeError> {
        if let Some(record) = LINEAGE.read(dir.root())? {
            return Ok(record);
        }
        let Identity { node, incarnation, salt, feature_level, .. } = *dir.identity();
        if feature_level >= LINEAGE_LEVEL && dir.marker("joined").is_none() {
            return Ok(Self::new(Lineage::of_founder(node, founding_disk(incarnation, salt), false)));
        }
        let disks = std::iter::once((node, incarnation));
        #[cfg(feature = "serve")]
        let disks = disks.chain(crate::peers::DiskHistory::read(dir.root()).incarnations());
        Ok(Self::new(infer_lineage(incarnation, disks)))
    }

    pub(crate) fn write(&self, data_dir: &Path) -> std::io::Result<()> {
        LINEAGE.try_write(data_dir, self)
    }

    fn new(lineage: Lineage) -> Self {
        Self { lineage, groups_with_lost_votes: BTreeSet::new() }
    }
}

/// The salt of a disk's log is random and never changes.
fn founding_disk(incarnation: u64, salt: u64) -> DiskId {
    DiskId { incarnation, nonce: Some(hash_strings(["lineage", &format!("{salt:016x}")].into_iter())) }
}

/// The lineage of a disk that was given none, from the node ids and incarnations that it knows.
fn infer_lineage(own_incarnation: u64, disks: impl Iterator<Item = (u64, u64)>) -> Lineage {
    let known_disks = disks.filter(|(_, incarnation)| *incarnation != 0);
    let founders = known_disks.map(|(node, incarnation)| (node, DiskId { incarnation, nonce: None })).collect();
    Lineage { founders, legacy_incarnation: Some(own_incarnation), ..Lineage::default() }
}
