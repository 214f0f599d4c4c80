//! Finds a node's name and addresses in a list that is the same on every machine.

use super::{NodeList, refusal};
use crate::system::node_address::{
    complete_client_address, complete_peer_address, first_label, is_loopback_host, parse_ip, split_host_port,
};
use crate::{Member, RunError, ServeOptions, System, TlsOptions};
use concur_node::NodeError;
use std::collections::BTreeMap;
use std::net::{Ipv6Addr, UdpSocket};

impl NodeList {
    /// Parses entries of the form `HOST`, `HOST:PORT` or `NAME=URL` into [`nodes`](Self::nodes). An entry without a scheme uses TLS if
    /// `peer_tls` has a certificate.
    ///
    /// # Errors
    ///
    /// Fails if other nodes could not dial an entry, or if two entries have the same name.
    pub fn parse_nodes(entries: &[String], peer_tls: &TlsOptions) -> Result<BTreeMap<String, String>, NodeError> {
        let invalid = |reason: String| refusal("--nodes", reason.into());
        let mut nodes = BTreeMap::new();
        for entry in entries {
            let (name, url) = entry.trim().split_once('=').map_or((None, entry.trim()), |(name, url)| (Some(name), url));
            let is_bare_ipv6 = url.parse::<Ipv6Addr>().is_ok();
            if is_bare_ipv6 || (name.is_none() && concur_tls::host_port(url).starts_with('[')) {
                return Err(invalid(format!("the IPv6 address in {entry:?} needs a name and brackets; write it as NAME=[ADDRESS]")));
            }

            let Some(address) = complete_peer_address(url, peer_tls) else {
                return Err(invalid(format!("other nodes cannot dial {entry:?}; expected HOST, HOST:PORT or NAME=URL")));
            };
            let name = name.unwrap_or(first_label(split_host_port(&address).0)).to_owned();
            if nodes.insert(name.clone(), address).is_some() {
                return Err(invalid(format!("two entries have the name {name:?}; write them as NAME=HOST")));
            }
        }
        Ok(nodes)
    }

    /// Returns the node that `name` means, which may be its name or its host. Without a name, it is the node whose data is in the data
    /// directory, or whose entry has this machine's host name or address. A retiring node is found only in its data directory.
    ///
    /// If `options` has no listen addresses, it gets those of the node.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::NoSuchMember`] if the node is not listed and has no data, and [`RunError::Node`] if its data cannot be read.
    pub fn own_member(&self, system: &System, name: Option<&str>, options: &mut ServeOptions) -> Result<Member, RunError> {
        let (name, peer) = self.find_own_entry(system, name, options)?;
        let listed_member = system.members.iter().find(|member| system.node_list && member.name == name);

        let stated_client = listed_member.map_or("", |member| member.client.as_str());
        let listener_client = client_of_listeners(&peer, &options.listen_client).filter(|_| stated_client.is_empty());
        let client = listener_client.or_else(|| complete_client_address(stated_client, &peer, &system.security.client)).unwrap_or_default();

        for (listeners, address) in [(&mut options.listen_peer, &peer), (&mut options.listen_client, &client)] {
            if listeners.is_empty() && !address.is_empty() {
                listeners.push(listen_address(address));
            }
        }

        let advertised_client = options.advertise_client.iter().find(|address| concur_tls::unix_path(address).is_none());
        let region = listed_member.map(|member| member.region.clone()).unwrap_or_default();
        Ok(Member { region, ..Member::new(name, peer, advertised_client.cloned().unwrap_or(client)) })
    }

    /// Returns the node's name and peer address.
    fn find_own_entry(&self, system: &System, name: Option<&str>, options: &ServeOptions) -> Result<(String, String), RunError> {
        let guess = match name {
            Some(name) => self.find_by_name_or_host(name).unwrap_or_else(|| name.into()),
            None => self.guess_own_name(),
        };
        let data_dir = options.data_dir.clone().unwrap_or_else(|| Self::default_data_dir(system, &guess));
        let stored = Self::stored_member(&data_dir).map_err(|error| RunError::Node { name: guess.clone(), error })?;

        let is_meant = |stored: &&Member| name.is_none_or(|name| name.eq_ignore_ascii_case(split_host_port(&stored.peer).0));
        let name = stored.as_ref().filter(is_meant).map_or(guess, |stored| stored.name.clone());
        let name = self.find_by_name(&name).unwrap_or(name);
        match self.nodes.get(&name).cloned().or(stored.map(|stored| stored.peer)) {
            Some(peer) => Ok((name, peer)),
            None => Err(RunError::NoSuchMember { name, members: Vec::from_iter(self.nodes.keys().map(String::as_str)).join(", ") }),
        }
    }

    fn guess_own_name(&self) -> String {
        let host = host_name();
        let label = first_label(&host);
        let is_local = |host: &str| parse_ip(host).is_some_and(|ip| UdpSocket::bind((ip, 0)).is_ok());

        let by_host_name = self.find_by_name_or_host(&host).or_else(|| self.find_by_name_or_host(label));
        by_host_name.or_else(|| self.find_only(is_local)).unwrap_or_else(|| label.into())
    }

    fn find_by_name(&self, text: &str) -> Option<String> {
        let spellings = self.nodes.keys().filter(|name| name.eq_ignore_ascii_case(text));
        spellings.max_by_key(|name| *name == text).cloned()
    }

    fn find_by_name_or_host(&self, text: &str) -> Option<String> {
        let has_host = |host: &str| host.eq_ignore_ascii_case(text) || first_label(host).eq_ignore_ascii_case(text);
        self.find_by_name(text).or_else(|| self.find_only(has_host))
    }

    /// The name of the only node whose host matches.
    fn find_only(&self, matches: impl Fn(&str) -> bool) -> Option<String> {
        let mut names = self.nodes.iter().filter(|(_, address)| matches(split_host_port(address).0)).map(|(name, _)| name.clone());
        names.next().filter(|_| names.next().is_none())
    }
}

/// The listed host, with the port of the first client listener.
fn client_of_listeners(peer: &str, listeners: &[String]) -> Option<String> {
    let tcp_listeners = listeners.iter().filter(|address| concur_tls::unix_path(address).is_none());
    let listener = tcp_listeners.min_by_key(|address| concur_tls::is_loopback(address))?;
    if concur_tls::is_loopback(listener) && !is_loopback_host(peer) {
        return Some(listener.clone());
    }
    Some(with_host(listener, split_host_port(peer).0))
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
    name.unwrap_or_default().trim().to_owned()
}

/// A node listens on all interfaces, because its host name may not resolve yet, or may resolve to a loopback address on the host itself.
fn listen_address(address: &str) -> String {
    if is_loopback_host(address) { address.into() } else { with_host(address, "0.0.0.0") }
}

fn with_host(address: &str, host: &str) -> String {
    format!("{}{host}:{}", if concur_tls::is_tls(address) { concur_tls::HTTPS } else { "" }, split_host_port(address).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_get_default_names_ports_and_schemes() {
        let tls = TlsOptions { auto: true, ..TlsOptions::default() };
        let parse = |list: &str| NodeList::parse_nodes(&Vec::from_iter(list.split(',').map(String::from)), &tls).ok();
        for (entry, name, address, listen) in [
            ("db-0.db.test", "db-0", "https://db-0.db.test:2380", "https://0.0.0.0:2380"),
            ("192.0.2.7:7000", "192.0.2.7", "https://192.0.2.7:7000", "https://0.0.0.0:7000"),
            ("a=http://db.test/", "a", "db.test:2380", "0.0.0.0:2380"),
            ("a=LocalHost", "a", "https://LocalHost:2380", "https://LocalHost:2380"),
            ("a=[::1]", "a", "https://[::1]:2380", "https://[::1]:2380"),
        ] {
            assert_eq!(parse(entry), Some([(name.into(), address.into())].into()));
            assert_eq!(listen_address(address), listen);
        }
        for list in ["a,,b", "db.x.test,db.y.test", "0.0.0.0", "a:0", "a:x", "a b", "a=unix:///a", "a=ftp://a", "a=::1:2380"] {
            assert_eq!(parse(list), None, "{list}");
        }
    }
}
