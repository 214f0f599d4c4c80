//! A [`RestoreGap`] is something that a restore or an offline recovery has not brought back.

use crate::erasure::undone::UndoneErasures;
use crate::spec::Placement;
use concur_base::{GroupId, wire_enum, wire_struct};

pub(crate) const GAP_TEXT_CHARS_MAX: usize = 512;

/// Something that a restore has not brought back. The directory keeps it until it is repaired, or an operator accepts it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreGap {
    /// The namespace; empty for the cluster's operators.
    pub namespace: String,
    /// What the namespace lacks.
    pub kind: RestoreGapKind,
    /// The description for the operator. It is empty for [erasures](RestoreGapKind::Erasures); see [`description`](Self::description).
    pub message: String,
}

/// What a namespace lacks after a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreGapKind {
    /// Its data. It is absent, or has started empty as this group.
    Missing(Option<GroupId>),
    /// A restore of several namespaces has not replaced this group yet.
    Pending(GroupId),
    /// This placement.
    Placement(Placement),
    /// Something whose repair only the operator can confirm, such as partial transactions.
    Manual,
    /// These erasures. It needs feature level 7.
    Erasures(UndoneErasures),
}

/// A change of the recorded gaps. It needs feature level 6.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreGapChange {
    /// Adds the gaps of an offline restore or recovery. Only the first one counts, so a late node cannot reopen an accepted gap.
    Adopt(Vec<RestoreGap>),
    /// Drops the earlier gaps of these restored namespaces, and then adds gaps.
    Record(Vec<String>, Vec<RestoreGap>),
    /// Drops the gaps of this namespace or keyspace, or all. The receipts of undone erasures stay open.
    Accept(Option<String>),
    /// Closes these receipts in a namespace, because an operator states that their keys are absent. It needs feature level 7.
    DeclareAbsent(String, Vec<u64>),
}

/// The directory's record of gaps.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RestoreGaps {
    pub(crate) has_adopted: bool,
    pub(crate) open: Vec<RestoreGap>,
}

impl RestoreGap {
    /// A gap whose message is shortened to one line.
    pub fn new(namespace: &str, kind: RestoreGapKind, message: &str) -> Self {
        let message = message.replace(char::is_control, " ").chars().take(GAP_TEXT_CHARS_MAX).collect();
        Self { namespace: namespace.into(), kind, message }
    }

    /// The gap of a namespace that may lack these erasures.
    pub fn of_erasures(namespace: &str, erasures: UndoneErasures) -> Self {
        Self::new(namespace, RestoreGapKind::Erasures(erasures), "")
    }

    /// Its erasures, if it is of that kind.
    pub fn erasures(&self) -> Option<&UndoneErasures> {
        if let RestoreGapKind::Erasures(erasures) = &self.kind { Some(erasures) } else { None }
    }

    /// One line for the operator.
    pub fn description(&self) -> String {
        self.erasures().map_or_else(|| self.message.clone(), |erasures| erasures.summary(&self.namespace))
    }

    /// The lines that a restore or a recovery prints, which name every receipt.
    pub fn warnings(&self) -> Vec<String> {
        self.erasures().map_or_else(|| vec![self.message.clone()], |erasures| erasures.warnings(&self.namespace))
    }

    /// The gap as a directory below feature level 7 can record it.
    #[must_use]
    pub fn without_receipts(self) -> Self {
        if self.erasures().is_some() { Self::new(&self.namespace, RestoreGapKind::Manual, &self.description()) } else { self }
    }
}

wire_struct!(RestoreGap { namespace, kind, message });
wire_struct!(RestoreGaps { has_adopted, open });
wire_enum!(RestoreGapKind { 0 => Missing(id), 1 => Pending(id), 2 => Placement(placement), 3 => Manual, 4 => Erasures(erasures) });
wire_enum!(RestoreGapChange { 0 => Adopt(gaps), 1 => Record(restored, gaps), 2 => Accept(name), 3 => DeclareAbsent(name, receipts) });
