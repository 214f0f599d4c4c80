//! [`MockBucket`] is a storage server on loopback whose responses come from a test's function.

use crate::providers::open_with;
use crate::retry::RetryLimits;
use concur_backup::BackupStorage;
use concur_testkit::{CERTIFICATES, free_address};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Retries at once, and never gives up within a test.
pub(crate) const FAST_RETRIES: RetryLimits = RetryLimits {
    attempt_timeout: Duration::from_secs(60),
    first_response_wait: Duration::from_secs(60),
    outage_max: Duration::from_secs(60),
    backoff_max: Duration::from_millis(1),
};

#[derive(Clone)]
pub(crate) struct Request {
    /// Such as `PUT /bucket/key?uploads= HTTP/1.1`.
    pub(crate) line: String,
    /// The names are in lower case.
    pub(crate) headers: BTreeMap<String, String>,
    /// The number of earlier requests with the same line.
    pub(crate) repetition: usize,
}

/// The bytes that the server sends, and its next step.
pub(crate) enum Response {
    Close(String),
    /// Keeps the connection open until the client leaves.
    Stall(String),
}

impl Response {
    pub(crate) fn new(status: u16, body: &str) -> Self {
        Self::Close(head(status, body.len(), "") + body)
    }

    pub(crate) fn error(status: u16, code: &str) -> Self {
        Self::new(status, &format!("<Error><Code>{code}</Code><Message>A reason.</Message><Token>secret</Token></Error>"))
    }
}

pub(crate) fn head(status: u16, body_bytes: usize, more_headers: &str) -> String {
    format!("HTTP/1.1 {status} Status\r\nContent-Length: {body_bytes}\r\nETag: \"tag\"\r\nConnection: close\r\n{more_headers}\r\n")
}

pub(crate) struct MockBucket {
    endpoint: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl MockBucket {
    pub(crate) fn start(respond: fn(&Request) -> Response) -> Self {
        Self::listen(None, respond)
    }

    /// Its certificate is signed by `ca.pem` in [`CERTIFICATES`].
    pub(crate) fn start_with_tls(certificate_name: &str, respond: fn(&Request) -> Response) -> Self {
        let certificate = CertificateDer::from_pem_file(format!("{CERTIFICATES}/{certificate_name}.crt")).unwrap();
        let key = PrivateKeyDer::from_pem_file(format!("{CERTIFICATES}/{certificate_name}.key")).unwrap();

        let builder = ServerConfig::builder_with_provider(concur_tls::crypto_provider().into());
        let config = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth().with_single_cert(vec![certificate], key);
        Self::listen(Some(config.unwrap().into()), respond)
    }

    fn listen(tls: Option<Arc<ServerConfig>>, respond: fn(&Request) -> Response) -> Self {
        let address = free_address();
        let listener = TcpListener::bind(&address).unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let bucket = Self { endpoint: format!("{scheme}://{address}"), requests: Arc::default() };

        let requests = bucket.requests.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let tls = tls.clone();
                let requests = requests.clone();
                std::thread::spawn(move || match tls {
                    Some(config) => serve(StreamOwned::new(ServerConnection::new(config).unwrap(), socket), &requests, respond),
                    None => serve(socket, &requests, respond),
                });
            }
        });
        bucket
    }

    pub(crate) fn open(&self, limits: RetryLimits, more_variables: &[(&str, &str)]) -> Arc<dyn BackupStorage> {
        open_endpoint(&self.endpoint, limits, more_variables)
    }

    /// The explicit key and base URL keep the client away from Google's servers and from metadata services.
    pub(crate) fn open_as_google(&self) -> Arc<dyn BackupStorage> {
        let key = serde_json::json!({
            "private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true, "gcs_base_url": self.endpoint,
        });
        self.open_as("gs", "GOOGLE", &[("SERVICE_ACCOUNT_KEY", &key.to_string())])
    }

    /// The explicit key and endpoint keep the client away from Azure's servers and from metadata services.
    pub(crate) fn open_as_azure(&self) -> Arc<dyn BackupStorage> {
        let settings = [("STORAGE_ACCOUNT_NAME", "account"), ("STORAGE_ACCOUNT_KEY", "a2V5"), ("STORAGE_ENDPOINT", &self.endpoint)];
        self.open_as("az", "AZURE", &settings)
    }

    fn open_as(&self, scheme: &str, prefix: &str, settings: &[(&str, &str)]) -> Arc<dyn BackupStorage> {
        let transport = [("ALLOW_HTTP", "true"), ("PROXY_URL", &self.endpoint), ("PROXY_EXCLUDES", "127.0.0.1")];
        let variables = transport.iter().chain(settings).map(|(name, value)| (format!("{prefix}_{name}"), value.to_string()));
        open_with(&format!("{scheme}://bucket/series"), false, &Vec::from_iter(variables), FAST_RETRIES).unwrap()
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }
}

/// The explicit keys keep the client away from metadata services, and the proxy settings override those of the environment.
pub(crate) fn open_endpoint(endpoint: &str, limits: RetryLimits, more_variables: &[(&str, &str)]) -> Arc<dyn BackupStorage> {
    let variables = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "key"),
        ("AWS_PROXY_URL", endpoint),
        ("AWS_PROXY_EXCLUDES", "127.0.0.1"),
    ];
    let variables = variables.iter().chain(more_variables).map(|(name, value)| (name.to_string(), value.to_string()));
    open_with("s3://bucket/series", false, &Vec::from_iter(variables), limits).unwrap()
}

fn serve(socket: impl Read + Write, requests: &Mutex<Vec<Request>>, respond: fn(&Request) -> Response) -> io::Result<()> {
    let mut socket = BufReader::new(socket);
    let mut lines = socket.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let Some(line) = lines.next() else { return Ok(()) };
    let headers: BTreeMap<String, String> =
        lines.filter_map(|line| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.into()))).collect();

    let body_bytes = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
    io::copy(&mut socket.by_ref().take(body_bytes), &mut io::sink())?;

    let mut requests = requests.lock().unwrap();
    let repetition = requests.iter().filter(|earlier| earlier.line == line).count();
    let request = Request { line, headers, repetition };
    let response = respond(&request);
    requests.push(request);
    drop(requests);

    let (Response::Close(text) | Response::Stall(text)) = &response;
    socket.get_mut().write_all(text.as_bytes())?;
    socket.get_mut().flush()?;
    if let Response::Stall(_) = response {
        io::copy(&mut socket, &mut io::sink())?;
    }
    Ok(())
}
