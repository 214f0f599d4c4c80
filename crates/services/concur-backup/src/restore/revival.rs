//! A restore that would serve erased keys again needs a consent, which names their namespace or keyspace.

use concur_directory::{RestoreGap, keyspace_of_shard};
use std::collections::BTreeSet;

/// The number of receipts that a refusal names.
const NAMED_RECEIPTS_MAX: usize = 8;

/// The refusal of a restore that would undo erasures.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "nothing was restored, because it would serve erased keys again (receipts {}). Restore a later backup, or pass --revive-erased {}, \
     and repeat the erasures before clients return",
    describe_receipts(receipts),
    Vec::from_iter(names.iter().cloned()).join(",")
)]
#[non_exhaustive]
pub struct UnconfirmedRevival {
    /// The namespaces and keyspaces that the consent lacks.
    pub names: BTreeSet<String>,
    /// The ids of the erasures that it would undo there.
    pub receipts: BTreeSet<u64>,
}

impl UnconfirmedRevival {
    /// Checks that `consent` names every namespace that a known erasure's keys return to, or its keyspace. The erasures that no audit log
    /// has need none, because every restore after the loss of a cluster has such a period.
    ///
    /// # Errors
    ///
    /// Lists the others.
    pub fn check(gaps: &[RestoreGap], consent: &BTreeSet<String>) -> Result<(), Self> {
        let mut refusal = Self { names: BTreeSet::new(), receipts: BTreeSet::new() };
        for gap in gaps {
            let Some(erasures) = gap.erasures().filter(|erasures| !erasures.receipts.is_empty()) else { continue };
            let name = keyspace_of_shard(&gap.namespace).unwrap_or(&gap.namespace);
            if !consent.contains(name) && !consent.contains(&gap.namespace) {
                refusal.names.insert(name.into());
                refusal.receipts.extend(erasures.receipts.keys());
            }
        }
        if refusal.names.is_empty() { Ok(()) } else { Err(refusal) }
    }
}

fn describe_receipts(ids: &BTreeSet<u64>) -> String {
    let named = Vec::from_iter(ids.iter().take(NAMED_RECEIPTS_MAX).map(|id| format!("{id:x}"))).join(", ");
    match ids.len().saturating_sub(NAMED_RECEIPTS_MAX) {
        0 => named,
        unnamed_count => format!("{named} and {unnamed_count} more"),
    }
}
