//! Keeps each namespace's [`UndoneErasures`] among the restore gaps, and writes their changes to the audit log.
//!
//! The gap is what `concur status` reports. The audit entries outlast it, and travel with every backup.

use crate::erasure::undone::{RECEIPT_LEVEL, UndoneErasures};
use crate::{
    AuditEvent, Author, Command, Directory, Environment, History, RestoreGap, RestoreGapKind, SeedSource, SuccessionStep, keyspace_of_shard,
};
use concur_base::GroupId;

impl Directory {
    /// The erasures that a namespace must repeat, if there are any.
    pub fn undone_erasures(&self, namespace: &str) -> Option<&UndoneErasures> {
        self.restore_gaps().iter().find(|gap| gap.namespace == namespace && gap.erasures().is_some())?.erasures()
    }

    /// Adds the erasures that a recovery may undo to the command that orders it.
    pub(crate) fn with_undone_erasures(&self, command: Command, environment: &Environment) -> Command {
        let (id, succession, dropped_voters) = match command.clone() {
            _ if environment.feature_level < RECEIPT_LEVEL => return command,
            Command::Succession(id, SuccessionStep::Begin(succession)) => (id, succession, None),
            Command::Succession(id, SuccessionStep::BeginWithDroppedVoters { succession, dropped_voters }) => {
                (id, succession, Some(dropped_voters))
            }
            _ => return command,
        };
        let (group, sources) = match (&succession.source, succession.predecessor) {
            (SeedSource::Copy { group, node: Some(node), .. }, _) => (*group, vec![node.clone()]),
            (SeedSource::Copy { group, node: None, .. }, _) => (*group, Vec::from_iter(succession.awaited.iter().cloned())),
            (SeedSource::Parent { .. }, Some(predecessor)) => (predecessor, Vec::new()),
            _ => return command,
        };
        let erasures = History::replay(self.audit.entries_from(0)).undone_by_recovery(group, &sources, None);
        if erasures.is_empty() {
            return command;
        }
        Command::Succession(id, SuccessionStep::BeginWithUndoneErasures { succession, dropped_voters, erasures })
    }

    /// Adds to a namespace's gap. The receipts of an earlier restore stay open.
    pub(crate) fn add_undone_erasures(&mut self, namespace: &str, added: UndoneErasures, author: &Author) {
        // A parent's gap ends with its removal, but its children keep the keys.
        for child in self.importing_children(namespace) {
            self.add_undone_erasures(&child, added.clone(), author);
        }

        let mut gap = self.take_erasure_gap(namespace).unwrap_or_default();
        gap.is_accepted = false;
        let mut events = Vec::new();

        for (id, erasure) in added.receipts {
            gap.repetitions.remove(&id);
            let listed = gap.receipts.get(&id).copied();
            let is_weaker = erasure.is_history_only && listed.is_some();
            if listed != Some(erasure) && !is_weaker {
                gap.receipts.insert(id, erasure);
                let (revision, is_history_only) = (erasure.revision, erasure.is_history_only);
                events.push(AuditEvent::ErasureRevived { erasure: id, revision, is_history_only });
            }
        }
        if let Some(mut unknown) = added.unknown {
            unknown.since_ms = gap.unknown.map_or(unknown.since_ms, |listed| listed.since_ms.min(unknown.since_ms));
            if gap.unknown.replace(unknown) != Some(unknown) {
                events.push(AuditEvent::ErasuresUnknown { since_ms: unknown.since_ms, revision: unknown.revision });
            }
        }

        for event in events {
            self.record_by_name(namespace, event, author);
        }
        self.put_erasure_gap(namespace, gap);
    }

    /// Closes the receipt that a new erasure in `namespace` has repeated. `repeats` is that receipt, or 0.
    ///
    /// A repetition that spares a key, or finds none, leaves the receipt open: the person may have had other keys in the restored state.
    /// In a keyspace, every shard must repeat it, and one must find a key.
    pub(crate) fn settle_undone_erasure(
        &mut self,
        namespace: &str,
        erasure: u64,
        repeats: u64,
        key_count: u64,
        spared_count: u64,
        author: &Author,
    ) {
        // A restored store reports the erasures that it has queued, so its state had this deletion after all.
        self.close_receipt(namespace, erasure, false, author);

        let Some(mut gap) = self.take_erasure_gap(namespace) else { return };
        match gap.receipts.get(&repeats) {
            Some(_) if spared_count > 0 => _ = gap.repetitions.remove(&repeats),
            Some(undone) => *gap.repetitions.entry(repeats).or_default() |= undone.is_history_only || key_count > 0,
            None => {}
        }
        self.put_erasure_gap(namespace, gap);

        let keyspace = keyspace_of_shard(namespace);
        let is_affected = |name: &str| name == namespace || (keyspace.is_some() && keyspace_of_shard(name) == keyspace);
        let mut outcomes = Vec::new();
        for gap in self.restore_gaps().iter().filter(|gap| is_affected(&gap.namespace)) {
            if let Some(erasures) = gap.erasures().filter(|erasures| erasures.receipts.contains_key(&repeats)) {
                outcomes.push((gap.namespace.clone(), erasures.repetitions.get(&repeats).copied()));
            }
        }

        let is_repeated_everywhere = outcomes.iter().all(|(_, outcome)| outcome.is_some());
        let has_found_key = outcomes.iter().any(|(_, outcome)| *outcome == Some(true));
        if is_repeated_everywhere && has_found_key {
            for (name, _) in outcomes {
                self.close_receipt(&name, repeats, false, author);
            }
        }
    }

    /// Drops the gap of a namespace that was removed.
    pub(crate) fn close_erasure_gap(&mut self, namespace: &str, author: &Author) {
        if self.take_erasure_gap(namespace).is_some() {
            self.record_by_name(namespace, AuditEvent::ErasureGapClosed { is_accepted: false }, author);
        }
    }

    /// Ends the warning of a namespace's gap. Accepting deletes no key, so the receipts stay open, and can still be repeated.
    pub(crate) fn accept_erasure_gap(&mut self, namespace: &str, author: &Author) {
        let Some(mut gap) = self.take_erasure_gap(namespace) else { return };
        if !gap.is_accepted {
            self.record_by_name(namespace, AuditEvent::ErasureGapClosed { is_accepted: true }, author);
        }

        gap.is_accepted = true;
        gap.unknown = None;
        self.put_erasure_gap(namespace, gap);
    }

    pub(crate) fn close_receipt(&mut self, namespace: &str, id: u64, is_statement: bool, author: &Author) {
        let Some(mut gap) = self.take_erasure_gap(namespace) else { return };
        gap.repetitions.remove(&id);
        if gap.receipts.remove(&id).is_some() {
            self.record_by_name(namespace, AuditEvent::ErasureRepeated { erasure: id, is_statement }, author);
        }
        self.put_erasure_gap(namespace, gap);
    }

    fn take_erasure_gap(&mut self, namespace: &str) -> Option<UndoneErasures> {
        let gaps = &mut self.restore_gaps.open;
        let position = gaps.iter().position(|gap| gap.namespace == namespace && gap.erasures().is_some())?;
        match gaps.remove(position).kind {
            RestoreGapKind::Erasures(erasures) => Some(erasures),
            _ => None,
        }
    }

    fn put_erasure_gap(&mut self, namespace: &str, erasures: UndoneErasures) {
        if !erasures.is_empty() {
            self.restore_gaps.open.push(RestoreGap::of_erasures(namespace, erasures));
        }
    }

    /// A gap is recorded before its restore, so the name may have no group yet.
    fn record_by_name(&mut self, namespace: &str, event: AuditEvent, author: &Author) {
        let id = self.namespace(namespace).map_or(GroupId(0), |(id, _)| id);
        self.record(author, id, namespace, event);
    }
}
