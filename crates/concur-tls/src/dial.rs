//! The side of whoever connects.

use crate::files::Kept;
use crate::trust::Trust;
use crate::verify::{AllowedNames, Anyone, Servers};
use crate::{Rules, Stream, TlsError, TlsOptions, listen};
use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ConfigBuilder, WantsVerifier};
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tower_service::Service;

/// Connects: to `https://` by TLS, to whatever else in the clear. The default one trusts the operating system's authorities and shows no
/// certificate.
#[derive(Debug, Clone, Default)]
pub struct Dialer(Option<Arc<Settings>>);

impl Dialer {
    /// One that trusts the authorities of `options` and shows its certificate. With `auto` and no authorities, or with
    /// `skip_verification`, it takes any server.
    pub fn new(options: TlsOptions, rules: Rules, skip_verification: bool) -> Result<Self, TlsError> {
        rules.check()?;
        rules.warn_of_unsupported_suites();
        Ok(Self(Some(Arc::new(Settings::new(options, rules, skip_verification)?))))
    }

    /// What tonic's endpoints connect with.
    pub fn connector(&self) -> Connector {
        Connector(self.clone(), None)
    }

    /// A connector that [dials](Self::dial) this address, whatever URI it is given.
    pub fn connector_to(&self, address: &str) -> Connector {
        Connector(self.clone(), Some(address.to_owned()))
    }

    /// Connects to `host:port` or `unix:PATH`, with `https://` before it for TLS.
    pub async fn dial(&self, address: &str) -> io::Result<Stream> {
        let Some(path) = crate::unix_path(address) else {
            return self.clone().connect(crate::url(address).parse().map_err(io::Error::other)?).await;
        };
        // A connected socket is read and written by the same calls, whatever its kind.
        let socket = OwnedFd::from(UnixStream::connect(path).await?.into_std()?);
        let stream = TcpStream::from_std(socket.into())?;
        if !crate::is_tls(address) {
            return Ok(Stream::Plain(stream));
        }
        // etcd names its sockets `HOST:PORT`, and verifies that host.
        let file = path.rsplit('/').next().unwrap_or(path);
        self.clone().handshake(file.split_once(':').map_or("localhost", |(host, _)| host).to_owned(), stream).await
    }

    async fn connect(self, to: Uri) -> io::Result<Stream> {
        let host = to.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let secure = to.scheme_str() == Some("https");
        let port = to.port_u16().unwrap_or(if secure { 443 } else { 80 });
        let stream = TcpStream::connect((host.as_str(), port)).await?;
        stream.set_nodelay(true)?;
        if secure { self.handshake(host, stream).await } else { Ok(Stream::Plain(stream)) }
    }

    async fn handshake(self, host: String, stream: TcpStream) -> io::Result<Stream> {
        let configuration = tokio::task::spawn_blocking(move || self.configuration()).await.map_err(io::Error::other)??;
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        let stream = TlsConnector::from(Arc::new(configuration)).connect(name, stream).await?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    /// The configuration for one handshake, from the current files. May block on them.
    pub(crate) fn configuration(&self) -> io::Result<ClientConfig> {
        match &self.0 {
            Some(settings) => Ok(settings.configuration()),
            None => Ok(Settings::new(TlsOptions::default(), Rules::default(), false).map_err(io::Error::other)?.configuration()),
        }
    }
}

/// Connects to the URIs that it is given.
#[derive(Debug, Clone)]
pub struct Connector(Dialer, Option<String>);

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Stream>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let Self(dialer, address) = self.clone();
        Box::pin(async move {
            match address {
                Some(address) => dialer.dial(&address).await,
                None => dialer.connect(to).await,
            }
            .map(TokioIo::new)
        })
    }
}

/// A dialer's settings. The CA file reloads separately from the certificate, so that a broken key pair cannot keep a CA trusted.
#[derive(Debug)]
struct Settings {
    builder: ConfigBuilder<ClientConfig, WantsVerifier>,
    /// `None` skips verification.
    trust: Option<Kept<Trust>>,
    allowed: AllowedNames,
    certificate: Option<Kept<SingleCertAndKey>>,
}

impl Settings {
    fn new(options: TlsOptions, rules: Rules, skip_verification: bool) -> Result<Self, TlsError> {
        let builder = ClientConfig::builder_with_provider(rules.provider()).with_protocol_versions(&rules.versions());
        let builder = builder.map_err(|error| TlsError::Unknown { what: error.to_string(), known: "TLS1.2 and TLS1.3".into() })?;
        let allowed = AllowedNames::new(&options);
        let skip = skip_verification || (options.auto && options.trusted_ca_file.as_os_str().is_empty());
        let trust = (!skip).then(|| Trust::watch(options.trusted_ca_file)).transpose()?;
        let pairs = [[options.client_cert_file, options.client_key_file], [options.cert_file, options.key_file]];
        let pair = pairs.into_iter().find(|pair| pair.iter().any(|file| !file.as_os_str().is_empty()));
        let certificate = pair.map(|pair| Kept::new(pair.to_vec(), move || Ok(listen::pair(&pair[0], &pair[1], &rules)?.into())));
        Ok(Self { builder, trust, allowed, certificate: certificate.transpose()? })
    }

    fn configuration(&self) -> ClientConfig {
        let algorithms = self.builder.crypto_provider().signature_verification_algorithms;
        let verifier: Arc<dyn ServerCertVerifier> = match &self.trust {
            Some(trust) => Arc::new(Servers { trust: trust.get(), allowed: self.allowed.clone(), algorithms }),
            None => Arc::new(Anyone { algorithms }),
        };
        let builder = self.builder.clone().dangerous().with_custom_certificate_verifier(verifier);
        let mut configuration = match &self.certificate {
            Some(certificate) => builder.with_client_cert_resolver(certificate.get()),
            None => builder.with_no_client_auth(),
        };
        configuration.alpn_protocols = vec![b"h2".to_vec()];
        // rustls does not verify the server of a resumed session. etcd's dialers do not resume either.
        configuration.resumption = Resumption::disabled();
        configuration
    }
}
