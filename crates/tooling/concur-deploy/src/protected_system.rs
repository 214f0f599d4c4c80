//! The rules for a system file that bundles carry: it is a node list with TLS everywhere, and names the paths of an installed bundle.

use crate::Error;
use crate::bundle::{CA_FILE, CERTIFICATE_FILE, CLIENT_CA_FILE};
use crate::certificates::NodeIdentity;
use concur::{Member, NodeList, System};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// Where the package's service finds its bundle. A system file names its certificates there, wherever the bundle is installed.
pub(crate) const SERVICE_BUNDLE_DIR: &str = "/etc/concur/bundle";
/// The only directory to which the package's service may write.
pub(crate) const SERVICE_DATA_DIR: &str = "/var/lib/concur";

/// A certificate must fit into one message of a handshake.
const CERTIFICATE_NAMES_MAX: usize = 100;

/// The keys under `[security]` that name a bundle's files, as table, key and file. One file has both the certificate and its key, so that
/// a rename replaces them together.
pub(crate) const TLS_KEYS: [(&str, &str, &str); 5] = [
    ("peer", "cert_file", CERTIFICATE_FILE),
    ("peer", "key_file", CERTIFICATE_FILE),
    ("peer", "trusted_ca_file", CA_FILE),
    ("client", "cert_file", CERTIFICATE_FILE),
    ("client", "key_file", CERTIFICATE_FILE),
];

/// Parses a system file, and checks that bundles can carry it. `label` names the file in errors.
pub(crate) fn parse(text: &str, label: &str) -> Result<System, Error> {
    let system = System::from_toml(text).map_err(|error| Error::invalid(format!("{label} is not a valid system\n{}", error.message())))?;
    check(&system).map_err(|reason| Error::invalid(format!("cannot deploy {label}: {reason}")))?;
    Ok(system)
}

/// Points the system at the files of a bundle in `directory`.
pub(crate) fn relocate(system: &mut System, directory: &Path) {
    for (path, (_, _, file)) in tls_paths(system).into_iter().zip(TLS_KEYS) {
        *path = directory.join(file);
    }
    if uses_client_ca(system) {
        system.security.client.trusted_ca_file = directory.join(CLIENT_CA_FILE);
    }
}

/// Whether the system opts in to the deployment's client CA.
pub(crate) fn uses_client_ca(system: &System) -> bool {
    system.security.client.trusted_ca_file == Path::new(SERVICE_BUNDLE_DIR).join(CLIENT_CA_FILE)
}

pub(crate) fn node_identities(system: &System) -> Vec<NodeIdentity> {
    let identity = |member: &Member| {
        let further_names = system.security.certificate_names.iter().map(String::as_str);
        let mut hosts: Vec<String> = Vec::new();
        for host in [host_of(&member.peer), host_of(&member.client)].into_iter().chain(further_names) {
            // A certificate names an absolute host without its last dot.
            let host = host.trim_end_matches('.');
            if hosts.iter().all(|earlier| earlier != host) {
                hosts.push(host.to_owned());
            }
        }
        NodeIdentity { name: member.name.clone(), hosts }
    };
    system.addressed_members().iter().map(identity).collect()
}

/// The host of an address that has a port, without brackets.
pub(crate) fn host_of(address: &str) -> &str {
    let (host, _) = concur_tls::host_port(address).rsplit_once(':').unwrap_or_default();
    host.trim_matches(['[', ']'])
}

/// Whether two texts are spellings of one host name or IP address.
pub(crate) fn is_same_host(first: &str, second: &str) -> bool {
    match (first.parse::<IpAddr>(), second.parse::<IpAddr>()) {
        (Ok(first), Ok(second)) => first == second,
        _ => first.trim_end_matches('.').eq_ignore_ascii_case(second.trim_end_matches('.')),
    }
}

pub(crate) fn is_loopback_host(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn check(system: &System) -> Result<(), String> {
    if !system.node_list || system.members.is_empty() {
        return Err("it must have `node_list = true` under [system], and list the nodes as [[members]]".into());
    }
    if !system.data_dir.as_os_str().is_empty() && system.data_dir != Path::new(SERVICE_DATA_DIR) {
        return Err(format!(
            "its `data_dir` is {}, but bundles keep their data in {SERVICE_DATA_DIR}. Remove that key, and either mount the disk there or \
             install with --dir",
            system.data_dir.display()
        ));
    }

    for (path, (table, key, file)) in tls_paths(&mut system.clone()).into_iter().zip(TLS_KEYS) {
        if *path != Path::new(SERVICE_BUNDLE_DIR).join(file) {
            return Err(format!("[security.{table}] must have {key} = \"{SERVICE_BUNDLE_DIR}/{file}\""));
        }
    }

    check_certificate_names(&system.security.certificate_names)?;

    let members = system.addressed_members();
    let mut addresses = members.iter().flat_map(|member| [&member.peer, &member.client]);
    if let Some(address) = addresses.find(|address| !concur_tls::is_tls(address)) {
        return Err(format!("{address} would have no TLS. Remove `http://` from that address"));
    }

    check_start(system, &members[0]).map_err(|error| error.message())
}

fn check_certificate_names(names: &[String]) -> Result<(), String> {
    if names.len() > CERTIFICATE_NAMES_MAX {
        return Err(format!("`certificate_names` has {} names, but the limit is {CERTIFICATE_NAMES_MAX}", names.len()));
    }
    match names.iter().find(|name| !concur_tls::is_host(name)) {
        Some(name) => Err(format!(
            "`certificate_names` has {name:?}. Write an ASCII host name or an IP address, without a scheme, a port, brackets or a wildcard"
        )),
        None => Ok(()),
    }
}

/// Checks the list as a starting node does, so that a fault shows before any bundle is installed.
fn check_start(system: &System, member: &Member) -> Result<(), concur::RunError> {
    // The check looks for the node's data, and this machine's is unrelated.
    let data_dir = Some(PathBuf::from("/nonexistent"));
    let options = concur::ServeOptions { data_dir, node_list: Some(NodeList::default()), ..Default::default() };
    system.find_listed_node(Some(&member.name), &options).map(drop)
}

/// The fields of [`TLS_KEYS`], in that order.
fn tls_paths(system: &mut System) -> [&mut PathBuf; 5] {
    let concur::Security { peer, client, .. } = &mut system.security;
    [&mut peer.cert_file, &mut peer.key_file, &mut peer.trusted_ca_file, &mut client.cert_file, &mut client.key_file]
}
