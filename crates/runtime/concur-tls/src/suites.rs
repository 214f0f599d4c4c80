//! Selects the cipher suites that a policy allows.

use crate::{TlsError, TlsPolicy, Version, crypto};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{ProtocolVersion, SupportedCipherSuite, SupportedProtocolVersion};
use std::sync::{Mutex, PoisonError};

/// The suites that Go's `crypto/tls` has and rustls lacks. Lists written for etcd often name them, so they are ignored rather than
/// rejected.
const UNSUPPORTED_SUITES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// Returns the IANA name of a suite.
fn iana_name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}

/// Whether `text` names the suite. Go omits the hash from the two ChaCha20 names.
fn has_name(suite: &SupportedCipherSuite, text: &str) -> bool {
    let name = iana_name(suite);
    name == text || (text.ends_with("CHACHA20_POLY1305") && name.strip_suffix("_SHA256") == Some(text))
}

fn is_tls13(suite: &SupportedCipherSuite) -> bool {
    suite.version().version == ProtocolVersion::TLSv1_3
}

impl TlsPolicy {
    /// Checks that every listed suite is known to Go, and that a supported suite remains for an allowed version.
    pub(crate) fn check_suites(&self) -> Result<(), TlsError> {
        let supported_suites = aws_lc_rs::ALL_CIPHER_SUITES;
        let error = |what: String, filter: fn(&SupportedCipherSuite) -> bool| {
            let known = supported_suites.iter().filter(|suite| filter(suite)).map(iana_name).collect::<Vec<_>>().join(", ");
            Err(TlsError::Unknown { what, known })
        };
        let is_known = |text: &str| UNSUPPORTED_SUITES.contains(&text) || supported_suites.iter().any(|suite| has_name(suite, text));
        if let Some(unknown_suite) = self.cipher_suites.iter().find(|text| !is_known(text)) {
            return error(format!("unknown cipher suite `{unknown_suite}`"), |_| true);
        }
        if self.version_min == Version::V13 && !self.cipher_suites.is_empty() && !self.restricts_tls13() {
            return error("only TLS 1.3 is allowed, and the cipher suite list has no suite for it".into(), is_tls13);
        }
        if self.version_max == Version::V12 && self.suites().all(|suite| is_tls13(&suite)) {
            return error("only TLS 1.2 is allowed, and the cipher suite list has no supported suite for it".into(), |suite| {
                !is_tls13(suite)
            });
        }
        Ok(())
    }

    /// Logs the listed suites that are ignored. A node's listeners and its dialer share one list, so a repeated warning is dropped.
    pub(crate) fn warn_about_unsupported_suites(&self) {
        static LAST_WARNING: Mutex<String> = Mutex::new(String::new());
        let Some(warning) = self.unsupported_suites_warning() else { return };
        let mut last_warning = LAST_WARNING.lock().unwrap_or_else(PoisonError::into_inner);
        if *last_warning != warning {
            tracing::warn!("{warning}");
            *last_warning = warning;
        }
    }

    fn unsupported_suites_warning(&self) -> Option<String> {
        let ignored_suites: Vec<_> =
            self.cipher_suites.iter().map(String::as_str).filter(|text| UNSUPPORTED_SUITES.contains(text)).collect();
        let consequence = if self.suites().all(|suite| is_tls13(&suite)) {
            "No suite for TLS 1.2 remains, so only TLS 1.3 is available"
        } else {
            "A client that offers only these cannot connect"
        };
        (!ignored_suites.is_empty())
            .then(|| format!("warning[C069]: ignoring unsupported cipher suites: {}. {consequence}", ignored_suites.join(", ")))
    }

    /// Whether any TLS 1.3 suite is listed.
    fn restricts_tls13(&self) -> bool {
        let tls13_suites = aws_lc_rs::ALL_CIPHER_SUITES.iter().filter(|suite| is_tls13(suite));
        tls13_suites.into_iter().any(|suite| self.cipher_suites.iter().any(|text| has_name(suite, text)))
    }

    fn suites(&self) -> impl Iterator<Item = SupportedCipherSuite> {
        let is_listed = |suite: &SupportedCipherSuite| self.cipher_suites.iter().any(|text| has_name(suite, text));
        let restricts_tls13 = self.restricts_tls13();
        let is_enabled =
            move |suite: &&SupportedCipherSuite| self.cipher_suites.is_empty() || is_listed(suite) || (is_tls13(suite) && !restricts_tls13);
        aws_lc_rs::ALL_CIPHER_SUITES.iter().filter(is_enabled).copied()
    }

    pub(crate) fn provider(&self) -> CryptoProvider {
        CryptoProvider { cipher_suites: self.suites().collect(), ..crypto::crypto_provider() }
    }

    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let all_versions = [(Version::V13, &rustls::version::TLS13), (Version::V12, &rustls::version::TLS12)];
        all_versions
            .into_iter()
            .filter(|(version, _)| (self.version_min..=self.version_max).contains(version))
            .map(|(_, protocol)| protocol)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CBC: &str = "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA";
    const GCM: &str = "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384";

    fn policy_with_suites(names: &[&str]) -> TlsPolicy {
        TlsPolicy { cipher_suites: names.iter().map(|name| (*name).to_owned()).collect(), ..TlsPolicy::default() }
    }

    #[test]
    fn suites_that_only_go_has_are_ignored_with_a_warning() {
        let mixed_policy = policy_with_suites(&[&[GCM], &UNSUPPORTED_SUITES[..]].concat());
        mixed_policy.check().unwrap();
        assert_eq!(mixed_policy.suites().filter(|suite| !is_tls13(suite)).map(|suite| iana_name(&suite)).collect::<Vec<_>>(), [GCM]);
        let warning = mixed_policy.unsupported_suites_warning().unwrap();
        assert!(UNSUPPORTED_SUITES.iter().all(|name| warning.contains(name)) && !warning.contains(GCM), "{warning}");
        assert_eq!(policy_with_suites(&[GCM]).unsupported_suites_warning(), None);
    }

    #[test]
    fn a_list_must_leave_a_suite_for_an_allowed_version() {
        crate::Dialer::new(crate::TlsOptions::default(), policy_with_suites(&[CBC]), true).unwrap();
        assert!(policy_with_suites(&[CBC]).unsupported_suites_warning().unwrap().contains("only TLS 1.3"));
        let check_tls12_only = |names: &[&str]| TlsPolicy { version_max: Version::V12, ..policy_with_suites(names) }.check();
        check_tls12_only(&[CBC, GCM]).unwrap();
        check_tls12_only(&[CBC]).unwrap_err();
        check_tls12_only(&["TLS_AES_128_GCM_SHA256"]).unwrap_err();
        TlsPolicy { version_min: Version::V13, ..policy_with_suites(&[CBC]) }.check().unwrap_err();
    }

    #[test]
    fn only_listed_suites_are_enabled() {
        assert_eq!(TlsPolicy::default().suites().count(), aws_lc_rs::ALL_CIPHER_SUITES.len());
        let single_suite_policy = policy_with_suites(&["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]);
        assert!(single_suite_policy.check().is_ok());
        assert_eq!(single_suite_policy.suites().filter(|suite| !is_tls13(suite)).count(), 1);
        assert_eq!(single_suite_policy.suites().filter(is_tls13).count(), 3, "listing TLS 1.2 suites does not restrict TLS 1.3");
        assert_eq!(policy_with_suites(&["TLS_AES_128_GCM_SHA256"]).suites().count(), 1);
        assert!(policy_with_suites(&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"]).check().is_ok(), "Go's name is accepted");
        let error = policy_with_suites(&["TLS_RSA_WITH_RC4_128_MD5"]).check().unwrap_err().to_string();
        assert!(error.contains("C069") && error.contains("RC4") && error.contains("TLS_AES_128_GCM_SHA256"), "{error}");
        let inverted_policy = TlsPolicy { version_min: Version::V13, version_max: Version::V12, ..TlsPolicy::default() };
        assert!(inverted_policy.check().is_err());
        let tls13_only_policy = TlsPolicy { version_min: Version::V13, ..single_suite_policy };
        assert!(tls13_only_policy.check().is_err());
        assert_eq!(TlsPolicy { version_max: Version::V12, ..TlsPolicy::default() }.versions().len(), 1);
    }
}
