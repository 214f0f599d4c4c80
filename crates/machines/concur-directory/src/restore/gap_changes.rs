//! Records the [gaps](RestoreGap) of restores in the directory, and closes those that have been repaired.

use crate::DirectoryError::{self, Invalid, NotReady};
use crate::erasure::undone::RECEIPT_LEVEL;
use crate::restore::gap::{GAP_TEXT_CHARS_MAX, RestoreGap, RestoreGapChange, RestoreGapKind};
use crate::{Author, Command, Directory, Environment, NAMESPACES_MAX, Placement, Survival, keyspace_of_shard};
use concur_base::GroupId;
use concur_peers::RESTORE_LEVEL;
use std::collections::BTreeMap;

const GAPS_MAX: usize = 2 * NAMESPACES_MAX;
/// The maximum number of open receipts, which is about eight months of a thousand erasures a day.
const OPEN_RECEIPTS_MAX: usize = 1 << 18;

impl Directory {
    /// What restores have not brought back, and no operator has accepted. Undone erasures stay even then.
    pub fn restore_gaps(&self) -> &[RestoreGap] {
        &self.restore_gaps.open
    }

    /// Whether a restore has yet to replace this group. A transaction with any other store would keep only its part there.
    pub fn awaits_restore(&self, id: GroupId) -> bool {
        self.restore_gaps.open.iter().any(|gap| gap.kind == RestoreGapKind::Pending(id))
    }

    pub(crate) fn prepare_gap_change(
        &self,
        change: RestoreGapChange,
        environment: &Environment,
    ) -> Result<Option<Command>, DirectoryError> {
        if environment.feature_level < RESTORE_LEVEL {
            return Err(NotReady(format!("recording a restore needs feature level {RESTORE_LEVEL}; upgrade and start every node").into()));
        }

        let is_oversized = |gap: &RestoreGap| gap.namespace.len().max(gap.message.chars().count()) > GAP_TEXT_CHARS_MAX;
        let count_receipts =
            |gaps: &[RestoreGap]| gaps.iter().filter_map(RestoreGap::erasures).map(|erasures| erasures.receipts.len()).sum::<usize>();
        match &change {
            RestoreGapChange::Adopt(_) => Err(Invalid("only a restored node reports the gaps of an offline restore".into())),
            RestoreGapChange::Record(restored, gaps)
                if restored.len().max(self.restore_gaps.open.len() + gaps.len()) > GAPS_MAX || gaps.iter().any(is_oversized) =>
            {
                Err(Invalid(format!(
                    "the directory records at most {GAPS_MAX} gaps of {GAP_TEXT_CHARS_MAX} characters; accept those that `concur status` shows"
                ).into()))
            }
            RestoreGapChange::Record(_, gaps)
                if environment.feature_level < RECEIPT_LEVEL && gaps.iter().any(|gap| gap.erasures().is_some()) =>
            {
                Err(NotReady(format!("recording undone erasures needs feature level {RECEIPT_LEVEL}; upgrade and start every node").into()))
            }
            RestoreGapChange::Record(_, gaps) if count_receipts(gaps) + count_receipts(self.restore_gaps()) > OPEN_RECEIPTS_MAX => {
                Err(Invalid(format!("the directory records at most {OPEN_RECEIPTS_MAX} undone erasures; repeat the open ones").into()))
            }
            // Below feature level 7, no namespace has such a gap.
            RestoreGapChange::DeclareAbsent(namespace, _) if self.undone_erasures(namespace).is_none() => Ok(None),
            _ => Ok(Some(Command::ChangeRestoreGaps(change))),
        }
    }

    pub(crate) fn change_restore_gaps(&mut self, change: RestoreGapChange, author: &Author) {
        let state = &mut self.restore_gaps;
        match change {
            RestoreGapChange::Adopt(_) if state.has_adopted => {}
            RestoreGapChange::Adopt(gaps) => {
                state.has_adopted = true;
                self.add_gaps(gaps, author);
            }
            RestoreGapChange::Record(restored, gaps) => {
                // A replaced namespace keeps its placement.
                let is_outdated = |gap: &RestoreGap| gap.kind == RestoreGapKind::Manual && restored.contains(&gap.namespace);
                state.open.retain(|gap| !is_outdated(gap) && (gap.erasures().is_some() || !gaps.contains(gap)));
                self.add_gaps(gaps, author);
            }
            RestoreGapChange::Accept(name) => {
                let is_accepted = |gap: &RestoreGap| {
                    name.as_deref().is_none_or(|name| gap.namespace == name || keyspace_of_shard(&gap.namespace) == Some(name))
                };
                let erasure_gaps = state.open.iter().filter(|gap| is_accepted(gap) && gap.erasures().is_some());
                for namespace in Vec::from_iter(erasure_gaps.map(|gap| gap.namespace.clone())) {
                    self.accept_erasure_gap(&namespace, author);
                }
                self.restore_gaps.open.retain(|gap| !is_accepted(gap) || gap.erasures().is_some());
            }
            RestoreGapChange::DeclareAbsent(namespace, receipts) => {
                for id in receipts {
                    self.close_receipt(&namespace, id, true, author);
                }
            }
        }
    }

    fn add_gaps(&mut self, gaps: Vec<RestoreGap>, author: &Author) {
        for gap in gaps {
            match gap.kind {
                RestoreGapKind::Erasures(erasures) => self.add_undone_erasures(&gap.namespace, erasures, author),
                _ => self.restore_gaps.open.push(gap),
            }
        }
    }

    pub(crate) fn close_repaired_gaps(&mut self) {
        let mut gaps = std::mem::take(&mut self.restore_gaps.open);
        if gaps.is_empty() {
            return;
        }

        let mut by_name = BTreeMap::new();
        for (&id, namespace) in &self.namespaces {
            if namespace.is_live() || !by_name.contains_key(&namespace.name) {
                by_name.insert(&namespace.name, (id, namespace));
            }
        }

        gaps.retain(|gap| {
            // A namespace that was restored offline is listed only once one of its members has registered.
            let Some(&(id, namespace)) = by_name.get(&gap.namespace) else { return true };
            match &gap.kind {
                RestoreGapKind::Missing(None) => !namespace.is_live(),
                // The gap precedes its restore, which may take the name of a removed namespace.
                RestoreGapKind::Erasures(_) => true,
                _ if !namespace.is_live() => false,
                RestoreGapKind::Missing(Some(former)) | RestoreGapKind::Pending(former) => id == *former,
                RestoreGapKind::Placement(saved) if *saved == namespace.spec.placement => false,
                RestoreGapKind::Placement(Placement::Planned { replicas, survive: Survival::Node }) => {
                    namespace.voters().len() < *replicas as usize
                }
                RestoreGapKind::Placement(_) | RestoreGapKind::Manual => true,
            }
        });
        self.restore_gaps.open = gaps;
    }
}
