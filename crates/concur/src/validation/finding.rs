//! Diagnostics for a system's configuration. A *finding* is one error or warning: a code, a location, the problem, its consequence and a
//! fix.

use concur_base::Remedy;
use concur_base::helpers::with_remedy;
use serde::Serialize;
use std::fmt;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The system cannot run.
    Error,
    /// The system can run, but the setting is probably unintended.
    Warning,
}

/// A location in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[non_exhaustive]
pub struct Location {
    /// The line number, starting at 1.
    pub line: usize,
    /// The column in characters, starting at 1.
    pub column: usize,
}

/// An error or warning about a system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The diagnostic code; see [`explain`](crate::explain()).
    pub code: &'static str,
    /// The severity.
    pub severity: Severity,
    /// The path of the field, such as `members[2].weight`.
    pub field: String,
    /// The location of the field, if the system was read from a file.
    pub place: Option<Location>,
    /// The problem.
    pub what: String,
    /// Why the problem matters.
    pub why: String,
    /// How to fix the problem.
    #[serde(rename = "do")]
    pub fix: String,
}

/// The error for a system that cannot run. It holds all findings, including warnings.
#[derive(Clone, PartialEq, Eq, Serialize)]
pub struct ValidationError {
    /// The findings, in file order.
    pub findings: Vec<Finding>,
}

concur_base::debug_as_display!(ValidationError);

impl Finding {
    pub(crate) fn error(
        code: &'static str,
        field: impl Into<String>,
        what: String,
        why: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        debug_assert!(crate::explain(code).is_some(), "{code} has no explanation");
        let (field, why, fix) = (field.into(), why.into(), fix.into());
        Self { code, severity: Severity::Error, field, place: None, what, why, fix }
    }

    pub(crate) fn warning(
        code: &'static str,
        field: impl Into<String>,
        what: String,
        why: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Warning, ..Self::error(code, field, what, why, fix) }
    }

    /// Returns whether this finding prevents the system from running.
    pub fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }

    /// How a program follows the [`fix`](Self::fix), if that names a table of a file or a command. A finding with a place in a file has
    /// no remedy, because it is fixed there.
    pub fn remedy(&self) -> Option<Remedy> {
        if self.place.is_some() {
            return None;
        }
        match (self.code, self.field.as_str()) {
            ("C014", _) => Some(Remedy::DescribeRegion),
            ("C034", _) => Some(Remedy::AddLinks),
            ("C060", _) => Some(Remedy::SecureListeners),
            ("C091", "system.node_list") => Some(Remedy::RestoreNodeList),
            ("C096", _) => Some(Remedy::UseNodeList),
            ("C097", _) => Some(Remedy::ExportSystem),
            _ => None,
        }
    }
}

impl ValidationError {
    /// The first remedy of a finding that is an error.
    pub fn remedy(&self) -> Option<Remedy> {
        self.findings.iter().filter(|finding| finding.is_error()).find_map(Finding::remedy)
    }

    /// Its text without the remedies in Rust, as the command line prints it.
    pub fn message(&self) -> String {
        Vec::from_iter(self.findings.iter().map(Finding::to_string)).join("\n")
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Error => "error",
            Self::Warning => "warning",
        })
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}[{}]", self.severity, self.code)?;
        match self.place {
            Some(location) => write!(f, " at {}:{} ({})", location.line, location.column, self.field)?,
            None => write!(f, " in {}", self.field)?,
        }
        write!(f, ": {}\n  why: {}\n  do:  {}", self.what, self.why, self.fix)
    }
}

impl fmt::Display for ValidationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, finding) in self.findings.iter().enumerate() {
            if i > 0 {
                f.write_str("\n")?;
            }
            f.write_str(&with_remedy(finding, finding.remedy()))?;
        }
        Ok(())
    }
}

impl std::error::Error for ValidationError {}
