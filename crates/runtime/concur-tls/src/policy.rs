//! The allowed TLS versions and cipher suites.

use crate::TlsError;

/// A TLS version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// TLS 1.2.
    V12,
    /// TLS 1.3.
    V13,
}

impl Version {
    /// Parses `TLS1.2` or `TLS1.3`.
    pub fn from_name(text: &str) -> Option<Self> {
        match text {
            "TLS1.2" => Some(Self::V12),
            "TLS1.3" => Some(Self::V13),
            _ => None,
        }
    }

    /// Returns `TLS1.2` or `TLS1.3`.
    pub fn name(self) -> &'static str {
        match self {
            Self::V12 => "TLS1.2",
            Self::V13 => "TLS1.3",
        }
    }
}

/// The TLS versions and cipher suites that all listeners and dialers allow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsPolicy {
    /// The cipher suites, by IANA name; if empty, all supported suites. TLS 1.3 suites are restricted only if at least one of them is
    /// listed.
    pub cipher_suites: Vec<String>,
    /// The minimum version.
    pub version_min: Version,
    /// The maximum version.
    pub version_max: Version,
}

impl Default for TlsPolicy {
    fn default() -> Self {
        Self { cipher_suites: Vec::new(), version_min: Version::V12, version_max: Version::V13 }
    }
}

impl TlsPolicy {
    /// Validates the policy.
    ///
    /// # Errors
    ///
    /// Returns [`TlsError::Unknown`] if the version range is empty, a suite is unknown, or no suite remains for the allowed versions.
    pub fn check(&self) -> Result<(), TlsError> {
        if self.version_min > self.version_max {
            let problem =
                format!("the minimum TLS version ({}) is above the maximum ({})", self.version_min.name(), self.version_max.name());
            return Err(TlsError::Unknown { what: problem, known: "TLS1.2 and TLS1.3".into() });
        }
        #[cfg(feature = "connections")]
        self.check_suites()?;
        Ok(())
    }
}
