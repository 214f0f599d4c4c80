//! The addresses of a node list, in which the scheme, the ports and the name of a node may be omitted.

use crate::{Member, System, TlsOptions};
use std::net::IpAddr;

const PEER_PORT: u16 = 2380;
const HOST_CHARS_MAX: usize = 253;

impl System {
    /// Returns the members with complete addresses, in the order of [`members`](Self::members).
    ///
    /// In a [node list](Self::node_list), the peer port is 2380 by default, and the client port is the one below it. An address without a
    /// scheme uses TLS if its listener has a certificate. An invalid address is returned empty.
    pub fn addressed_members(&self) -> Vec<Member> {
        let mut members = self.members.clone();
        if !self.node_list {
            return members;
        }

        for member in &mut members {
            member.peer = complete_peer_address(&member.peer, &self.security.peer).unwrap_or_default();
            member.client = complete_client_address(&member.client, &member.peer, &self.security.client).unwrap_or_default();
        }
        members
    }

    /// Whether no member has an address that other machines can reach.
    pub(crate) fn is_on_loopback(&self) -> bool {
        let is_local = |address: &String| address.is_empty() || is_loopback_host(address);
        self.addressed_members().iter().all(|member| is_local(&member.peer) && is_local(&member.client))
    }
}

/// Completes `HOST`, `HOST:PORT` or a URL. Returns `None` if other nodes could not dial it, or if no port is left below it.
pub(crate) fn complete_peer_address(text: &str, tls: &TlsOptions) -> Option<String> {
    complete_address(text, tls, PEER_PORT).filter(|address| split_host_port(address).1 >= 2)
}

/// Completes a client address, or derives it from the complete peer address if `text` is empty.
pub(crate) fn complete_client_address(text: &str, peer: &str, tls: &TlsOptions) -> Option<String> {
    let (peer_host, peer_port) = split_host_port(peer);
    let text = if text.is_empty() { peer_host } else { text };
    complete_address(text, tls, peer_port.saturating_sub(1))
}

fn complete_address(text: &str, tls: &TlsOptions, default_port: u16) -> Option<String> {
    let text = text.trim().trim_end_matches('/');
    let has_certificate = tls.has_certificate() || tls.auto;
    let scheme = if has_certificate && !text.contains("://") { concur_tls::HTTPS } else { "" };
    let has_port = concur_tls::host_port(text).rsplit(']').next().is_some_and(|end| end.contains(':'));
    let port = if has_port { String::new() } else { format!(":{default_port}") };
    let address = concur_tls::address(&format!("{scheme}{text}{port}"));

    let (host, port) = split_host_port(&address);
    let is_valid_host = match parse_ip(host) {
        Some(ip) => !ip.is_unspecified() && ip.is_ipv6() == host.starts_with('['),
        None => (1..=HOST_CHARS_MAX).contains(&host.len()) && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)),
    };
    if !is_valid_host || port == 0 || text.starts_with("unix://") || text.starts_with("unixs://") {
        return None;
    }

    // With TLS, the host name must match the certificate.
    Some(if concur_tls::is_tls(&address) { address } else { address.replace("localhost:", "127.0.0.1:") })
}

/// The name of a node that has only a peer address.
pub(crate) fn default_node_name(peer: &str) -> Option<String> {
    let address = complete_peer_address(peer, &TlsOptions::default())?;
    Some(first_label(split_host_port(&address).0).to_owned())
}

/// The first label of a host name, or a whole IP address.
pub(crate) fn first_label(host: &str) -> &str {
    host.split_once('.').filter(|_| parse_ip(host).is_none()).map_or(host, |(label, _)| label)
}

/// The host and the port, which is 0 if there is none.
pub(crate) fn split_host_port(address: &str) -> (&str, u16) {
    let (host, port) = concur_tls::host_port(address).rsplit_once(':').unwrap_or_default();
    (host, port.parse().unwrap_or(0))
}

pub(crate) fn is_loopback_host(address: &str) -> bool {
    concur_tls::is_loopback(address) || split_host_port(address).0.eq_ignore_ascii_case("localhost")
}

pub(crate) fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}
