//! `concur serve --nodes`: derives a node's name and addresses from a list that is the same on every machine.

use super::addresses::{is_unix_socket, parse_address, parse_addresses};
use super::{ServeArgs, parse_strategy, system_with_overrides};
use crate::exit::{CliResult, ExitStatus, Failure};
use clap::Args;
use concur::{Member, NodeList, ServeOptions, System, TlsOptions};
use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;

const PEER_PORT: u16 = 2380;

#[derive(Debug, Args)]
pub(super) struct NodeListArgs {
    /// All nodes, each as HOST, HOST:PEER-PORT or NAME=URL; they bootstrap, join, rebuild and retire by themselves
    #[arg(long, env = "CONCUR_NODES", value_name = "HOST,…", value_delimiter = ',', conflicts_with_all = ["initial_cluster", "initial_advertise_peer_urls"])]
    pub(super) nodes: Vec<String>,
    /// If the nodes bootstrap a cluster, enable authentication first, with this file's first line as the password of root
    #[arg(long, env = "CONCUR_ROOT_PASSWORD_FILE", requires = "nodes", value_name = "FILE")]
    root_password_file: Option<PathBuf>,
    /// If the nodes bootstrap a cluster, start it as after `concur auth strict on`, with this grace period, such as 5min
    #[arg(long, env = "CONCUR_STRICT_ACCESS", requires = "nodes", value_parser = crate::auth::parse_grace, value_name = "DURATION")]
    strict_access: Option<std::time::Duration>,
    /// If the nodes bootstrap a cluster, start it from these backups
    #[arg(long, env = "CONCUR_RESTORE", requires = "nodes", value_name = "BACKUP,…", value_delimiter = ',')]
    restore: Vec<PathBuf>,
    /// With --restore, accept snapshots from different cuts, which may have partial transactions or make both keyspaces of a copy writable
    #[arg(long, env = "CONCUR_ALLOW_MIXED_CUTS")]
    allow_mixed_cuts: bool,
}

impl ServeArgs {
    /// Returns a system whose only member is this node, and adds the list and the default listen addresses to `options`.
    pub(super) fn resolve_node_list(&self, options: &mut ServeOptions) -> CliResult<(System, String)> {
        let (mut lead, mut name) = (Vec::new(), String::new());
        let mut complete = |system: &mut System| -> CliResult {
            name = self.apply_node_list(system, options)?;
            // It may name other nodes, which validation would reject.
            lead = std::mem::take(&mut system.lead);
            Ok(())
        };
        let system = if let Some(file) = &self.config {
            system_with_overrides(file, complete)?
        } else {
            let mut system =
                System { decision_making: parse_strategy(self.strategy.as_deref())?, data_dir: PathBuf::new(), ..System::default() };
            complete(&mut system)?;
            system
        };
        Ok((System { lead, ..system }, name))
    }

    fn apply_node_list(&self, system: &mut System, options: &mut ServeOptions) -> CliResult<String> {
        self.apply_flags(system)?;
        let NodeListArgs { nodes, root_password_file, strict_access, restore, allow_mixed_cuts } = &self.node_list;
        let nodes = parse_nodes(nodes, scheme_of(&system.security.peer))?;
        let (name, peer) = self.find_own_entry(system, &nodes)?;
        let client = self.client_address(&peer, scheme_of(&system.security.client))?;
        for (listen, address) in [(&mut options.listen_peer, &peer), (&mut options.listen_client, &client)] {
            if listen.is_empty() {
                listen.push(listen_address(address));
            }
        }
        let client = options.advertise_client.iter().find(|address| !is_unix_socket(address)).cloned().unwrap_or(client);
        system.members.push(Member::new(&name, peer, client));
        system.quorum_size = 1;
        let list = NodeList {
            nodes,
            root_password_file: root_password_file.clone(),
            strict_access: *strict_access,
            backups: restore.clone(),
            allow_mixed_cuts: *allow_mixed_cuts,
        };
        list.check(system, options).map_err(|error| Failure::new(ExitStatus::InvalidInput, error.to_string()))?;
        options.node_list = Some(list);
        Ok(name)
    }

    /// Returns this node's name and peer address. A retiring node has them only in its data directory.
    fn find_own_entry(&self, system: &System, nodes: &BTreeMap<String, String>) -> CliResult<(String, String)> {
        let find_name = |text: &str| {
            let spellings = nodes.keys().filter(|name| name.eq_ignore_ascii_case(text));
            spellings.max_by_key(|name| *name == text).cloned()
        };
        let find = |text: &str| {
            let by_host = || find_only(nodes, |host| host.eq_ignore_ascii_case(text) || default_name(host).eq_ignore_ascii_case(text));
            find_name(text).or_else(by_host)
        };
        let is_local = |host: &str| parse_ip(host).is_some_and(|ip| UdpSocket::bind((ip, 0)).is_ok());
        let guess = self.name.as_ref().map(|name| find(name).unwrap_or_else(|| name.clone())).unwrap_or_else(|| {
            let host = host_name();
            let label = default_name(&host);
            find(&host).or_else(|| find(label)).or_else(|| find_only(nodes, is_local)).unwrap_or_else(|| label.into())
        });
        let stored = NodeList::stored_member(&self.data_dir.clone().unwrap_or_else(|| NodeList::default_data_dir(system, &guess)));
        let stored = stored.map_err(|error| Failure::new(ExitStatus::Failure, error.to_string()))?;
        let is_meant = |stored: &&Member| self.name.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(split_address(&stored.peer).0));
        let name = stored.as_ref().filter(is_meant).map_or(guess, |stored| stored.name.clone());
        let name = find_name(&name).unwrap_or(name);
        let peer = nodes.get(&name).cloned().or(stored.map(|stored| stored.peer)).ok_or_else(|| {
            let names = Vec::from_iter(nodes.keys().map(String::as_str)).join(", ");
            usage_error(format!("{name:?} has no data, and is not one of {names}; list it, or choose one of them with --name"))
        })?;
        Ok((name, peer))
    }

    /// The listed host, with the first client listener's port or else the one below the peer port.
    fn client_address(&self, peer: &str, scheme: &str) -> CliResult<String> {
        let ((host, peer_port), listeners) = (split_address(peer), parse_addresses("--listen-client-urls", &self.listen_client_urls)?);
        let tcp_listeners = listeners.iter().filter(|address| !is_unix_socket(address));
        Ok(match tcp_listeners.min_by_key(|address| concur_tls::is_loopback(address)) {
            Some(listener) if concur_tls::is_loopback(listener) && !is_loopback_host(peer) => listener.clone(),
            Some(listener) => with_host(listener, host),
            None => format!("{scheme}{host}:{}", peer_port.saturating_sub(1)),
        })
    }
}

/// Returns the peer address of each name.
fn parse_nodes(entries: &[String], scheme: &str) -> CliResult<BTreeMap<String, String>> {
    let mut nodes = BTreeMap::new();
    for entry in entries {
        let (name, url) = entry.trim().split_once('=').map_or((None, entry.trim()), |(name, url)| (Some(name), url));
        let is_bare_ipv6 = url.parse::<std::net::Ipv6Addr>().is_ok();
        if is_bare_ipv6 || (name.is_none() && concur_tls::host_port(url).starts_with('[')) {
            return Err(usage_error(format!("the IPv6 address in {entry:?} needs a name and brackets; write it as NAME=[ADDRESS]")));
        }
        let scheme = if url.contains("://") { "" } else { scheme };
        let has_port = concur_tls::host_port(url).rsplit(']').next().is_some_and(|end| end.contains(':'));
        let port = if has_port { String::new() } else { format!(":{PEER_PORT}") };
        let address = parse_address("--nodes", &format!("{scheme}{}{port}", url.trim_end_matches('/')))?;
        let (host, port) = split_address(&address);
        let is_host = match parse_ip(host) {
            Some(ip) => !ip.is_unspecified() && ip.is_ipv6() == host.starts_with('['),
            None => host.len() <= 253 && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)),
        };
        if !is_host || port < 2 {
            return Err(usage_error(format!("other nodes cannot dial {entry:?}; expected HOST, HOST:PORT or NAME=URL")));
        }
        let name = name.unwrap_or(default_name(host)).to_owned();
        if nodes.insert(name.clone(), address).is_some() {
            return Err(usage_error(format!("two entries have the name {name:?}; write them as NAME=HOST")));
        }
    }
    Ok(nodes)
}

/// The name of the only node whose host matches.
fn find_only(nodes: &BTreeMap<String, String>, matches: impl Fn(&str) -> bool) -> Option<String> {
    let mut names = nodes.iter().filter(|(_, address)| matches(split_address(address).0)).map(|(name, _)| name.clone());
    names.next().filter(|_| names.next().is_none())
}

/// The first label of a host name, or a whole IP address.
fn default_name(host: &str) -> &str {
    host.split_once('.').filter(|_| parse_ip(host).is_none()).map_or(host, |(label, _)| label)
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
    name.unwrap_or_default().trim().to_owned()
}

/// A node listens on all interfaces, because its host name may not resolve yet, or may resolve to a loopback address on the host itself.
fn listen_address(address: &str) -> String {
    if is_loopback_host(address) { address.into() } else { with_host(address, "0.0.0.0") }
}

fn is_loopback_host(address: &str) -> bool {
    concur_tls::is_loopback(address) || split_address(address).0.eq_ignore_ascii_case("localhost")
}

fn with_host(address: &str, host: &str) -> String {
    format!("{}{host}:{}", if concur_tls::is_tls(address) { concur_tls::HTTPS } else { "" }, split_address(address).1)
}

/// The host and the port, which is 0 if there is none.
fn split_address(address: &str) -> (&str, u16) {
    let (host, port) = concur_tls::host_port(address).rsplit_once(':').unwrap_or_default();
    (host, port.parse().unwrap_or(0))
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

fn scheme_of(tls: &TlsOptions) -> &'static str {
    if tls.has_certificate() || tls.auto { concur_tls::HTTPS } else { "" }
}

fn usage_error(reason: String) -> Failure {
    Failure::new(ExitStatus::UsageError, format!("--nodes: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_get_default_names_ports_and_schemes() {
        let parse = |list: &str| parse_nodes(&Vec::from_iter(list.split(',').map(String::from)), concur_tls::HTTPS).ok();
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
