//! The TLS settings of a client's connections.
//!
//! [`TlsOptions`] names the certificate files. A [`Dialer`] opens connections with them, and belongs in [`Options`](crate::Options).

// Every name here is a promise to users, so add one only if a public signature or the manual needs it.
// The hidden names keep released programs and Concur's own programs compiling.

pub use concur_tls::{
    CertificateSummary, Connector, Dialer, InProcessEndpoint, LoadedCertificates, LocalMember, Stream, TlsError, TlsOptions, TlsPolicy,
    Validity, Version,
};

#[doc(hidden)]
pub use concur_tls::{
    CertificateDer, ClientName, ConnectCause, ConnectFailure, HANDSHAKES_MAX, HTTPS, LISTED_CAS_MAX, PrivateKeyDer, Rules, ServerTls,
    address, await_first_lookup, certificates, connect_tcp, diagnose, host_port, is_loopback, is_tls, lookup_failure, private_key,
    public_key, self_signed, speaks_tls, start_lookup, timeout_after_lookup, unix_path, url, verify_node_certificate,
};
