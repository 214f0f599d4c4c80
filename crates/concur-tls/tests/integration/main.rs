//! Integration tests of TLS listeners and clients.

mod as_etcd;
mod common;
mod tls;
