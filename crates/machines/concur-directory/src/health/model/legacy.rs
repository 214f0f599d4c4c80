//! Adapters for earlier releases, whose nodes report only texts and whose clients read problems instead of findings.

use super::reports::ReportedFinding;
use crate::health::alarms::{DIVERGED_ALARM, divergence_alarm};
use crate::health::finding::{Cause, Finding};
use concur_proto::concur::admin::v1::problem::Kind;
use concur_proto::concur::admin::v1::{self as pb, NodeStatus, Problem};

pub(super) const SCRUB_ERROR_PREFIX: &str = "cannot scrub: ";

/// Adds a finding for each of a replica's warnings that has none.
pub fn classify_warnings(namespace: &str, warnings: &[String], findings: &mut Vec<pb::Finding>) {
    for warning in unclassified(warnings, findings) {
        let cause = match divergence_alarm(warning) {
            Some(DIVERGED_ALARM) => Cause::Diverged,
            Some(_) => Cause::Inconsistent,
            None if warning.contains("% of its quota") => Cause::QuotaLow,
            None => Cause::OtherWarning,
        };
        findings.push(Finding::new(cause, warning).in_namespace(namespace).into());
    }
}

/// Adds a finding for each text of a report that has none.
pub(super) fn classify_texts(node: &mut NodeStatus) {
    for error in unclassified(&node.errors, &node.findings) {
        let cause = if error.starts_with(SCRUB_ERROR_PREFIX) { Cause::ScrubFailed } else { Cause::OtherError };
        node.findings.push(Finding::new(cause, error).into());
    }
    for replica in &mut node.replicas {
        classify_warnings(&replica.namespace, &replica.warnings, &mut replica.findings);
    }
}

fn unclassified<'a>(texts: &'a [String], findings: &[pb::Finding]) -> Vec<&'a String> {
    texts.iter().filter(|&text| findings.iter().all(|finding| finding.message != *text && finding.text() != *text)).collect()
}

pub(super) fn to_problem(finding: &pb::Finding) -> Problem {
    let kind = match finding.known_cause().unwrap_or(Cause::OtherWarning) {
        Cause::DataLost => Kind::DataLost,
        cause if cause.is_outage() => Kind::NoQuorum,
        Cause::Corrupt | Cause::Diverged | Cause::Inconsistent => Kind::Corrupt,
        Cause::QuotaExceeded => Kind::QuotaExceeded,
        Cause::MoveBlocked => Kind::MoveBlocked,
        Cause::OutsideRule => Kind::OutsideRule,
        Cause::QuotaLow => Kind::QuotaLow,
        Cause::MoveWaiting => Kind::MoveWaiting,
        Cause::Open => Kind::Open,
        Cause::ClusterOpen => Kind::ClusterOpen,
        Cause::CopiedRootHash => Kind::CopiedRootHash,
        _ => Kind::Other,
    };
    Problem { kind: kind as i32, is_error: finding.is_error(), message: finding.text() }
}

/// A silent node has one finding, but a problem in each namespace in which it votes.
pub(super) fn unreachable_voter(name: &str) -> Problem {
    Problem { kind: Kind::VoterUnreachable as i32, is_error: false, message: format!("its voter {name} is unreachable") }
}
