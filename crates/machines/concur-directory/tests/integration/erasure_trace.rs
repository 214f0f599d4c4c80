//! Compares the trace of a receipt with a naive model of where one person's keys are, on seeded random histories.
//!
//! The model moves the keys between namespaces, disks and backups, and writes the entries that the directory and the client would.
//! It never reads a trace. As in the product, a restore asks the log which receipts it undoes, so that rule is tested too.
//!
//! `receipt_logs` covers what the model leaves out: keyspaces, other clusters' backups, and restores by earlier releases.

use crate::receipts::tenant_entries;
use concur_base::{GroupId, Rng, Wire};
use concur_directory::{AuditEntry, AuditEvent, CopyKind, History, HolderCause, KnownCopy, Origin, SavedState, format_backup_id};
use std::collections::BTreeSet;

const SEED_COUNT: u64 = 200;
const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
/// The namespace in which the person is erased. All others are restored from its backups, or from theirs.
const APP: &str = "app";
const RECEIPT: u64 = 0xe1;
const RESTORE_REVISION_STEP: u64 = 1_000_000;

#[test]
fn receipt_lists_every_copy_and_completes_once_none_is_left() {
    let mut seen_kinds = BTreeSet::new();
    let mut completed_with_backups = 0;

    for seed in 0..SEED_COUNT {
        let mut world = World::new(seed);
        for _ in 0..world.rng.below(10) {
            world.take_random_step();
        }

        world.erase();
        for _ in 0..world.rng.below(30) {
            seen_kinds.extend(world.assert_copies_are_listed().iter().map(|copy| copy.kind));
            world.take_random_step();
        }

        world.assert_copies_are_listed();
        while world.take_cleanup_step() {
            world.assert_copies_are_listed();
        }

        let remaining = world.assert_only_lost_disks_are_listed();
        if remaining.is_empty() && !world.backups.is_empty() {
            completed_with_backups += 1;
        }
    }

    use CopyKind::{Backup, FormerCopy, History, LostDisk, Node, RestoredCopy};
    assert_eq!(seen_kinds, BTreeSet::from([History, Node, FormerCopy, LostDisk, RestoredCopy, Backup]));
    assert!(completed_with_backups >= SEED_COUNT / 10, "only {completed_with_backups} receipts completed beside a later backup");
}

#[test]
fn tenant_sees_every_open_receipt_and_completes_once_only_its_own_groups_had_the_keys() {
    let mut completed_after_replacement = 0;

    for seed in 0..SEED_COUNT / 4 {
        let mut world = World::new(seed);
        for _ in 0..world.rng.below(10) {
            world.take_random_step();
        }

        world.erase();
        for _ in 0..world.rng.below(30) {
            world.take_random_step();
            world.assert_tenants_verdict_is_safe();
        }
        while world.take_cleanup_step() {
            world.assert_tenants_verdict_is_safe();
        }

        let is_replaced = world.live_group(APP).is_some_and(|group| group > 0);
        if is_replaced && world.assert_tenants_verdict_is_safe() {
            completed_after_replacement += 1;
        }
    }
    assert!(completed_after_replacement > 0, "no tenant's receipt completed after a restore or a recovery");
}

#[test]
fn receipt_completes_after_a_second_restore_has_interrupted_its_repetition() {
    let mut world = World::new(0);
    world.save_backup(0);
    let backup = world.backups[0].clone();
    world.erase();
    world.purge(0);

    for _ in 0..2 {
        world.time_ms += 1;
        world.restore_in_place(&backup);
        world.time_ms += 1;
        world.repeat_erasure(world.live_group(APP).unwrap());
    }
    while world.take_cleanup_step() {
        world.assert_copies_are_listed();
    }

    assert!(world.live_group(APP).is_some(), "the namespace must not have been removed");
    assert_eq!(world.remaining(), BTreeSet::new());
}

#[test]
fn receipt_lists_a_copy_that_was_restored_with_an_unpurged_repetition() {
    let mut world = World::new(0);
    world.save_backup(0);
    world.erase();
    world.purge(0);

    world.time_ms += 1;
    world.restore_in_place(&world.backups[0].clone());
    world.time_ms += 1;
    world.repeat_erasure(1);
    world.time_ms += 1;
    world.save_backup(1);
    world.time_ms += 1;
    world.purge(1);
    world.time_ms += 1;
    world.restore_as_copy(&world.backups[1].clone());

    assert!(world.remaining().iter().any(|copy| copy.kind == CopyKind::History && copy.name == "copy2"), "{}", world.describe());
}

/// Where a namespace's state has the person's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keys {
    Live,
    /// The erasure with this id has deleted them, and waits for its purge.
    InHistory(u64),
    Absent,
}

/// One life of a namespace. A restore in place or a recovery ends it, and starts a successor with the same name.
#[derive(Debug, Clone)]
struct Group {
    id: GroupId,
    name: String,
    is_live: bool,
    keys: Keys,
    revision: u64,
}

/// One node's files of one group.
#[derive(Debug, Clone)]
struct Disk {
    node: &'static str,
    group: usize,
    state: DiskState,
    has_keys: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiskState {
    Member,
    Left,
    Deleted,
    Scrubbed,
    Lost,
}

#[derive(Debug, Clone)]
struct Backup {
    id: u64,
    time_ms: u64,
    saved: Group,
    /// Whether the log may be unable to tell that it lacks the keys.
    is_in_doubt: bool,
}

/// The scrubs that follow a purge.
struct ScrubOrder {
    id: u64,
    group: usize,
    awaited: BTreeSet<&'static str>,
    is_undone: bool,
}

struct World {
    seed: u64,
    rng: Rng,
    time_ms: u64,
    log: Vec<AuditEntry>,
    groups: Vec<Group>,
    disks: Vec<Disk>,
    backups: Vec<Backup>,
    orders: Vec<ScrubOrder>,
    /// The namespaces whose restore has asked the operator to repeat the erasure.
    revived_names: BTreeSet<String>,
    /// The namespaces of which the log may be unable to tell that they lack the keys: a copy that is older than an erasure elsewhere,
    /// a restore that has interrupted an erasure without a revival, and the copies of both.
    doubted_names: BTreeSet<String>,
}

/// The properties.
impl World {
    /// Asserts that the trace accounts for each place that has the keys, and returns what it lists.
    fn assert_copies_are_listed(&self) -> BTreeSet<KnownCopy> {
        let remaining = self.remaining();
        let lists = |kinds: &[CopyKind], name: &str| remaining.iter().any(|copy| kinds.contains(&copy.kind) && copy.name == name);
        let lists_namespace = |name: &str| lists(&[CopyKind::History, CopyKind::RestoredCopy], name);

        for group in self.groups.iter().filter(|group| group.is_live && group.keys != Keys::Absent) {
            assert!(lists_namespace(&group.name), "{group:?} is not listed; {}", self.describe());
        }

        for backup in self.backups.iter().filter(|backup| backup.saved.keys != Keys::Absent) {
            assert!(lists(&[CopyKind::Backup], &format_backup_id(backup.id)), "{backup:?} is not listed; {}", self.describe());
        }

        for disk in self.disks.iter().filter(|disk| disk.has_keys) {
            // A namespace that is listed as a whole stands for its disks.
            let is_listed = lists_namespace(&self.groups[disk.group].name)
                || lists(&[CopyKind::Node, CopyKind::FormerCopy, CopyKind::LostDisk], disk.node);
            assert!(is_listed, "{disk:?} is not listed; {}", self.describe());
        }
        remaining
    }

    /// Asserts that the receipt is complete, except for the disks that nobody can scrub any more. Returns what it lists.
    fn assert_only_lost_disks_are_listed(&self) -> BTreeSet<KnownCopy> {
        let remaining = self.remaining();
        for copy in &remaining {
            let is_lost = self.disks.iter().any(|disk| disk.node == copy.name && disk.state == DiskState::Lost);
            assert!(copy.kind == CopyKind::LostDisk && is_lost, "{copy:?} is listed without the keys; {}", self.describe());
        }
        remaining
    }

    /// Returns whether the receipt is complete in the part of the log that the `root` of [`APP`] reads.
    fn assert_tenants_verdict_is_safe(&self) -> bool {
        let Some(group) = self.live_group(APP) else { return false };
        let Some(full_trace) = History::replay(self.log.clone()).trace_erasure(RECEIPT) else { return false };

        let history = History::replay(tenant_entries(self.log.clone(), self.groups[group].id, APP));
        let trace = history.trace_erasure(RECEIPT).unwrap_or_else(|| panic!("the tenant lacks the receipt: {}", self.describe()));
        assert!(full_trace.is_complete() || !trace.is_complete(), "{}", self.describe());
        trace.is_complete()
    }

    fn remaining(&self) -> BTreeSet<KnownCopy> {
        match History::replay(self.log.clone()).trace_erasure(RECEIPT) {
            Some(trace) => trace.remaining,
            None => panic!("the receipt is unknown; {}", self.describe()),
        }
    }

    fn describe(&self) -> String {
        let mut text = format!("seed {}; `cargo test -p concur-directory --test integration erasure_trace` replays it\n", self.seed);
        for entry in &self.log {
            text += &format!("{:4} {} {:x} {:?}\n", entry.time_ms, entry.namespace, entry.namespace_id, entry.event);
        }
        text
    }
}

/// The choice of steps.
impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            seed,
            rng: Rng::new(seed),
            time_ms: 1,
            log: Vec::new(),
            groups: Vec::new(),
            disks: Vec::new(),
            backups: Vec::new(),
            orders: Vec::new(),
            revived_names: BTreeSet::new(),
            doubted_names: BTreeSet::new(),
        };
        let app = Group { id: GroupId(world.rng.next_u64()), name: APP.into(), is_live: true, keys: Keys::Live, revision: 1 };
        world.add_group(app, Origin::Created);
        world
    }

    fn take_random_step(&mut self) {
        self.time_ms += 1;
        let live_groups = Vec::from_iter((0..self.groups.len()).filter(|&group| self.groups[group].is_live));
        let group = self.choose(&live_groups).expect("the first namespace is never removed");
        let node = self.choose(&NODES).unwrap();
        let backup = self.choose(&self.backups.clone());

        match (self.rng.below(40), backup) {
            (0..=2, _) => self.move_member(group, node),
            (3..=5, _) => self.delete_copies(node),
            (6..=10, _) => self.scrub(node),
            (11..=15, _) => self.purge(group),
            (16..=19, _) => self.repeat_erasure(group),
            (20..=21, _) => self.recover(group),
            (22..=23, _) if self.groups[group].name != APP => self.remove_namespace(group),
            (24, _) => self.lose_disk(node),
            (25..=26, Some(backup)) => self.remove_backup(backup.id),
            (27..=29, Some(backup)) => self.restore_as_copy(&backup),
            (30..=32, Some(backup)) => self.restore_in_place(&backup),
            _ => self.save_backup(group),
        }
    }

    /// Takes one step towards the end of all copies, and returns whether one was left to take.
    ///
    /// It spares each backup and namespace without the keys, unless the log must be in doubt about it.
    fn take_cleanup_step(&mut self) -> bool {
        self.time_ms += 1;

        for index in 0..self.groups.len() {
            let group = &self.groups[index];
            if !group.is_live {
                continue;
            }

            if self.revived_names.contains(&group.name) {
                self.repeat_erasure(index);
            } else if matches!(group.keys, Keys::InHistory(_)) {
                self.purge(index);
            } else if group.keys == Keys::Live || self.doubted_names.contains(&group.name) {
                self.remove_namespace(index);
            } else {
                continue;
            }
            return true;
        }

        for node in NODES {
            let has_old_files = |disk: &Disk| disk.node == node && matches!(disk.state, DiskState::Left | DiskState::Deleted);
            let is_awaited = self.orders.iter().any(|order| order.awaited.contains(node));
            if is_awaited || self.disks.iter().any(has_old_files) {
                self.delete_copies(node);
                self.scrub(node);
                return true;
            }
        }

        let may_have_keys =
            |backup: &&Backup| backup.saved.keys != Keys::Absent || backup.is_in_doubt || self.doubted_names.contains(&backup.saved.name);
        let backup_ids = Vec::from_iter(self.backups.iter().filter(may_have_keys).map(|backup| backup.id));
        for &id in &backup_ids {
            self.remove_backup(id);
        }
        !backup_ids.is_empty()
    }

    fn choose<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        if items.is_empty() {
            return None;
        }
        Some(items[self.rng.below(items.len() as u64) as usize].clone())
    }
}

/// Erasures.
impl World {
    fn erase(&mut self) {
        self.time_ms += 1;
        let app = self.live_group(APP).unwrap();
        self.delete_keys(app, RECEIPT);
    }

    /// Repeats the erasure if a restore has asked for that, or else states that the keys are absent.
    fn repeat_erasure(&mut self, group: usize) {
        let Group { name, keys, .. } = self.groups[group].clone();
        if !self.revived_names.contains(&name) {
            return;
        }

        if keys == Keys::Live {
            let id = self.rng.next_u64();
            self.delete_keys(group, id);
        } else {
            self.revived_names.remove(&name);
            self.record(group, AuditEvent::ErasureRepeated { erasure: RECEIPT, is_statement: true });
        }
    }

    fn delete_keys(&mut self, group: usize, erasure: u64) {
        self.groups[group].keys = Keys::InHistory(erasure);
        self.groups[group].revision += 1;
        self.report_queue(group);
    }

    /// Records a group's queued erasure. A restored or recovered group reports the one that its state has.
    fn report_queue(&mut self, group: usize) {
        let Group { name, keys: Keys::InHistory(erasure), revision, .. } = self.groups[group].clone() else { return };

        let repeats = if erasure == RECEIPT { 0 } else { RECEIPT };
        let queued =
            AuditEvent::ErasureQueued { erasure, key_count: 1, revision, deadline_ms: 1, history_only: false, repeats, spared_count: 0 };
        self.record(group, queued);
        if self.revived_names.remove(&name) {
            self.record(group, AuditEvent::ErasureRepeated { erasure: RECEIPT, is_statement: false });
        }

        self.doubt_existing_backups();
        for other in &self.groups {
            if other.name != name && other.name != APP {
                self.doubted_names.insert(other.name.clone());
            }
        }
    }

    fn doubt_existing_backups(&mut self) {
        for backup in &mut self.backups {
            backup.is_in_doubt = true;
        }
    }

    fn purge(&mut self, group: usize) {
        if let Keys::InHistory(erasure) = self.groups[group].keys {
            self.groups[group].keys = Keys::Absent;
            self.order_scrubs(group, erasure, false);
        }
    }

    /// Orders a scrub from each node that has files of the group, or of one that it has replaced.
    fn order_scrubs(&mut self, group: usize, erasure: u64, is_undone: bool) {
        let id = self.rng.next_u64();
        self.record(group, AuditEvent::ErasuresPurged { erasure, scrub: id });

        let has_files = |disk: &&Disk| disk.state.has_files() && disk.group <= group && self.have_same_name(disk.group, group);
        let awaited = BTreeSet::from_iter(self.disks.iter().filter(has_files).map(|disk| disk.node));
        for &node in &awaited {
            self.record(group, AuditEvent::ScrubOrdered { erasure: id, node: node.into() });
        }
        self.orders.push(ScrubOrder { id, group, awaited, is_undone });
    }

    fn complete_orders(&mut self) {
        for order in std::mem::take(&mut self.orders) {
            if !order.awaited.is_empty() {
                self.orders.push(order);
            } else if order.is_undone {
                self.record(order.group, AuditEvent::ErasureUndone { erasure: order.id });
            } else {
                self.record(order.group, AuditEvent::ErasureCompleted { erasure: order.id });
            }
        }
    }
}

/// Nodes.
impl World {
    fn add_member(&mut self, group: usize, node: &'static str, cause: HolderCause) {
        let has_keys = self.groups[group].keys != Keys::Absent;
        self.disks.push(Disk { node, group, state: DiskState::Member, has_keys });
        self.record(group, AuditEvent::HolderAdded { node: node.into(), region: String::new(), cause });
    }

    fn move_member(&mut self, group: usize, to: &'static str) {
        if self.disks.iter().any(|disk| disk.group == group && disk.node == to && disk.state.has_files()) {
            return;
        }

        self.add_member(group, to, HolderCause::Placed);
        let oldest_member = self.find_disks(|disk| disk.group == group && disk.state == DiskState::Member)[0];
        self.set_disk_state(oldest_member, DiskState::Left);
    }

    fn delete_copies(&mut self, node: &str) {
        for disk in self.find_disks(|disk| disk.node == node && disk.state == DiskState::Left) {
            self.set_disk_state(disk, DiskState::Deleted);
        }
    }

    /// Rewrites a node's files, which then have only what its members' states have, and the copies that it has not deleted.
    fn scrub(&mut self, node: &'static str) {
        for disk in self.find_disks(|disk| disk.node == node && disk.state == DiskState::Deleted) {
            self.disks[disk].has_keys = false;
            self.set_disk_state(disk, DiskState::Scrubbed);
        }
        for disk in self.disks.iter_mut().filter(|disk| disk.node == node && disk.state == DiskState::Member) {
            disk.has_keys = self.groups[disk.group].keys != Keys::Absent;
        }

        for index in 0..self.orders.len() {
            let ScrubOrder { id, group, .. } = self.orders[index];
            let is_old_copy = |disk: &Disk| disk.node == node && disk.state == DiskState::Left && self.have_same_name(disk.group, group);
            if !self.disks.iter().any(is_old_copy) && self.orders[index].awaited.remove(node) {
                self.record(group, AuditEvent::ScrubConfirmed { erasure: id, node: node.into() });
            }
        }
        self.complete_orders();
    }

    /// Replaces a node's disk. The old one keeps whatever it had.
    fn lose_disk(&mut self, node: &'static str) {
        for index in 0..self.orders.len() {
            if self.orders[index].awaited.remove(node) {
                self.record(self.orders[index].group, AuditEvent::CopyLost { node: node.into() });
            }
        }

        for disk in self.find_disks(|disk| disk.node == node && disk.state.has_files()) {
            let Disk { group, state, .. } = self.disks[disk];
            self.set_disk_state(disk, DiskState::Lost);
            if state == DiskState::Member {
                self.add_member(group, node, HolderCause::NewDisk);
            }
        }
        self.complete_orders();
    }

    fn set_disk_state(&mut self, disk: usize, state: DiskState) {
        self.disks[disk].state = state;

        let node = self.disks[disk].node.to_owned();
        let event = match state {
            DiskState::Member => unreachable!("a new member gets new files"),
            DiskState::Left => AuditEvent::HolderLeft { node },
            DiskState::Deleted => AuditEvent::CopyDeleted { node },
            DiskState::Scrubbed => AuditEvent::CopyScrubbed { node },
            DiskState::Lost => AuditEvent::CopyLost { node },
        };
        self.record(self.disks[disk].group, event);
    }

    fn find_disks(&self, is_wanted: impl Fn(&Disk) -> bool) -> Vec<usize> {
        (0..self.disks.len()).filter(|&disk| is_wanted(&self.disks[disk])).collect()
    }
}

/// Namespaces and their backups.
impl World {
    fn save_backup(&mut self, group: usize) {
        let id = self.rng.next_u64();
        let saved = self.groups[group].clone();
        let is_in_doubt = self.revived_names.contains(&saved.name);
        self.backups.push(Backup { id, time_ms: self.time_ms, saved, is_in_doubt });

        self.record(group, AuditEvent::BackupStarted { region: String::new() });
        self.record(group, AuditEvent::BackupIdentified { backup: id, is_stale: false });
    }

    fn remove_backup(&mut self, id: u64) {
        self.backups.retain(|backup| backup.id != id);
        self.record_by_name("", AuditEvent::BackupRemoved { backup: id, is_statement: false });
    }

    fn restore_as_copy(&mut self, backup: &Backup) {
        let name = format!("copy{}", self.groups.len());
        if self.doubted_names.contains(&backup.saved.name) {
            self.doubted_names.insert(name.clone());
        }
        self.record_undone_erasure(backup, &name);

        let copy = Group { id: GroupId(self.rng.next_u64()), name, ..backup.restored_state() };
        let group = self.add_group(copy, Origin::Restored);
        self.finish_restore(group, backup.saved.id);
    }

    fn restore_in_place(&mut self, backup: &Backup) {
        let Some(predecessor) = self.live_group(&backup.saved.name) else { return };
        self.record_undone_erasure(backup, &backup.saved.name);

        // The directory cannot see the restored state, so it takes each unfinished erasure of the namespace for undone.
        let name = &backup.saved.name;
        let mut is_interrupting = matches!(self.groups[predecessor].keys, Keys::InHistory(_));
        for order in self.orders.iter_mut().filter(|order| self.groups[order.group].name == *name) {
            order.is_undone = true;
            is_interrupting = true;
        }
        if is_interrupting && !self.revived_names.contains(name) {
            self.doubted_names.insert(name.clone());
        }

        let group = self.replace_group(predecessor, backup.restored_state());
        self.finish_restore(group, self.groups[group].id);
    }

    fn record_undone_erasure(&mut self, backup: &Backup, restored_name: &str) {
        let Group { id, ref name, revision, .. } = backup.saved;
        let state = SavedState { name, id: Some(id), revision: Some(revision), time_ms: backup.time_ms, is_stale: false };
        let undone = History::replay(self.log.clone()).undone_by_restore(&state);
        let Some(erasure) = undone.receipts.get(&RECEIPT) else { return };

        let revived = AuditEvent::ErasureRevived { erasure: RECEIPT, revision: erasure.revision, is_history_only: false };
        self.record_by_name(restored_name, revived);
        self.revived_names.insert(restored_name.into());
        self.doubt_existing_backups();
        self.time_ms += 1;
    }

    fn finish_restore(&mut self, group: usize, source: GroupId) {
        self.time_ms += 1;
        self.record(group, AuditEvent::NamespaceCopied { source: source.0, is_statement: false });
        self.record(group, AuditEvent::RestoredFromListedBackup);
        self.record(group, AuditEvent::RestoreCompared);
        self.report_queue(group);
    }

    /// Recovers a group from a member that has its latest state.
    fn recover(&mut self, predecessor: usize) {
        let group = self.replace_group(predecessor, self.groups[predecessor].clone());
        self.record(group, AuditEvent::NamespaceRecovered);

        self.time_ms += 1;
        self.report_queue(group);
    }

    fn replace_group(&mut self, predecessor: usize, state: Group) -> usize {
        let predecessor_id = self.groups[predecessor].id;
        let successor = Group { id: predecessor_id.successor(self.rng.next_u64()), ..state };

        let group = self.add_group(successor, Origin::Restored);
        self.end_group(predecessor, true);
        self.record(group, AuditEvent::NamespaceReplaced { predecessor: predecessor_id.0 });
        group
    }

    fn remove_namespace(&mut self, group: usize) {
        self.end_group(group, false);
        if self.revived_names.remove(&self.groups[group].name) {
            self.record(group, AuditEvent::ErasureGapClosed { is_accepted: false });
        }
    }

    fn add_group(&mut self, state: Group, origin: Origin) -> usize {
        let group = self.groups.len();
        self.groups.push(state);
        self.record(group, AuditEvent::NamespaceAdded { origin });

        let node = self.choose(&NODES).unwrap();
        self.add_member(group, node, HolderCause::Placed);
        group
    }

    fn end_group(&mut self, group: usize, is_replaced: bool) {
        self.groups[group].is_live = false;
        self.record(group, AuditEvent::NamespaceRemoved);
        for disk in self.find_disks(|disk| disk.group == group && disk.state == DiskState::Member) {
            self.set_disk_state(disk, DiskState::Left);
        }

        // The directory closes the queue of a group that can no longer purge.
        if let Keys::InHistory(erasure) = self.groups[group].keys {
            self.order_scrubs(group, erasure, is_replaced);
        }
    }

    fn live_group(&self, name: &str) -> Option<usize> {
        self.groups.iter().position(|group| group.is_live && group.name == name)
    }

    fn have_same_name(&self, group: usize, other: usize) -> bool {
        self.groups[group].name == self.groups[other].name
    }
}

/// The audit log.
impl World {
    fn record(&mut self, group: usize, event: AuditEvent) {
        let Group { id, name, .. } = self.groups[group].clone();
        self.append(name, id, event);
    }

    fn record_by_name(&mut self, name: &str, event: AuditEvent) {
        self.append(name.into(), GroupId(0), event);
    }

    /// Only a directory makes entries, so this one is decoded from its fields.
    fn append(&mut self, name: String, id: GroupId, event: AuditEvent) {
        let fields = ((self.time_ms, "admin".to_owned()), (name, id.0), event);
        self.log.push(AuditEntry::from_bytes(&fields.to_bytes()).unwrap());
    }
}

impl DiskState {
    /// Whether the node still has files of the group.
    fn has_files(self) -> bool {
        matches!(self, Self::Member | Self::Left | Self::Deleted)
    }
}

impl Backup {
    fn restored_state(&self) -> Group {
        Group { revision: self.saved.revision + RESTORE_REVISION_STEP, ..self.saved.clone() }
    }
}
