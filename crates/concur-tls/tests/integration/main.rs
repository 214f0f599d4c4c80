//! Integration tests of TLS listeners and clients.

mod as_etcd;
mod chains;
mod common;
mod tls;
