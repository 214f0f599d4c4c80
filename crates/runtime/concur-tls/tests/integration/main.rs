//! Integration tests of TLS listeners and clients.

mod chains;
mod common;
mod etcd_compatibility;
mod tls;
