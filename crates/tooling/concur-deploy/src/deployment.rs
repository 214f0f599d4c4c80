//! A [`Deployment`] is the operator's directory for one cluster, from which its bundles are written.
//!
//! A bundle follows from the system file and `secrets`, so every checkout derives the same one. The folder `bundles` is output; where it
//! exists, it only refines which commands are suggested.

mod former_nodes;
#[cfg(test)]
mod tests;

use crate::bundle::{Bundle, BundleKind, CA_FILE, Manifest, SYSTEM_FILE};
use crate::certificates::{self, CertificateStore, NodeCredentials, NodeIdentity};
use crate::protected_system::{self, is_loopback_host};
use crate::{Error, files};
use concur::{Member, Quorums, System};
use concur_client::{Options, Profile};
use concur_directory::finding::quote_for_shell;
use std::path::{Path, PathBuf, absolute};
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

    /// The system file's validation warnings, as `concur config validate` words them.
    pub fn warnings(&self) -> Vec<String> {
        let warnings = self.system.validate().map(|report| report.warnings).unwrap_or_default();
        warnings.iter().map(|warning| warning.to_string().trim_end().to_owned()).collect()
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

    /// The options of the client profile, with every member's endpoint, and with the CAs of `secrets` if `ca.pem` is outdated.
    ///
    /// # Errors
    ///
    /// Fails if the profile, or a file that it names, is missing or invalid.
    pub fn client_options(&self) -> Result<Options, Error> {
        let mut profile = Profile::load(self.profile_path()).map_err(|error| Error::invalid(error.to_string()))?;
        for member in self.system.addressed_members() {
            if !profile.endpoints.contains(&member.client) {
                profile.endpoints.push(member.client);
            }
        }
        if profile.ca_file.as_ref().is_some_and(|path| absolute(path).ok() == absolute(self.directory.join(CA_FILE)).ok()) {
            profile.ca_file = Some(self.certificates.ca_source_path());
        }
        self.lend_profile_certificate(&mut profile);
        profile.options().map_err(|error| Error::invalid(error.to_string()))
    }

    /// Writes `ca.pem` again if it lacks the CAs of `secrets`, and then returns a warning for the operator.
    ///
    /// # Errors
    ///
    /// Fails if the CAs cannot be read, or the file cannot be written.
    pub fn restore_ca_file(&self) -> Result<Option<String>, Error> {
        let was_restored = self.certificates.restore_ca_file()?;
        Ok(was_restored.then(|| {
            format!(
                "{} differed from the CAs in `secrets`, and now has those. Commit it, unless the CA has been rotated since this copy of \
                 `secrets` was made. In that case, fetch the current `secrets`",
                self.directory.join(CA_FILE).display()
            )
        }))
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

    /// The bundle of a member, or of a node that has left the system file and then retires. If the node lacks a usable certificate, one is
    /// issued and stored. The caller holds the [lock](CertificateStore::lock).
    ///
    /// # Errors
    ///
    /// Fails if the node needs a certificate, but the CA is the user's own or has expired.
    pub fn derive_bundle(&self, node: &NodeIdentity, kind: &BundleKind) -> Result<Bundle, Error> {
        self.create_client_ca_if_needed()?;
        self.build_bundle(node.clone(), self.certificates.credentials(node)?, kind)
    }

    /// Like [`derive_bundle`](Self::derive_bundle), but it writes nothing. A certificate that it issues is therefore only a sample.
    ///
    /// # Errors
    ///
    /// Those of [`derive_bundle`](Self::derive_bundle).
    pub fn preview_bundle(&self, node: &NodeIdentity, kind: &BundleKind) -> Result<Bundle, Error> {
        self.build_bundle(node.clone(), self.certificates.preview_credentials(node)?, kind)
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

    /// Gives a retiring bundle to each [former node](Self::former_nodes) that may still run, and returns their names. Otherwise an operator
    /// could install its last bundle, and then stop a node that still votes. A node that already has a retiring bundle is left out, because
    /// its machine may serve another purpose by now.
    ///
    /// # Errors
    ///
    /// Fails if another command is changing the deployment, or a bundle cannot be written.
    pub fn write_retiring_bundles(&self) -> Result<Vec<String>, Error> {
        let _lock = self.certificates.lock()?;
        let mut names = Vec::new();
        for node in self.former_nodes()? {
            if self.last_bundled_system(&node.name).is_some_and(|system| system.members.iter().all(|member| member.name != node.name)) {
                continue;
            }

            // A node whose certificate is no longer valid cannot reach the others, and has probably retired long ago.
            if !self.certificates.has_usable_certificate(&node) {
                files::remove(&self.bundle_path(&node.name))?;
                continue;
            }
            self.write_bundle(&node.name)?;
            names.push(node.name);
        }
        Ok(names)
    }

    /// Whether a node reads something only at its start that differs between the system file and its last bundle, if it has one.
    pub(crate) fn has_new_settings(&self, node: &str) -> bool {
        self.last_bundled_system(node).is_some_and(|last| {
            last.node_settings() != self.system.node_settings() || last.addressed_members() != self.system.addressed_members()
        })
    }

    /// A warning for each member whose last bundle has another region. Only its machine knows whether the node has run, and so only the
    /// installation refuses that change.
    pub fn region_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for Member { name, region, .. } in &self.system.members {
            let last = self.last_bundled_system(name).and_then(|system| system.members.into_iter().find(|member| member.name == *name));
            if let Some(last) = last.filter(|last| !region.is_empty() && !last.region.is_empty() && last.region != *region) {
                warnings.push(format!(
                    "the file puts {name} in the region {region}, but its last bundle had {}. A node keeps the region of its first start, \
                     and refuses a bundle with another. To move it, add a node under another name, and retire this one",
                    last.region
                ));
            }
        }
        warnings
    }

    fn last_bundled_system(&self, node: &str) -> Option<System> {
        Bundle::open(&self.bundle_path(node)).ok()?.system()
    }

    fn replace_bundles(&self, nodes: &[String], kind: &BundleKind, own_certificates: Option<&Path>) -> Result<Vec<String>, Error> {
        let mut identities = nodes.iter().map(|name| self.find_node(name)).collect::<Result<Vec<_>, _>>()?;
        if nodes.is_empty() {
            identities = self.nodes();
        }
        let known_nodes = self.certificates.stored_nodes()?;
        let is_new = |node: &NodeIdentity| !known_nodes.contains(&node.name);
        identities.sort_by_key(|node| !is_new(node));
        self.update_profile()?;

        if let Some(directory) = own_certificates {
            let imported = Vec::from_iter(identities.iter().filter(|node| !nodes.is_empty() || is_new(node)).cloned());
            if imported.is_empty() {
                return Err(Error::invalid("no node is new, so --certs would have no effect. Name the nodes that take its certificates"));
            }
            self.certificates.renew(&imported, Some(directory))?;
        }

        // No bundle is replaced unless all can be.
        let bundles = identities.iter().map(|node| self.derive_bundle(node, kind)).collect::<Result<Vec<_>, _>>()?;
        files::create_private_directory(&self.directory.join(BUNDLES_DIR))?;
        for bundle in &bundles {
            let path = self.bundle_path(bundle.node());
            let bytes = bundle.encode().map_err(|error| Error::io("write", &path, error))?;
            files::replace(&path, &bytes, files::PRIVATE)?;
        }
        Ok(bundles.iter().map(|bundle| bundle.node().to_owned()).collect())
    }

    /// The shell command that brings the machines and the cluster in line with the directory. `is_new` lets it found the cluster. There is
    /// none unless every member has a [host of its own](Self::service_host).
    pub fn rollout_command(&self, is_new: bool) -> Option<String> {
        if self.system.members.iter().any(|member| self.service_host(&member.name).is_none()) {
            return None;
        }
        let flags = if is_new { format!(" --new-cluster{}", self.founding_consents()) } else { String::new() };
        Some(format!("concur rollout {}{flags}", quote_path(&self.directory)))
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
        let flags = if is_new { format!(" --yes{}", self.founding_consents()) } else { String::new() };
        [format!("concur apply {file}{flags} --client-profile {profile}"), format!("concur status --client-profile {profile}")]
    }

    /// The `--allow` flags that a new cluster may need, each after a space.
    fn founding_consents(&self) -> String {
        let flag = |namespace: &str| format!(" --allow {}", quote_for_shell(&format!("tolerance:{namespace}")));
        self.namespaces_that_may_weaken().into_iter().map(flag).collect()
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

    /// A member, or a former member that still has a certificate.
    fn find_node(&self, name: &str) -> Result<NodeIdentity, Error> {
        let members = self.nodes();
        if let Some(member) = members.iter().find(|member| member.name == name) {
            return Ok(member.clone());
        }
        if let Some(former) = self.former_nodes()?.into_iter().find(|former| former.name == name) {
            return Ok(former);
        }

        let names = Vec::from_iter(members.into_iter().map(|member| member.name)).join(", ");
        let file = self.directory.join(SYSTEM_FILE);
        Err(Error::invalid(format!(
            "{} has no member {name:?}. Add it there first, or choose among {names}. If it has left the file, `concur rollout` retires it",
            file.display()
        )))
    }

    fn build_bundle(&self, node: NodeIdentity, credentials: NodeCredentials, kind: &BundleKind) -> Result<Bundle, Error> {
        let trusted_pem = self.certificates.trusted_pem()?;
        certificates::verify(&node, &credentials, &trusted_pem)?;
        let client_trusted_pem = self.client_trusted_pem()?;
        let root_password = if *kind == BundleKind::Join { None } else { Some(self.root_password()?) };

        let serial = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        let ca_serial = self.certificates.ca_serial()?;
        let manifest = Manifest { deployment_id: self.id.clone(), node, serial, ca_serial, kind: kind.clone() };
        Ok(Bundle { manifest, system_toml: self.system_toml.clone(), trusted_pem, client_trusted_pem, credentials, root_password })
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
