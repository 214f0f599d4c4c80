//! `PrivateNetwork` gives each member a network namespace with a slow link to its peers and a fast one to the clients.
//!
//! Both links end at bridges in a further namespace, where the generator runs. Nothing is added to the machine's own network, and the
//! namespaces are anonymous, so they disappear with their processes.

use std::net::Ipv4Addr;

use super::namespace::{Namespace, run};
use crate::cluster::Host;

pub(super) struct PrivateNetwork {
    hosts: Vec<Namespace>,
}

impl PrivateNetwork {
    /// Creates the network, and moves the calling thread into it for good.
    pub(super) fn enter(host_count: usize, megabits_per_second: u32) -> Result<PrivateNetwork, String> {
        enter(&Namespace::create()?)?;
        for bridge in ["clients", "peers"] {
            run(&format!("ip link add name {bridge} up type bridge"))?;
        }
        run(&format!("ip address add {}/24 dev clients", client_address(253)))?;
        let hosts = (0..host_count).map(|_| Namespace::create()).collect::<Result<Vec<_>, _>>()?;
        for (index, host) in hosts.iter().enumerate() {
            for (bridge, address) in [("clients", client_address(index)), ("peers", peer_address(index))] {
                host.attach(bridge, &address.to_string(), bridge, &format!("{bridge}{index}"))?;
            }
            host.run(&format!("tc qdisc add dev peers root tbf rate {megabits_per_second}mbit burst 32kb latency 50ms"))?;
        }
        Ok(PrivateNetwork { hosts })
    }

    pub(super) fn hosts(&self) -> Vec<Host> {
        let host = |(index, namespace): (usize, &Namespace)| Host {
            relay: None,
            launcher: namespace.launcher(),
            client_address: client_address(index),
            peer_address: peer_address(index),
        };
        self.hosts.iter().enumerate().map(host).collect()
    }
}

/// RFC 2544 reserves 198.18.0.0/15 for benchmarks.
fn client_address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, 0, host as u8 + 1)
}

fn peer_address(host: usize) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, 1, host as u8 + 1)
}

#[cfg(target_os = "linux")]
fn enter(namespace: &Namespace) -> Result<(), String> {
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    use std::os::fd::AsFd;
    let file = std::fs::File::open(namespace.path()).map_err(|error| format!("{}: {error}", namespace.path()))?;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
        .map_err(|error| format!("cannot enter a network namespace: {error}"))
}

#[cfg(not(target_os = "linux"))]
fn enter(_: &Namespace) -> Result<(), String> {
    Err("this system has no network namespaces".into())
}
