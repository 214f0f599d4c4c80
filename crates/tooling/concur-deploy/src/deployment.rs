//! A [`Deployment`] is the operator's directory for one cluster, from which its bundles are written.

use crate::bundle::{Bundle, BundleKind, Manifest, SYSTEM_FILE};
use crate::certificates::{self, CertificateStore, NodeIdentity};
use crate::protected_system::{self, is_loopback_host};
use crate::{Error, client_profile, files};
use concur::{Quorums, System};
use concur_directory::finding::quote_for_shell;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub(crate) const PROFILE_FILE: &str = "client.toml";
pub(crate) const ID_FILE: &str = "secrets/deployment-id";
pub(crate) const PASSWORD_FILE: &str = "secrets/root-password";
const BUNDLES_DIR: &str = "bundles";

/// A directory that [`init`](crate::init()) has written.
#[derive(Debug)]
pub struct Deployment {
    directory: PathBuf,
    id: String,
    system_toml: String,
    system: System,
    certificates: CertificateStore,
}

/// The state of a member's bundle in the deployment directory.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BundleStatus {
    /// The member's name.
    pub node: String,
    /// The bundle's file.
    pub path: PathBuf,
    /// Its kind; `None` if the file is missing or damaged.
    pub kind: Option<BundleKind>,
    /// Whether it has today's system file and CAs.
    pub is_current: bool,
}

impl Deployment {
    /// Opens a deployment directory.
    ///
    /// # Errors
    ///
    /// Fails if the directory lacks its secrets, or if bundles cannot carry its system file.
    pub fn open(directory: &Path) -> Result<Self, Error> {
        if matches!(directory.join(ID_FILE).try_exists(), Ok(false)) {
            return Err(Error::invalid(format!(
                "{} is not a deployment directory, because it lacks {ID_FILE}. Name the directory that `concur init` wrote, with its secrets",
                directory.display()
            )));
        }
        let id = read_text(&directory.join(ID_FILE))?.trim().to_owned();

        let system_path = directory.join(SYSTEM_FILE);
        let system_toml = read_text(&system_path)?;
        let system = protected_system::parse(&system_toml, &system_path.display().to_string())?;

        Ok(Self { directory: directory.into(), id, system_toml, system, certificates: CertificateStore::open(directory)? })
    }

    /// The directory, as it was given.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The system that its file describes.
    pub fn system(&self) -> &System {
        &self.system
    }

    /// The members, in the file's order.
    pub fn nodes(&self) -> Vec<NodeIdentity> {
        protected_system::node_identities(&self.system)
    }

    /// Its CAs and the nodes' certificates.
    pub fn certificates(&self) -> &CertificateStore {
        &self.certificates
    }

    /// The client profile, which logs in as root.
    pub fn profile_path(&self) -> PathBuf {
        self.directory.join(PROFILE_FILE)
    }

    /// The file of a node's bundle.
    pub fn bundle_path(&self, node: &str) -> PathBuf {
        self.directory.join(BUNDLES_DIR).join(format!("{node}.tar"))
    }

    /// The state of each member's bundle.
    ///
    /// # Errors
    ///
    /// Fails if the CAs cannot be read.
    pub fn bundles(&self) -> Result<Vec<BundleStatus>, Error> {
        let trusted_pem = self.certificates.trusted_pem()?;
        let mut statuses = Vec::new();
        for node in self.nodes() {
            let path = self.bundle_path(&node.name);
            let bundle = Bundle::open(&path).ok();
            let is_current = bundle.as_ref().is_some_and(|it| it.system_toml == self.system_toml && it.trusted_pem == trusted_pem);
            statuses.push(BundleStatus { node: node.name, path, kind: bundle.map(|bundle| bundle.manifest.kind), is_current });
        }
        Ok(statuses)
    }

    /// Replaces a node's bundle with one that can only join, and returns its path. The caller holds the
    /// [lock](CertificateStore::lock).
    ///
    /// # Errors
    ///
    /// Those of [`write_bundles`](Self::write_bundles).
    pub fn write_bundle(&self, node: &str) -> Result<PathBuf, Error> {
        self.replace_bundles(&[node.to_owned()], &BundleKind::Join, None)?;
        Ok(self.bundle_path(node))
    }

    /// Replaces the bundles of some nodes, or of all members if `nodes` is empty. It returns their names in the order of installation,
    /// which begins with the new nodes. A named node that has left the system file gets a bundle with which it retires. The client
    /// profile's endpoints follow the members.
    ///
    /// `own_certificates` is a directory with the operator's own certificates for the named nodes, or else for the new ones.
    ///
    /// # Errors
    ///
    /// Fails if a node is unknown, if its certificate is missing or expired, or if only some members would found a cluster.
    pub fn write_bundles(&self, nodes: &[String], kind: &BundleKind, own_certificates: Option<&Path>) -> Result<Vec<String>, Error> {
        check_kind(kind, nodes)?;
        let _lock = self.certificates.lock()?;
        self.replace_bundles(nodes, kind, own_certificates)
    }

    /// Gives a retiring bundle to each node that has left the system file since its last bundle, and returns their names. Otherwise an
    /// operator could install that last bundle, and then stop a node that still votes.
    ///
    /// # Errors
    ///
    /// Fails if another command is changing the deployment, or a bundle cannot be written.
    pub fn write_retiring_bundles(&self) -> Result<Vec<String>, Error> {
        let _lock = self.certificates.lock()?;
        let lists = |system: &System, node: &str| system.members.iter().any(|member| member.name == node);

        let mut names = Vec::new();
        for bundle in self.stored_bundles() {
            let node = bundle.node();
            let has_left = !lists(&self.system, node) && bundle.system().is_some_and(|system| lists(&system, node));
            if !has_left {
                continue;
            }

            // A node whose certificate is no longer valid cannot reach the others, and so cannot retire.
            if self.build_bundle(bundle.manifest.node.clone(), &BundleKind::Join).is_err() {
                files::remove(&self.bundle_path(node))?;
                continue;
            }
            self.write_bundle(node)?;
            names.push(node.to_owned());
        }
        Ok(names)
    }

    /// Whether a node reads something only at its start that differs between the system file and its last bundle.
    pub(crate) fn has_new_settings(&self, node: &str) -> bool {
        let previous = Bundle::open(&self.bundle_path(node)).ok().and_then(|bundle| bundle.system());
        previous.is_some_and(|previous| protected_system::needs_restart(&previous, &self.system))
    }

    /// The readable bundles of present and former members, ordered by name.
    fn stored_bundles(&self) -> Vec<Bundle> {
        let mut bundles = Vec::new();
        for entry in std::fs::read_dir(self.directory.join(BUNDLES_DIR)).into_iter().flatten().flatten() {
            bundles.extend(Bundle::open(&entry.path()).ok().filter(|bundle| entry.path() == self.bundle_path(bundle.node())));
        }
        bundles.sort_by(|first, second| first.node().cmp(second.node()));
        bundles
    }

    fn replace_bundles(&self, nodes: &[String], kind: &BundleKind, own_certificates: Option<&Path>) -> Result<Vec<String>, Error> {
        let mut identities = nodes.iter().map(|name| self.find_node(name)).collect::<Result<Vec<_>, _>>()?;
        if nodes.is_empty() {
            identities = self.nodes();
        }
        let is_new = |node: &NodeIdentity| !self.bundle_path(&node.name).exists();
        identities.sort_by_key(|node| !is_new(node));

        if let Some(directory) = own_certificates {
            let imported = Vec::from_iter(identities.iter().filter(|node| !nodes.is_empty() || is_new(node)).cloned());
            if imported.is_empty() {
                return Err(Error::invalid("no node is new, so --certs would have no effect. Name the nodes that take its certificates"));
            }
            self.certificates.renew(&imported, Some(directory))?;
        }

        // No bundle is replaced unless all can be.
        let bundles = identities.into_iter().map(|node| self.build_bundle(node, kind)).collect::<Result<Vec<_>, _>>()?;
        let newest_bundle = self.stored_bundles().into_iter().max_by_key(|bundle| bundle.manifest.serial);
        if let Some(old_system) = newest_bundle.and_then(|bundle| bundle.system()) {
            client_profile::update_endpoints(&self.profile_path(), &old_system, &self.system)?;
        }

        files::create_private_directory(&self.directory.join(BUNDLES_DIR))?;
        for bundle in &bundles {
            let path = self.bundle_path(bundle.node());
            let bytes = bundle.encode().map_err(|error| Error::io("write", &path, error))?;
            files::replace(&path, &bytes, files::PRIVATE)?;
        }
        Ok(bundles.iter().map(|bundle| bundle.node().to_owned()).collect())
    }

    /// The shell command that installs a node's bundle. With `start`, it also starts or restarts the node.
    pub fn install_command(&self, node: &str, start: bool) -> String {
        let bundle = quote_path(&self.bundle_path(node));
        let flag = if start { " --start" } else { "" };
        if let Some(host) = self.service_host(node) {
            return format!("ssh {} concur bundle install -{flag} < {bundle}", quote_for_shell(&format!("root@{host}")));
        }

        let directory = quote_path(&self.directory.join("nodes").join(node));
        format!("concur bundle install {bundle} --dir {directory}{flag}{}", if start { " &" } else { "" })
    }

    /// The host on which a node runs as the package's service. There is none for a node on loopback, or on a host that has others.
    pub fn service_host(&self, node: &str) -> Option<String> {
        let node = self.find_node(node).ok()?;
        let host = node.hosts.first()?;
        let is_shared = self.nodes().iter().any(|other| other.name != node.name && other.hosts[0].eq_ignore_ascii_case(host));
        (!is_shared && !is_loopback_host(host)).then(|| host.clone())
    }

    /// The shell commands that make the running cluster match the file, and show its health. `is_new` says that it was just founded.
    pub fn apply_commands(&self, is_new: bool) -> [String; 2] {
        let file = quote_path(&self.directory.join(SYSTEM_FILE));
        let profile = quote_path(&self.profile_path());
        let mut flags = String::new();
        if is_new {
            flags += " --yes";
            for namespace in self.namespaces_that_may_weaken() {
                flags += &format!(" --allow {}", quote_for_shell(&format!("tolerance:{namespace}")));
            }
        }
        [format!("concur apply {file}{flags} --client-profile {profile}"), format!("concur status --client-profile {profile}")]
    }

    /// The founders of a cluster all vote, with majorities. A file that chooses otherwise may survive fewer failures.
    fn namespaces_that_may_weaken(&self) -> Vec<&str> {
        let system = &self.system;
        let primary = if system.etcd_namespace.is_empty() { "default" } else { &system.etcd_namespace };
        let primary_quorums = system.namespaces.iter().find(|namespace| namespace.name == primary).and_then(|namespace| namespace.quorums);

        let mut names = Vec::new();
        if system.quorums != Quorums::Majority {
            names.push("default");
        }
        let has_fewer_voters = (1..system.members.len()).contains(&system.voters.len());
        if has_fewer_voters || primary_quorums.is_some_and(|quorums| quorums != Quorums::Majority) {
            names.push(primary);
        }
        names.dedup();
        names
    }

    /// A member, or a former member that still has a bundle.
    fn find_node(&self, name: &str) -> Result<NodeIdentity, Error> {
        let members = self.nodes();
        if let Some(member) = members.iter().find(|member| member.name == name) {
            return Ok(member.clone());
        }
        if let Some(bundle) = Bundle::open(&self.bundle_path(name)).ok().filter(|bundle| bundle.node() == name) {
            return Ok(bundle.manifest.node);
        }

        let names = Vec::from_iter(members.into_iter().map(|member| member.name)).join(", ");
        let file = self.directory.join(SYSTEM_FILE);
        Err(Error::invalid(format!("{} has no member {name:?}. Add it there first, or choose among {names}", file.display())))
    }

    fn build_bundle(&self, node: NodeIdentity, kind: &BundleKind) -> Result<Bundle, Error> {
        let credentials = self.certificates.credentials(&node)?;
        let trusted_pem = self.certificates.trusted_pem()?;
        certificates::verify(&node, &credentials, &trusted_pem)?;
        let root_password = if *kind == BundleKind::Join { None } else { Some(self.root_password()?) };

        let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        let previous_serial = Bundle::open(&self.bundle_path(&node.name)).map_or(0, |previous| previous.manifest.serial);
        let serial = now_ms.max(previous_serial.saturating_add(1));

        let ca_serial = self.certificates.ca_serial()?;
        let manifest = Manifest { deployment_id: self.id.clone(), node, serial, ca_serial, kind: kind.clone() };
        Ok(Bundle { manifest, system_toml: self.system_toml.clone(), trusted_pem, credentials, root_password })
    }

    fn root_password(&self) -> Result<String, Error> {
        let path = self.directory.join(PASSWORD_FILE);
        let text = read_text(&path)?;
        match text.lines().next() {
            Some(password) if (1..=72).contains(&password.len()) => Ok(format!("{password}\n")),
            _ => Err(Error::invalid(format!("the first line of {} must be root's password, with 1 to 72 bytes", path.display()))),
        }
    }
}

fn check_kind(kind: &BundleKind, nodes: &[String]) -> Result<(), Error> {
    if *kind != BundleKind::Join && !nodes.is_empty() {
        return Err(Error::invalid("only all members together found a cluster, so name no nodes"));
    }
    if matches!(kind, BundleKind::Restore(backups) if backups.is_empty()) {
        return Err(Error::invalid("a restore needs at least one backup"));
    }
    match kind.backups().iter().find(|path| !path.is_absolute() || path.to_str().is_none()) {
        Some(path) => Err(Error::invalid(format!("{} must be the absolute path that the backup has on every node", path.display()))),
        None => Ok(()),
    }
}

/// Reads a text file without its byte-order mark.
pub(crate) fn read_text(path: &Path) -> Result<String, Error> {
    let bytes = files::read_bounded(path)?;
    let text = String::from_utf8(bytes).map_err(|_| Error::invalid(format!("{} is not text: save it as UTF-8", path.display())))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// A path as one word of a shell, which no command takes for a flag.
pub(crate) fn quote_path(path: &Path) -> String {
    let text = path.display().to_string();
    quote_for_shell(&if text.starts_with('-') { format!("./{text}") } else { text })
}
