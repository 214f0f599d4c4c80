//! `PrivateNetwork` gives each member a network namespace with a slow link to its peers and a fast one to the clients.
//!
//! Both links end at bridges in a further namespace, where the generator runs. Nothing is added to the machine's own network, and the
//! namespaces are anonymous, so they disappear with their processes.

use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};

use crate::cluster::{Host, kill_and_wait};

pub(super) struct PrivateNetwork {
    hosts: Vec<Namespace>,
}

impl PrivateNetwork {
    /// Creates the network, and moves the calling thread into it for good.
    pub(super) fn enter(host_count: usize, megabits_per_second: u32) -> Result<PrivateNetwork, String> {
        let hub = Namespace::create()?;
        hub.run("ip link set lo up")?;
        for bridge in ["clients", "peers"] {
            hub.run(&format!("ip link add name {bridge} up type bridge"))?;
        }
        hub.run(&format!("ip address add {}/24 dev clients", client_address(253)))?;
        let hosts = (0..host_count).map(|_| Namespace::create()).collect::<Result<Vec<_>, _>>()?;
        for (index, host) in hosts.iter().enumerate() {
            host.run("ip link set lo up")?;
            for (bridge, address) in [("clients", client_address(index)), ("peers", peer_address(index))] {
                let pid = host.holder.id();
                hub.run(&format!("ip link add name {bridge}{index} up master {bridge} type veth peer name {bridge} netns {pid}"))?;
                host.run(&format!("ip address add {address}/24 dev {bridge}"))?;
                host.run(&format!("ip link set dev {bridge} up"))?;
            }
            host.run(&format!("tc qdisc add dev peers root tbf rate {megabits_per_second}mbit burst 32kb latency 50ms"))?;
        }
        hub.enter()?;
        Ok(PrivateNetwork { hosts })
    }

    pub(super) fn hosts(&self) -> Vec<Host> {
        let host = |(index, namespace): (usize, &Namespace)| Host {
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

/// A network namespace.
struct Namespace {
    /// A shell in the namespace, which exits with this process.
    holder: Child,
}

impl Namespace {
    fn create() -> Result<Namespace, String> {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo ready; read -r _"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut holder = command.spawn().map_err(|error| format!("cannot start unshare, from util-linux: {error}"))?;
        // Until the shell prints its line, the process may still be in the machine's own namespace.
        if holder.stdout.take().and_then(|stdout| BufReader::new(stdout).lines().next()).is_some_and(|line| line.is_ok()) {
            return Ok(Namespace { holder });
        }
        let output = holder.wait_with_output().map_err(|error| format!("unshare: {error}"))?;
        Err(format!("cannot create a network namespace: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }

    fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.holder.id())
    }

    fn launcher(&self) -> Vec<String> {
        vec!["nsenter".into(), format!("--net={}", self.path())]
    }

    fn run(&self, command_line: &str) -> Result<(), String> {
        let launcher = self.launcher();
        let output = Command::new(&launcher[0]).args(&launcher[1..]).args(command_line.split(' ')).stdin(Stdio::null()).output();
        let output = output.map_err(|error| format!("cannot start nsenter, from util-linux: {error}"))?;
        if output.status.success() {
            return Ok(());
        }
        Err(format!("`{command_line}` (from iproute2) failed: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }

    #[cfg(target_os = "linux")]
    fn enter(&self) -> Result<(), String> {
        use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
        use std::os::fd::AsFd;
        let file = std::fs::File::open(self.path()).map_err(|error| format!("{}: {error}", self.path()))?;
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
            .map_err(|error| format!("cannot enter a network namespace: {error}"))
    }

    #[cfg(not(target_os = "linux"))]
    fn enter(&self) -> Result<(), String> {
        Err("this system has no network namespaces".into())
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        kill_and_wait(&mut self.holder);
    }
}
