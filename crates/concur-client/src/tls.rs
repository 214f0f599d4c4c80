//! The TLS settings of a client's connections.
//!
//! [`TlsOptions`] names the certificate files. A [`Dialer`] opens connections with them, and belongs in [`Options`](crate::Options).

// Every name here is a promise to users, so add one only if a public signature or the manual needs it.

pub use concur_tls::{Dialer, InProcessEndpoint, TlsError, TlsOptions, TlsPolicy, Version};
