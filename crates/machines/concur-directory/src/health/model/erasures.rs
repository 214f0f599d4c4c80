//! The rule for erasures that have missed their deadlines.

use crate::ClusterView;
use crate::health::finding::{Cause, Finding};
use crate::keyspace::shard_names::join_namespaces;
use std::collections::BTreeMap;

/// One finding for each reason, since one stopped node delays all its namespaces.
pub(super) fn assess(view: &ClusterView) -> impl Iterator<Item = Finding> {
    let mut names_by_reason = BTreeMap::<String, Vec<&str>>::new();
    for backlog in view.erasure_backlogs.iter().filter(|backlog| backlog.is_overdue) {
        names_by_reason.entry(backlog.wait_reason(view)).or_default().push(&backlog.namespace);
    }
    names_by_reason.into_iter().map(|(reason, names)| {
        let message = format!("erasures in {} have missed their deadline: {reason}", join_namespaces(names));
        Finding::new(Cause::ErasureOverdue, message).with_advice("`concur where` lists their receipts; they finish once the cause is fixed")
    })
}
