//! `CertificateWatch` reports the certificates that a node has loaded, their expiry, and the files that it could not load again.

use concur_directory::finding::{Cause, Finding};
use concur_proto::concur::admin::v1 as pb;
use concur_tls::{CertificateSummary, Dialer, LoadedCertificates, ServerTls, Validity};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::Mutex as AsyncMutex;

const WARNING_PERIOD_MAX_S: u64 = 14 * 24 * 3600;
/// Short-lived certificates are usually renewed with a third of their life left, so the warning covers only the last fifth.
const LIFETIME_PER_WARNING_PERIOD: u64 = 5;
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The validity of the `client` and the `peer` certificate.
pub(crate) type Validities = BTreeMap<&'static str, Validity>;

#[derive(Debug, Default)]
pub(crate) struct CertificateReport {
    pub(crate) validities: Validities,
    pub(crate) loaded: Vec<pb::LoadedCertificates>,
    /// Whether a client's certificate can log in at this node.
    pub(crate) identifies_clients: bool,
    reload_errors: Vec<String>,
}

impl CertificateReport {
    pub(crate) fn findings(&self, now: SystemTime) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.validities.iter().filter_map(|(usage, validity)| expiry_finding(usage, validity, now)));
        for error in &self.reload_errors {
            findings
                .push(Finding::new(Cause::RestartAtRisk, format!("it keeps its previous TLS files, and would not start again: {error}")));
        }
        findings
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct CertificateWatch {
    listeners: Arc<Mutex<BTreeMap<&'static str, Arc<ServerTls>>>>,
    /// A hung file system must block only one thread.
    read_lock: Arc<AsyncMutex<()>>,
}

impl CertificateWatch {
    pub(crate) fn add_listener(&self, usage: &'static str, tls: Arc<ServerTls>) {
        self.listeners.lock().unwrap_or_else(PoisonError::into_inner).insert(usage, tls);
    }

    /// Reloads the files that have changed, as the next handshake would.
    pub(crate) async fn read(&self, peer_dialer: &Dialer) -> CertificateReport {
        let listeners = self.listeners.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if listeners.is_empty() {
            return CertificateReport::default();
        }

        let read = async {
            let (guard, dialer) = (self.read_lock.clone().lock_owned().await, peer_dialer.clone());
            let task = tokio::task::spawn_blocking(move || {
                let _guard = guard;
                let validities = listeners.iter().filter_map(|(&usage, tls)| Some((usage, shortest_validity(usage, tls, &dialer)?)));
                let reload_errors = listeners.values().filter_map(|tls| tls.reload_error());
                let loaded = loaded_certificates(&listeners, &dialer);
                let identifies_clients = listeners.get("client").is_some_and(|tls| tls.authenticates_clients());
                CertificateReport { validities: validities.collect(), loaded, identifies_clients, reload_errors: reload_errors.collect() }
            });
            task.await.unwrap_or_default()
        };
        tokio::time::timeout(READ_TIMEOUT, read).await.unwrap_or_default()
    }
}

fn loaded_certificates(listeners: &BTreeMap<&'static str, Arc<ServerTls>>, peer_dialer: &Dialer) -> Vec<pb::LoadedCertificates> {
    let mut loaded = Vec::new();
    for (usage, listener) in listeners {
        loaded.push(loaded_to_proto(usage, listener.loaded_certificates()));
    }
    if listeners.contains_key("peer")
        && let Some(certificates) = peer_dialer.loaded_certificates()
    {
        loaded.push(loaded_to_proto("dialer", certificates));
    }
    loaded
}

fn loaded_to_proto(usage: &str, certificates: LoadedCertificates) -> pb::LoadedCertificates {
    pb::LoadedCertificates {
        usage: usage.into(),
        presented: certificates.presented.map(summary_to_proto),
        trusted: certificates.trusted.into_iter().map(summary_to_proto).collect(),
        reload_error: certificates.reload_error.unwrap_or_default(),
    }
}

fn summary_to_proto(summary: CertificateSummary) -> pb::Certificate {
    pb::Certificate {
        subject: summary.subject,
        issuer: summary.issuer,
        fingerprint: summary.fingerprint,
        not_before_s: summary.validity.not_before_s,
        not_after_s: summary.validity.not_after_s,
    }
}

fn shortest_validity(usage: &str, listener: &ServerTls, peer_dialer: &Dialer) -> Option<Validity> {
    let when_dialling = if usage == "peer" { peer_dialer.validity() } else { None };
    listener.validity().into_iter().chain(when_dialling).min_by_key(|validity| validity.not_after_s)
}

fn expiry_finding(usage: &str, validity: &Validity, now: SystemTime) -> Option<Finding> {
    let now_s = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let lifetime_s = validity.not_after_s.saturating_sub(validity.not_before_s);
    let warning_period_s = (lifetime_s / LIFETIME_PER_WARNING_PERIOD).min(WARNING_PERIOD_MAX_S);

    let (subject, date) = (format!("its {usage} certificate, or a CA that issued it,"), validity.end_date());
    let finding = match validity.not_after_s.checked_sub(now_s) {
        None => Finding::new(Cause::CertificateExpired, format!("{subject} expired on {date}, so new connections fail")),
        Some(left_s) if left_s < warning_period_s => Finding::new(Cause::CertificateExpiring, format!("{subject} expires on {date}")),
        Some(_) => return None,
    };
    Some(finding.with_advice("replace the files, which needs no restart; `concur cert renew DIR` issues new ones"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_period_depends_on_the_lifetime() {
        let (expiring, expired) = (Some(Cause::CertificateExpiring), Some(Cause::CertificateExpired));
        for (lifetime_h, age_h, cause) in
            [(24, 17, None), (24, 20, expiring), (24, 25, expired), (8760, 8400, None), (8760, 8500, expiring)]
        {
            let validity = Validity { not_before_s: 0, not_after_s: lifetime_h * 3600 };
            let finding = expiry_finding("peer", &validity, UNIX_EPOCH + Duration::from_secs(age_h * 3600));
            assert_eq!(finding.map(|finding| finding.cause), cause, "{age_h} of {lifetime_h} h");
        }
    }
}
