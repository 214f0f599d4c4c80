//! `Trust` holds the trusted certificates and verifies chains against them by the rules of Go's `crypto/x509`, which etcd uses.
//!
//! webpki builds the candidate chains, and [`chain`] applies the rules that webpki lacks to each. One valid chain is enough, so an
//! expired root does no harm beside its renewal. Go also accepts more than webpki: a leaf that is itself trusted needs no signature,
//! a leaf may be a CA or of version 1 ([`Restated`]), and `anyExtendedKeyUsage` allows every usage.
//!
//! Host names and revocation are checked in `verify`.

use crate::files::Kept;
use crate::restate::Restated;
use crate::x509::{self, Certificate};
use crate::{TlsError, chain, files, inspect};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::{CertificateError, DistinguishedName, Error, ExtendedKeyPurpose, OtherError, RootCertStore};
use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage, VerifiedPath};

/// The certificates of a chain that are looked at to say why it is refused: strangers send as many as they like.
const EXPLAINED_MAX: usize = 8;

/// The trusted certificates. All fields list them in the same order.
#[derive(Debug)]
pub(crate) struct Trust {
    anchors: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
    /// The subjects, which a listener sends to its clients.
    subjects: Vec<DistinguishedName>,
}

impl Trust {
    /// Those of a file, or the operating system's.
    pub(crate) fn read(file: &Path) -> Result<Self, TlsError> {
        let mut trust = Self { anchors: RootCertStore::empty(), certificates: Vec::new(), subjects: Vec::new() };
        if file.as_os_str().is_empty() {
            let loaded = rustls_native_certs::load_native_certs();
            // A system's collection has some that nobody reads any more.
            loaded.certs.into_iter().for_each(|certificate| drop(trust.add(certificate)));
            if trust.certificates.is_empty() {
                let why = loaded.errors.first().map_or("none were found".into(), ToString::to_string);
                return Err(TlsError::NoAuthorities { flag: "--trusted-ca-file, --peer-trusted-ca-file or --cacert", why });
            }
            return Ok(trust);
        }
        for certificate in files::certificates("authority's certificate", file)? {
            trust.add(certificate).map_err(|error| TlsError::Unusable { path: file.into(), why: error.to_string() })?;
        }
        Ok(trust)
    }

    /// Reads a file now, and again whenever it changes.
    pub(crate) fn watch(file: PathBuf) -> Result<Kept<Self>, TlsError> {
        Kept::new(vec![file.clone()], move || Self::read(&file))
    }

    fn add(&mut self, certificate: CertificateDer<'static>) -> Result<(), Error> {
        let mut read = RootCertStore::empty();
        read.add(certificate.clone())?;
        self.subjects.extend(read.subjects());
        self.anchors.extend(read.roots);
        self.certificates.push(certificate);
        Ok(())
    }

    /// The names of those trusted.
    pub(crate) fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    /// Refuses a certificate that does not count for a usage now: it is neither trusted itself, nor does it lead to an authority by way of
    /// the `others` that came with it.
    pub(crate) fn verify(
        &self,
        shown: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<(), Error> {
        let restated = Restated::of(shown);
        let certificate = EndEntityCert::try_from(restated.certificate()).map_err(told)?;
        if let Some(why) = inspect::weak_key(shown) {
            return Err(refused(why));
        }
        let leaf = Certificate::decode(shown).map_err(|reason| refused(format!("the certificate {reason}")))?;
        chain::check_critical_extensions(&leaf).map_err(|reason| refused(format!("the certificate `{}` {reason}", leaf.name())))?;
        // Go ends the handshake at a malformed certificate, even if no chain needs it.
        let intermediates: Result<Vec<_>, _> = others.iter().map(|der| Certificate::decode(der)).collect();
        let intermediates = intermediates.map_err(|reason| refused(format!("a certificate in the chain {reason}")))?;
        if self.certificates.iter().any(|trusted| trusted == shown) {
            return check_pinned(&leaf, now, &usage).map_err(told);
        }
        // webpki's errors cannot carry a message, so the first reason is stored here.
        let refusal = OnceCell::new();
        let check_path = |path: &VerifiedPath<'_>| {
            let mut decoded = vec![&leaf];
            for intermediate in path.intermediate_certificates() {
                let index = others.iter().position(|der| *der == intermediate.der()).ok_or(webpki::Error::UnknownIssuer)?;
                decoded.push(&intermediates[index]);
            }
            // By address: a root and its renewal are equal as anchors.
            let index = self.anchors.roots.iter().position(|anchor| std::ptr::eq(anchor, path.anchor()));
            let root = Certificate::decode(&self.certificates[index.ok_or(webpki::Error::UnknownIssuer)?]);
            let root = root.map_err(|reason| format!("the trusted CA certificate {reason}"));
            root.and_then(|root| chain::check(&decoded, &root, now, &usage)).map_err(|reason| {
                refusal.get_or_init(|| reason);
                webpki::Error::UnknownIssuer
            })
        };
        let checks: Vec<_> = algorithms.all.iter().map(|algorithm| restated.checked_by(*algorithm)).collect();
        let checks: Vec<&dyn SignatureVerificationAlgorithm> = checks.iter().map(|check| check as _).collect();
        let verified = certificate.verify_for_usage(&checks, &self.anchors.roots, others, now, For(usage), None, Some(&check_path));
        let Err(error) = verified else { return Ok(()) };
        Err(refusal.into_inner().or_else(|| self.explain(&error, shown, others)).map_or_else(|| told(error), refused))
    }

    /// Why a chain that looks right does not lead to an authority.
    fn explain(&self, error: &webpki::Error, shown: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Option<String> {
        use webpki::Error as Said;
        let chain: Vec<_> = std::iter::once(shown).chain(others).take(EXPLAINED_MAX).collect();
        let issuers: Vec<_> = chain.iter().filter_map(|one| inspect::issuer(one)).collect();
        let signed = |subject: &DistinguishedName| issuers.iter().any(|issuer| issuer.as_slice() == subject.as_ref());
        let signers = self.certificates.iter().zip(&self.subjects).filter(|(_, subject)| signed(subject)).map(|(signer, _)| signer);
        match error {
            Said::InvalidSignatureForPublicKey
            | Said::UnsupportedSignatureAlgorithmContext(_)
            | Said::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
                let old = chain.iter().find_map(|one| inspect::weak_signature(one));
                old.or_else(|| chain.iter().copied().chain(signers).find_map(inspect::weak_key))
            }
            _ => None,
        }
    }
}

/// Checks the dates and the extended key usage of a leaf that is itself trusted.
fn check_pinned(leaf: &Certificate, now: UnixTime, usage: &KeyUsage) -> Result<(), webpki::Error> {
    let [not_before, not_after] = [leaf.not_before_secs, leaf.not_after_secs].map(Duration::from_secs).map(UnixTime::since_unix_epoch);
    if now < not_before {
        return Err(webpki::Error::CertNotValidYet { time: now, not_before });
    }
    if now > not_after {
        return Err(webpki::Error::CertExpired { time: now, not_after });
    }
    check_usage(usage, leaf.extended_key_usages.iter().map(|usage| x509::arcs(usage)).collect())
}

/// What a certificate must be for, if it says what it is for.
struct For(KeyUsage);

impl ExtendedKeyUsageValidator for For {
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let usages: Result<Vec<_>, _> = usages.map(|usage| usage.map(|usage| usage.to_decoded_oid())).collect();
        check_usage(&self.0, usages?)
    }
}

fn check_usage(usage: &KeyUsage, present: Vec<Vec<usize>>) -> Result<(), webpki::Error> {
    if chain::allows_usage(&present, usage) {
        return Ok(());
    }
    let context = webpki::RequiredEkuNotFoundContext { required: *usage, present };
    Err(webpki::Error::RequiredEkuNotFoundContext(context))
}

/// A refusal in words.
pub(crate) fn refused(why: String) -> Error {
    CertificateError::Other(OtherError(Arc::new(Refused(why)))).into()
}

/// Why a certificate is not taken.
struct Refused(String);

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// rustls shows the reasons that it does not know this way.
impl std::fmt::Debug for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refused {}

/// What webpki says, as rustls says it: the other side is sent an alert accordingly.
fn told(error: webpki::Error) -> Error {
    use webpki::Error as Said;
    match error {
        Said::BadDer | Said::BadDerTime | Said::TrailingData(_) => CertificateError::BadEncoding,
        Said::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        Said::CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before },
        Said::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Said::UnknownIssuer => CertificateError::UnknownIssuer,
        Said::RequiredEkuNotFoundContext(context) => CertificateError::InvalidPurposeContext {
            required: purpose(context.required.oid_values().collect()),
            presented: context.present.into_iter().map(purpose).collect(),
        },
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
    .into()
}

fn purpose(usage: Vec<usize>) -> ExtendedKeyPurpose {
    match usage.as_slice() {
        KeyUsage::CLIENT_AUTH_REPR => ExtendedKeyPurpose::ClientAuth,
        KeyUsage::SERVER_AUTH_REPR => ExtendedKeyPurpose::ServerAuth,
        _ => ExtendedKeyPurpose::Other(usage),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A listener or dialer cannot load such a certificate as its own, so the integration tests cannot present it.
    #[test]
    fn a_leaf_with_an_unknown_critical_extension_is_refused_even_if_pinned() {
        let mut extension = rcgen::CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
        extension.set_criticality(true);
        let mut parameters = rcgen::CertificateParams::default();
        parameters.custom_extensions.push(extension);
        let leaf = parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let mut trust = Trust { anchors: RootCertStore::empty(), certificates: Vec::new(), subjects: Vec::new() };
        trust.add(leaf.der().clone()).unwrap();
        let algorithms = crate::crypto::provider().signature_verification_algorithms;
        let refusal = trust.verify(leaf.der(), &[], UnixTime::now(), KeyUsage::client_auth(), algorithms).unwrap_err();
        assert!(refusal.to_string().contains("CriticalExtension"), "{refusal}");
    }

    #[test]
    fn what_is_too_old_is_refused_in_words() {
        let file = |name: &str| Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/certificates").join(name);
        let trust = Trust::read(&file("authority.pem")).expect("an authority");
        let algorithms = crate::crypto::provider().signature_verification_algorithms;
        for (name, parts) in
            [("short-key.crt", ["CN=short-key", "1024 bits", "2048"]), ("old-hash.crt", ["CN=old-hash", "SHA-1", "SHA-256"])]
        {
            let shown = files::certificates("certificate", &file(name)).expect("a certificate").remove(0);
            let refusal = trust.verify(&shown, &[], UnixTime::now(), KeyUsage::client_auth(), algorithms).expect_err(name);
            assert!(parts.iter().all(|part| refusal.to_string().contains(part)), "{refusal}");
        }
    }
}
