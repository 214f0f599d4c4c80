//! A [`Fault`] is a finding of `concur status` that means lost service. A rollout compares them before and after each step.

use super::consent::Consent;
use concur::apply;
use concur_directory::health::{Cause, ReportedFinding};
use concur_directory::{DIRECTORY_NAME, keyspace_of_shard};
use concur_proto::concur::admin::v1::{Finding, Severity};

/// The number of faults that a message lists.
const LISTED_FAULTS_MAX: usize = 5;

#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    /// The name of the node or the namespace.
    pub(super) subject: String,
    /// The finding's message and remedy.
    pub(super) text: String,
}

/// It is coarser than a finding's cause, which may change while one fault lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    /// A node takes no part in the cluster, or cannot write.
    Node,
    /// A namespace has reached its quota.
    Full,
    /// A namespace rejects requests for another reason.
    Outage,
}

/// The faults among these findings. Nodes that have left the file do not count, because the rollout stops them.
pub(super) fn find_faults(findings: &[Finding], is_member: impl Fn(&str) -> bool) -> Vec<Fault> {
    let mut faults = Vec::new();
    for finding in findings {
        let (kind, subject) = match finding.known_cause() {
            Some(Cause::QuotaExceeded) => (FaultKind::Full, &finding.namespace),
            _ if finding.severity() == Severity::Critical => (FaultKind::Outage, &finding.namespace),
            Some(cause) if disables_node(cause) && is_member(&finding.node) => (FaultKind::Node, &finding.node),
            _ => continue,
        };
        // A finding about missing shards names no namespace.
        let subject = if subject.is_empty() { DIRECTORY_NAME } else { subject.as_str() };
        faults.push(Fault { kind, subject: subject.into(), text: finding.text() });
    }
    faults
}

/// The faults as indented lines, each after a line break.
pub(super) fn list_faults(faults: &[&Fault]) -> String {
    let mut text: String = faults.iter().take(LISTED_FAULTS_MAX).map(|fault| format!("\n  {}", fault.text)).collect();
    if faults.len() > LISTED_FAULTS_MAX {
        text += &format!("\n  and {} more, which `concur status` shows", faults.len() - LISTED_FAULTS_MAX);
    }
    text
}

impl Fault {
    pub(super) fn is_among(&self, faults: &[Self]) -> bool {
        faults.iter().any(|other| other.kind == self.kind && other.subject == self.subject)
    }

    /// Whether the operator has consented to the quota that the namespace exceeds.
    pub(super) fn is_intended(&self, consents: &[Consent]) -> bool {
        let owners = [Some(self.subject.as_str()), keyspace_of_shard(&self.subject)];
        let has_consent = |owner: &str| consents.contains(&Consent::Apply(apply::Consent::Clients(owner.into())));
        self.kind == FaultKind::Full && owners.into_iter().flatten().any(has_consent)
    }
}

fn disables_node(cause: Cause) -> bool {
    let is_excluded = matches!(cause, Cause::NodeCutOff | Cause::OtherHistory | Cause::Diverged | Cause::ThreadStalled);
    is_excluded || cause.is_absence() || cause.is_storage_fault() || cause.stops_service()
}
