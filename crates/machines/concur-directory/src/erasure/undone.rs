//! [`UndoneErasures`] lists the receipts whose keys a restore or a recovery may have brought back into one namespace.
//!
//! Concur does not record which keys were erased, so it cannot repeat an erasure by itself. The application keeps each receipt's id with
//! its keys, and a receipt stays listed until the application has repeated it.

use concur_base::helpers::pluralise;
use concur_base::wire_struct;
use std::collections::BTreeMap;
use time::OffsetDateTime;

/// The first feature level at which the directory records backups' ids, their removals, and undone erasures.
pub const RECEIPT_LEVEL: u32 = 7;

/// The number of receipts in one line of a message.
const LINE_RECEIPTS_MAX: usize = 8;

/// The erasures that a namespace may lack since it was restored or recovered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UndoneErasures {
    /// The known erasures, by the ids of their receipts.
    pub receipts: BTreeMap<u64, UndoneErasure>,
    /// The erasures that no surviving audit log has.
    pub unknown: Option<UnknownErasures>,
    /// The receipts that were repeated here and are still open, each with whether the repetition found a key.
    pub(crate) repetitions: BTreeMap<u64, bool>,
    /// Whether an operator has accepted the gap. `concur status` then omits it, but its receipts stay open.
    pub(crate) is_accepted: bool,
}

/// How to repeat one erasure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct UndoneErasure {
    /// The highest revision of a key that may have returned. A key with a higher one was written later, and must stay.
    pub revision: u64,
    /// Whether it removed only history. Its repetition must delete no key, because a restore may have undone a move.
    pub is_history_only: bool,
}

/// A period whose erasures are in no surviving audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnknownErasures {
    /// Its start, in milliseconds since 1970.
    pub since_ms: u64,
    /// The highest revision of a key that may have returned; 0 if that is unknown.
    pub revision: u64,
}

impl UndoneErasures {
    /// Whether nothing is left to repeat.
    pub fn is_empty(&self) -> bool {
        self.receipts.is_empty() && self.unknown.is_none()
    }

    /// Adds a receipt. If two audit logs disagree, its repetition deletes keys, but spares all that either log spares.
    pub fn add(&mut self, id: u64, erasure: UndoneErasure) {
        let listed = self.receipts.entry(id).or_insert(erasure);
        listed.revision = listed.revision.min(erasure.revision);
        listed.is_history_only &= erasure.is_history_only;
    }

    /// The lines that name every receipt, for the plan of a restore or a recovery.
    pub fn warnings(&self, namespace: &str) -> Vec<String> {
        let ids = Vec::from_iter(self.receipts.keys().copied());
        let mut lines = Vec::from_iter(self.describe_receipts(namespace));
        for chunk in ids.chunks(LINE_RECEIPTS_MAX).skip(1) {
            lines.push(format!("further receipts of {namespace}: {}", join_ids(chunk)));
        }
        lines.extend(self.describe_unknown(namespace));
        lines
    }

    /// One line that names the first few receipts.
    pub(crate) fn summary(&self, namespace: &str) -> String {
        let sentences = self.describe_receipts(namespace).into_iter().chain(self.describe_unknown(namespace));
        Vec::from_iter(sentences).join("; ")
    }

    fn describe_receipts(&self, namespace: &str) -> Option<String> {
        if self.receipts.is_empty() {
            return None;
        }

        let named = Vec::from_iter(self.receipts.keys().copied().take(LINE_RECEIPTS_MAX));
        let count = pluralise(self.receipts.len(), "later erasure");
        let rest = match self.receipts.len() - named.len() {
            0 => String::new(),
            unnamed_count => format!(" and {unnamed_count} more"),
        };
        Some(format!("{namespace} may again have the keys of {count}: {}{rest}", join_ids(&named)))
    }

    fn describe_unknown(&self, namespace: &str) -> Option<String> {
        let since = format_utc(self.unknown?.since_ms);
        Some(format!("the erasures in {namespace} after {since} are unknown, and their keys may have returned"))
    }
}

impl UnknownErasures {
    /// The erasures after a time, in a state with this revision.
    pub fn new(since_ms: u64, revision: u64) -> Self {
        Self { since_ms, revision }
    }
}

/// A time for people, such as "2026-01-31 12:00 UTC". Zero stands for a time that was not recorded.
pub fn format_utc(time_ms: u64) -> String {
    match OffsetDateTime::from_unix_timestamp((time_ms / 1000).cast_signed()) {
        Ok(time) if time_ms > 0 => format!("{} {:02}:{:02} UTC", time.date(), time.hour(), time.minute()),
        _ => "an unknown date".into(),
    }
}

fn join_ids(ids: &[u64]) -> String {
    Vec::from_iter(ids.iter().map(|id| format!("{id:x}"))).join(", ")
}

wire_struct!(UndoneErasures { receipts, unknown, repetitions, is_accepted });
wire_struct!(UndoneErasure { revision, is_history_only });
wire_struct!(UnknownErasures { since_ms, revision });
