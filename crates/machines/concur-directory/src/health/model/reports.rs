//! Findings as they travel in reports. A later release's report may have causes that this one does not know, and passes on unchanged.

use crate::health::finding::{Cause, Finding, Remedy, Severity};
use concur_proto::concur::admin::v1 as pb;

/// Reads a finding of the administration service.
pub trait ReportedFinding {
    /// Its cause, if this release knows it.
    fn known_cause(&self) -> Option<Cause>;

    /// Whether it is more than a warning.
    fn is_error(&self) -> bool;

    /// `warning`, `error` or `critical`.
    fn severity_name(&self) -> String;

    /// Its message, followed by its remedy.
    fn text(&self) -> String;
}

impl ReportedFinding for pb::Finding {
    fn known_cause(&self) -> Option<Cause> {
        Cause::from_name(&self.cause)
    }

    fn is_error(&self) -> bool {
        self.severity > pb::Severity::Warning as i32
    }

    fn severity_name(&self) -> String {
        self.severity().as_str_name().trim_start_matches("SEVERITY_").to_lowercase()
    }

    fn text(&self) -> String {
        self.remedy.iter().fold(self.message.clone(), |message, remedy| format!("{message}; {}", remedy.description))
    }
}

impl From<Finding> for pb::Finding {
    fn from(Finding { cause, node, namespace, message, remedy }: Finding) -> Self {
        let severity = match cause.severity() {
            Severity::Warning => pb::Severity::Warning,
            Severity::Error => pb::Severity::Error,
            Severity::Critical => pb::Severity::Critical,
        };
        Self { cause: cause.as_str().into(), severity: severity as i32, node, namespace, message, remedy: remedy.map(Into::into) }
    }
}

impl From<Remedy> for pb::Remedy {
    fn from(Remedy { description, command, condition, is_destructive }: Remedy) -> Self {
        Self { description, command, condition, is_destructive }
    }
}

pub(super) fn has_cause(findings: &[pb::Finding], cause: Cause) -> bool {
    findings.iter().any(|finding| finding.cause == cause.as_str())
}
