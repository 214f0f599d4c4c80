//! Warnings about the result of a change.

use super::group_view::GroupView;
use crate::admin::connection::connector::Connector;
use concur::membership::{Change, Configuration};
use concur_base::Phase;

/// Warns if a committed change has left a namespace with writes on a single disk, or has added a region to quorums by region.
pub(super) fn warn_about_quorums(connector: &Connector, view: &GroupView, change: &Change, after: &Configuration) {
    let GroupView { group, configuration: before } = view;
    let namespace = &group.namespace;
    let warn = |text: String| connector.warn(&text);
    if let Change::Add { newcomer, .. } | Change::Replace { newcomer, .. } = change
        && group.quorums_by_region
        && !newcomer.region.is_empty()
        && before.members.iter().all(|member| !member.region.eq_ignore_ascii_case(&newcomer.region))
    {
        warn(format!("`{}` is a new region of {namespace}, and counts towards its quorums like the others", newcomer.region));
    }
    let Some(strategy) = concur::find(&after.strategy).filter(|_| after.quorums_by_region || after.counts.is_some()) else { return };
    let quorums = after.quorums(&strategy);
    if quorums.voters.len() > 1 && quorums.size(Phase::Accept) == 1 {
        warn(format!("one voter of {namespace} commits a write alone, so the write is lost with that voter's disk"));
    }
}
