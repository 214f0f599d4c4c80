//! `--discovery-srv`: discovers the initial members from DNS SRV records.
//!
//! The records carry no names, so each member is named by its address, and `--name` is only the display name in member lists.

use crate::start::serve;
use crate::terminal::exit::Failure;
use concur::Member;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::time::Duration;

/// The variable that overrides the system's DNS server with `IP:PORT`.
const SERVER_VARIABLE: &str = "CONCUR_DNS_SERVER";
const DNS_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the members that `domain` lists, and the name of the member whose address is in `own_addresses`.
pub(super) fn discover_members(domain: &str, suffix: &str, own_addresses: &[String]) -> Result<(Vec<Member>, String), String> {
    let resolver = Resolver::from_system()?;
    let suffix = if suffix.is_empty() { String::new() } else { format!("-{suffix}") };
    let mut entries = Vec::new();
    for (service, scheme) in [("etcd-server-ssl", "https"), ("etcd-server", "http")] {
        let name = format!("_{service}{suffix}._tcp.{domain}");
        let targets = resolver.lookup(&name).map_err(|error| format!("error querying DNS SRV records for {name}: {error}"))?;
        entries.extend(targets.iter().map(|target| format!("{target}={scheme}://{target}")));
    }
    if entries.is_empty() {
        return Err(format!(
            "there are no DNS SRV records for _etcd-server-ssl{suffix}._tcp.{domain} or _etcd-server{suffix}._tcp.{domain}"
        ));
    }
    // Sort, because this order determines the replica IDs and DNS servers rotate their records.
    entries.sort_by(|a, b| a.split('=').next().cmp(&b.split('=').next()));
    let members = serve::parse_initial_cluster(&entries).map_err(Failure::into_message)?;
    let resolve = |address: &str| concur_tls::host_port(address).to_socket_addrs().into_iter().flatten().collect::<Vec<_>>();
    let own_sockets: Vec<SocketAddr> = own_addresses.iter().flat_map(|address| resolve(address)).collect();
    let exact_match = members.iter().find(|member| own_addresses.contains(&member.peer));
    let own_member =
        exact_match.or_else(|| members.iter().find(|member| resolve(&member.peer).iter().any(|socket| own_sockets.contains(socket))));
    let name = own_member.map(|member| member.name.clone()).ok_or_else(|| {
        let listed_addresses: Vec<&str> = members.iter().map(|member| member.peer.as_str()).collect();
        format!("cannot find local etcd member in SRV records: --initial-advertise-peer-urls is none of {}", listed_addresses.join(", "))
    })?;
    Ok((members, name))
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Resolver {
    servers: Vec<SocketAddr>,
    search_domains: Vec<String>,
}

impl Resolver {
    fn from_system() -> Result<Self, String> {
        if let Ok(server) = std::env::var(SERVER_VARIABLE) {
            let server = server.parse().map_err(|_| format!("invalid value `{server}` for {SERVER_VARIABLE}: expected IP:PORT"))?;
            return Ok(Self { servers: vec![server], search_domains: Vec::new() });
        }
        std::fs::read_to_string("/etc/resolv.conf")
            .map(|text| Self::parse(&text))
            .map_err(|error| format!("cannot read /etc/resolv.conf: {error}"))
    }

    fn parse(resolv_conf: &str) -> Self {
        let mut resolver = Self::default();
        for mut words in resolv_conf.lines().map(str::split_whitespace) {
            match words.next() {
                Some("nameserver") => {
                    resolver.servers.extend(words.next().and_then(|ip| ip.parse().ok()).map(|ip| SocketAddr::new(ip, 53)))
                }
                Some("search" | "domain") => resolver.search_domains = words.map(str::to_owned).collect(),
                _ => {}
            }
        }
        resolver
    }

    /// Returns the `host:port` of each SRV record for `name`, trying the search domains if it has none.
    fn lookup(&self, name: &str) -> io::Result<Vec<String>> {
        let qualified_names = self.search_domains.iter().filter(|_| !name.ends_with('.')).map(|domain| format!("{name}.{domain}"));
        for name in std::iter::once(name.to_owned()).chain(qualified_names) {
            let mut targets = Err(io::Error::other("no name server is configured"));
            for &server in &self.servers {
                targets = targets.or_else(|_| query_srv(server, name.trim_end_matches('.')));
            }
            if !targets.as_ref().is_ok_and(Vec::is_empty) {
                return targets;
            }
        }
        Ok(Vec::new())
    }
}

fn query_srv(server: SocketAddr, name: &str) -> io::Result<Vec<String>> {
    let id = RandomState::new().hash_one(name) as u16;
    let mut request = Packet::new_query(id);
    request.set_flags(PacketFlag::RECURSION_DESIRED);
    request.questions.push(Question::new(Name::new_unchecked(name), TYPE::SRV.into(), CLASS::IN.into(), false));
    let request = request.build_bytes_vec().map_err(io::Error::other)?;
    let mut bytes = exchange_udp(server, &request)?;
    if simple_dns::header_buffer::has_flags(&bytes, PacketFlag::TRUNCATION).map_err(io::Error::other)? {
        bytes = exchange_tcp(server, &request)?;
    }
    let response = Packet::parse(&bytes).map_err(io::Error::other)?;
    if response.id() != id || !matches!(response.rcode(), RCODE::NoError | RCODE::NameError) {
        return Err(io::Error::other(format!("{server} responded with {:?}", response.rcode())));
    }
    let records = response.answers.iter().filter_map(|answer| if let RData::SRV(record) = &answer.rdata { Some(record) } else { None });
    Ok(records.map(|record| format!("{}:{}", record.target.to_string().to_ascii_lowercase(), record.port)).collect())
}

fn exchange_udp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let local_ip: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((local_ip, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(DNS_TIMEOUT))?;
    socket.send(request)?;
    let mut response = vec![0; 4096];
    let length = socket.recv(&mut response)?;
    response.truncate(length);
    Ok(response)
}

fn exchange_tcp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, DNS_TIMEOUT)?;
    stream.set_read_timeout(Some(DNS_TIMEOUT))?;
    stream.write_all(&[&u16::try_from(request.len()).map_err(io::Error::other)?.to_be_bytes(), request].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut response)?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_gives_servers_and_search_domains() {
        let resolver = Resolver::parse("# comment\r\nnameserver 192.0.2.1\r\nnameserver bad\nsearch a.test\tb.test\noptions ndots:5\n");
        assert_eq!(
            resolver,
            Resolver { servers: vec!["192.0.2.1:53".parse().unwrap()], search_domains: vec!["a.test".into(), "b.test".into()] }
        );
    }
}
