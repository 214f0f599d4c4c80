//! Warnings about the quorums that result from a change.

use crate::exit::{MessageKind, print_message};
use concur_core::Phase;
use concur_peers::{Change, Configuration};
use concur_proto::concur::v1::GroupStatus;

/// Warns if a committed change has left a namespace with fragile custom quorums, or has added a region to quorums by region.
pub(super) fn warn_about_result(group: &GroupStatus, before: &Configuration, change: &Change, after: &Configuration) {
    let namespace = &group.namespace;
    let warn = |text: String| print_message(MessageKind::Warning, &text);
    if let Change::Add { newcomer, .. } | Change::Replace { newcomer, .. } = change
        && group.quorums_by_region
        && !newcomer.region.is_empty()
        && before.members.iter().all(|member| !member.region.eq_ignore_ascii_case(&newcomer.region))
    {
        warn(format!("`{}` is a new region of {namespace}, and counts towards its quorums like the others", newcomer.region));
    }
    let by_region = if let Change::Quorums { by_region, .. } = change { *by_region } else { group.quorums_by_region };
    let Some(strategy) = concur::find(&after.strategy).filter(|_| by_region || after.counts.is_some()) else { return };
    let quorums = Configuration { quorums_by_region: by_region, ..after.clone() }.quorums(&strategy);
    if quorums.voters.len() > 1 && quorums.size(Phase::Accept) == 1 {
        warn(format!("one voter of {namespace} commits a write alone, so the write is lost with that voter's disk"));
    }
    if quorums.voters.len() > 2 && quorums.tolerated_failures() == 0 {
        warn(format!("with its quorums, the failure of one voter can stop {namespace}: see `concur quorums show`"));
    }
}
