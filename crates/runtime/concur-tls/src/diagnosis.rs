//! Probes that find out what listens at an address. They send nothing but a TLS handshake.

use crate::{ConnectCause, ConnectFailure, Dialer, HTTPS, TlsOptions, TlsPolicy, host_port, timeout_after_lookup};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

/// A server sends its alert three round trips after the start of a connection.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the server at an address presents any certificate, or sends a TLS alert. The caller stays anonymous.
pub async fn speaks_tls(address: &str, time_max: Duration) -> bool {
    let Ok(anonymous) = Dialer::new(TlsOptions::default(), TlsPolicy::default(), true) else { return false };
    match timeout_after_lookup(address, time_max, anonymous.dial(&format!("{HTTPS}{}", host_port(address)))).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => ConnectFailure::of(&error).cause.is_from_tls_server(),
        Err(_) => false,
    }
}

/// Connects again to a server that has failed a connection, and returns the fault if it finds one.
///
/// A TLS 1.3 server rejects a certificate only after the caller's handshake has ended. A caller that writes at once, or that uses no TLS at
/// all, sees only a broken pipe.
pub async fn diagnose(dialer: &Dialer, address: &str) -> Option<ConnectFailure> {
    let probe = async {
        let mut stream = match dialer.dial(address).await {
            Ok(stream) => stream,
            Err(error) => return Some(ConnectFailure::of(&error)),
        };
        if crate::is_tls(address) {
            let failure = ConnectFailure::of(&stream.read_u8().await.err()?);
            return failure.cause.is_tls().then_some(failure);
        }

        drop(stream);
        speaks_tls(address, DIAGNOSIS_TIMEOUT).await.then(|| ConnectFailure::new(ConnectCause::NeedsTls, "the port needs TLS"))
    };
    timeout(DIAGNOSIS_TIMEOUT, probe).await.ok()?
}
