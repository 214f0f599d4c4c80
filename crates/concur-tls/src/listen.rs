//! A listener's side.

use crate::files::{self, Kept};
use crate::revoked::Revoked;
use crate::trust::Trust;
use crate::verify::{AllowedNames, Callers};
use crate::{ClientName, Rules, Stream, TlsError, TlsOptions, inspect, pem};
use rustls::server::{NoServerSessionStorage, ServerSessionMemoryCache};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ConfigBuilder, InconsistentKeys, OtherError, ServerConfig, WantsVerifier};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

/// How long a caller may take to agree on keys.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);

/// Handshakes under way at one listener; callers beyond that are cut.
const HANDSHAKES_MAX: usize = 512;

/// The sessions that a listener stores for resumption; the oldest is evicted.
const SESSIONS_MAX: usize = 256;

/// How often callers that were refused are told of in the log.
const TELL_INTERVAL: Duration = Duration::from_millis(200);

/// What a listener shows, and whom it takes.
#[derive(Debug)]
pub struct ServerTls {
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
    identity: Kept<Identity>,
    verification: Option<ClientVerification>,
    /// Whether callers are who their certificates say.
    authenticates: bool,
    under_way: AtomicUsize,
    told: Mutex<Option<Instant>>,
}

/// A listener's certificate and key, and the sessions that were established with them.
struct Identity {
    certificate: Arc<SingleCertAndKey>,
    sessions: Arc<ServerSessionMemoryCache>,
}

/// What client certificates are verified against. Each file reloads separately, so that a broken one cannot delay a revocation.
#[derive(Debug)]
struct ClientVerification {
    trust: Kept<Trust>,
    revoked: Kept<Revoked>,
    allowed: AllowedNames,
}

impl ServerTls {
    /// Reads everything once.
    pub fn new(options: TlsOptions, rules: Rules) -> Result<Self, TlsError> {
        rules.check()?;
        rules.warn_of_unsupported_suites();
        let builder = ServerConfig::builder_with_provider(rules.provider()).with_protocol_versions(&rules.versions());
        let builder = builder.map_err(|error| TlsError::Unknown { what: error.to_string(), known: "TLS1.2 and TLS1.3".into() })?;
        let authenticates = options.client_cert_auth;
        let verification = if authenticates || !options.trusted_ca_file.as_os_str().is_empty() {
            let allowed = AllowedNames::new(&options);
            let trust = Trust::watch(options.trusted_ca_file)?;
            let revoked = Kept::new(vec![options.crl_file.clone()], move || Revoked::read(&options.crl_file))?;
            Some(ClientVerification { trust, revoked, allowed })
        } else {
            None
        };
        let identity = Kept::new(vec![options.cert_file.clone(), options.key_file.clone()], move || {
            let certificate = Arc::new(pair(&options.cert_file, &options.key_file, &rules)?.into());
            Ok(Identity { certificate, sessions: ServerSessionMemoryCache::new(SESSIONS_MAX) })
        })?;
        Ok(Self { builder, identity, verification, authenticates, under_way: AtomicUsize::new(0), told: Mutex::new(None) })
    }

    /// Agrees on keys with a caller, and says who it is if that is proven; nothing if it was refused, which is logged.
    pub async fn accept(self: Arc<Self>, stream: TcpStream, from: SocketAddr) -> Option<(Stream, Option<ClientName>)> {
        let count = self.under_way.fetch_add(1, Ordering::Relaxed);
        let agreed =
            if count < HANDSHAKES_MAX { self.clone().agree(stream).await } else { Err("too many handshakes are under way".into()) };
        self.under_way.fetch_sub(1, Ordering::Relaxed);
        agreed.map_err(|why| self.tell(from, &why)).ok()
    }

    async fn agree(self: Arc<Self>, stream: TcpStream) -> Result<(Stream, Option<ClientName>), String> {
        let own = self.clone();
        let looking = tokio::task::spawn_blocking(move || Arc::new(own.configuration())).await;
        let configuration = looking.map_err(|_| "the node is stopping".to_owned())?;
        let agreeing = TlsAcceptor::from(configuration).accept(stream);
        let agreed = tokio::time::timeout(HANDSHAKE_TIME_MAX, agreeing).await.map_err(|_| "it did not agree on keys in time".to_owned())?;
        let stream = agreed.map_err(|error| said(&error))?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).filter(|_| self.authenticates);
        // Whom the certificate does not name is somebody still, who may do what nobody in particular may.
        let name = shown.map(|shown| ClientName(inspect::common_name(shown).unwrap_or_default().into()));
        Ok((Stream::Tls(Box::new(stream.into())), name))
    }

    /// The configuration for one handshake, from the current files. May block on them.
    pub(crate) fn configuration(&self) -> ServerConfig {
        let builder = match &self.verification {
            Some(ClientVerification { trust, revoked, allowed }) => self.builder.clone().with_client_cert_verifier(Arc::new(Callers {
                trust: trust.get(),
                revoked: revoked.get(),
                allowed: allowed.clone(),
                algorithms: self.builder.crypto_provider().signature_verification_algorithms,
            })),
            None => self.builder.clone().with_no_client_auth(),
        };
        let identity = self.identity.get();
        let mut configuration = builder.with_cert_resolver(identity.certificate.clone());
        configuration.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        if self.verification.is_some() {
            // rustls does not verify the certificate of a resumed session, and renews its tickets, so it could outlive the chain forever.
            configuration.session_storage = Arc::new(NoServerSessionStorage {});
            configuration.send_tls13_tickets = 0;
        } else {
            configuration.session_storage = identity.sessions.clone();
        }
        configuration
    }

    fn tell(&self, from: SocketAddr, why: &str) {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        if told.is_none_or(|at| at.elapsed() >= TELL_INTERVAL) {
            *told = Some(Instant::now());
            tracing::warn!(%from, "a connection was refused: {why}");
        }
    }
}

/// What an error of a handshake means.
fn said(error: &std::io::Error) -> String {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match tls {
        Some(rustls::Error::InvalidMessage(_)) => "it does not speak TLS, and this port does: the address is to begin with https://".into(),
        Some(rustls::Error::NoCertificatesPresented) => {
            "it showed no certificate, and this listener wants one that its authorities signed".into()
        }
        Some(rustls::Error::AlertReceived(alert)) => {
            format!("it refused what this listener shows ({alert:?}): the two trust other authorities, or names differ")
        }
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(why)))) => format!("its certificate is not taken: {why}"),
        _ => error.to_string(),
    }
}

/// A certificate with what signed it, and its key.
pub(crate) fn pair(certificate: &Path, key: &Path, rules: &Rules) -> Result<CertifiedKey, TlsError> {
    let present = match (certificate.as_os_str().is_empty(), key.as_os_str().is_empty()) {
        (true, false) => Some(key),
        (false, true) => Some(certificate),
        _ => None,
    };
    if let Some(present) = present {
        return Err(TlsError::HalfAPair { present: present.display().to_string() });
    }
    let (mut chain, secret) = (files::certificates("certificate", certificate)?, files::key(key)?);
    let signing = rules.provider().key_provider.load_private_key(secret).map_err(|error| mismatch(certificate, key, &error))?;
    // The certificate of the key is shown first, wherever it stands among those that signed it.
    let public = signing.public_key();
    let own = chain.iter().position(|one| public.is_none() || pem::key_of(one) == public);
    let own = own.ok_or_else(|| mismatch(certificate, key, &InconsistentKeys::KeyMismatch.into()))?;
    chain[..=own].rotate_right(1);
    if let Some(why) = inspect::out_of_time(&chain[0], SystemTime::now()) {
        tracing::warn!(
            "warning[C068]: the certificate in {} {why}: whoever verifies it refuses. Replace the file; it is read again without a restart",
            certificate.display()
        );
    }
    drop(public);
    Ok(CertifiedKey::new(chain, signing))
}

fn mismatch(certificate: &Path, key: &Path, error: &rustls::Error) -> TlsError {
    TlsError::KeyMismatch { key: key.into(), certificate: certificate.into(), why: error.to_string() }
}
