//! [`install()`] puts a bundle on its node's machine, for the package's service or in a directory of the user's choice.
//!
//! All checks precede the first write. Each file is then replaced atomically, so a running node can reload its certificates at any moment,
//! and an interrupted installation can be repeated. It writes only the files that differ. Whether the node needs a restart follows from what
//! the running node has started with, and never from what the installation has written.

mod machine;
mod node_certificate;
mod report;
mod restart;
mod service;
mod settings;
#[cfg(test)]
mod tests;
mod update;

pub use report::InstallReport;
pub use service::{Service, ServiceStart};

use crate::bundle::{Bundle, CA_FILE, CERTIFICATE_FILE, SYSTEM_FILE};
use crate::deployment::read_text;
use crate::installed::{DATA_ENTRY, NodeData, holds_data};
use crate::start_record::{Founding, NodeProcess};
use crate::{BundleKind, Error, InstalledBundle, certificates, files, protected_system};
use concur::System;
use concur_store::dir::{DataDir, REGION_MARKER};
use restart::StartInputs;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use update::Update;

/// How far below a data volume other nodes' directories are looked for. A relative `data_dir` puts them two levels down.
const SEARCH_DEPTH: usize = 2;

/// An installed bundle that is dated further in the future comes from a wrong clock, and so does not make other bundles older.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(600);
const NEW_BUNDLES_ADVICE: &str = "If no node has data, write new bundles with `concur bundle create` and --restore or --new-cluster";

/// Where a bundle is installed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Destination {
    /// The package's systemd service runs it.
    Service(Service),
    /// This directory holds the bundle and the node's data. It needs neither root nor systemd.
    Directory(PathBuf),
}

/// The options of [`install_with`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct InstallOptions {
    /// Whether to report the changes without making them.
    pub dry_run: bool,
    /// The version of the program that a restart would run. A node that runs another one needs a restart.
    pub program_version: Option<String>,
}

/// The result of [`install`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Installation {
    /// The installed bundle.
    pub bundle: InstalledBundle,
    /// Whether no bundle was installed there before.
    pub is_first: bool,
    /// Whether the node runs with other settings than the bundle has, and does not reload them.
    pub needs_restart: bool,
    /// What the operator should know.
    pub warnings: Vec<String>,
}

/// Installs a bundle with the default options of [`install_with`], and opens it.
///
/// # Errors
///
/// Those of [`install_with`].
pub fn install(bundle: &Bundle, destination: &Destination) -> Result<Installation, Error> {
    let InstallReport { is_first, needs_restart, warnings, .. } = install_with(bundle, destination, &InstallOptions::default())?;
    Ok(Installation { bundle: InstalledBundle::open(&destination.bundle_dir())?, is_first, needs_restart, warnings })
}

/// Installs a bundle, or replaces an earlier one of the same node. It starts nothing; [`Service::start_if_needed`] does that.
///
/// # Errors
///
/// Refuses a bundle whose certificate is invalid, one of another node or deployment, an older one that would change something, one that
/// changes the node's region, and one that would hide or take over other data. Nothing is written then.
pub fn install_with(bundle: &Bundle, destination: &Destination, options: &InstallOptions) -> Result<InstallReport, Error> {
    let system = protected_system::parse(&bundle.system_toml, "the bundle's system file")?;
    certificates::verify(&bundle.manifest.node, &bundle.credentials, &bundle.trusted_pem)?;

    let installer = Installer::new(bundle, &system, destination, options);
    let mut previous = installer.check()?;
    let mut warnings = Vec::new();
    if previous.is_none() {
        warnings.extend(machine::check(&bundle.manifest.node, &protected_system::node_identities(&system))?);
    }
    if !bundle.kind().backups().is_empty() && installer.has_data() {
        warnings.push("this node has data, so the backup will not be restored".into());
    }
    if bundle.root_password.is_some() && !bundle.manifest.may_found() && !installer.has_data() {
        warnings.push(format!("this bundle is older than seven days, so its node can only join. {NEW_BUNDLES_ADVICE}"));
    }

    // Another installation may have finished before the lock is taken.
    let mut _lock = None;
    if !options.dry_run {
        files::create_dir(&installer.directory, 0o755)?;
        _lock = Some(lock(&installer.directory)?);
        previous = installer.check()?;
    }

    let update = installer.plan_update(previous.as_ref());
    if let Some(previous) = &previous {
        installer.check_order(previous, &update)?;
    }
    if bundle.manifest.may_found() && update.founding.is_none() && !installer.has_data() {
        warnings.push(format!("this bundle was installed here before, so its node can only join. {NEW_BUNDLES_ADVICE}"));
    }
    let report = installer.report(&update, warnings);

    // A new founding bundle is recorded even if it changes nothing, so that it cannot found a second cluster after the loss of all disks.
    let is_newer = previous.is_some_and(|previous| previous.manifest.serial < bundle.manifest.serial);
    let involves_password = *bundle.kind() != BundleKind::Join || installer.data.password_file.exists();
    if !options.dry_run && (report.changed || (is_newer && involves_password)) {
        installer.write(&update)?;
    }
    Ok(report)
}

impl Destination {
    fn bundle_dir(&self) -> PathBuf {
        match self {
            Self::Service(service) => service.bundle_dir(),
            Self::Directory(directory) => directory.clone(),
        }
    }
}

struct Installer<'a> {
    bundle: &'a Bundle,
    system: &'a System,
    options: &'a InstallOptions,
    service: Option<&'a Service>,
    directory: PathBuf,
    data_root: PathBuf,
    data: NodeData,
}

impl<'a> Installer<'a> {
    fn new(bundle: &'a Bundle, system: &'a System, destination: &'a Destination, options: &'a InstallOptions) -> Self {
        let (service, data_root) = match destination {
            Destination::Service(service) => (Some(service), service.data_root()),
            Destination::Directory(directory) => (None, directory.join(DATA_ENTRY)),
        };
        let data = NodeData::new(&data_root, bundle.node());
        Self { bundle, system, options, service, directory: destination.bundle_dir(), data_root, data }
    }

    fn has_data(&self) -> bool {
        holds_data(&self.data.directory)
    }

    /// Compares the update with the node's process. Call it before the update is written.
    fn report(&self, update: &Update, mut warnings: Vec<String>) -> InstallReport {
        let process = NodeProcess::observe(&self.data);
        let installed = update.installed.as_ref();
        let restart_reasons = self.restart_reasons(&process, update);
        let needs_restart = !restart_reasons.is_empty();

        let mut changes = update.changes.clone();
        changes.extend(restart_reasons.into_iter().filter(|reason| !reason.is_new).map(|reason| reason.phrase));
        warnings.extend_from_slice(&update.warnings);

        let running_system = match &process {
            NodeProcess::Recorded(record) => StartInputs::of(record).system,
            _ => None,
        };
        let old_system = running_system.as_ref().or(installed.and_then(|installed| installed.system.as_ref()));
        let old_founding = installed.and_then(|installed| installed.founding.as_ref());

        let node = self.bundle.node();
        let endpoint_in = |system: &System| Some(system.addressed_members().into_iter().find(|member| member.name == node)?.client);
        let mut old_systems = running_system.iter().chain(installed.and_then(|installed| installed.system.as_ref()));
        let identity = DataDir::peek_identity(&self.data.directory).ok().flatten();

        // A founder keeps its password until it has data. An installation that was interrupted before the password has set up no service.
        let is_complete = installed.is_some() && self.service.is_none_or(Service::is_set_up);
        let was_member = self.has_data() || (is_complete && !self.data.password_file.exists());

        InstallReport {
            node: self.bundle.node().into(),
            data_dir: resolve_path(&self.data_root).join(self.bundle.node()).display().to_string(),
            is_first: installed.is_none(),
            has_data: self.has_data(),
            cluster_id: identity.map(|identity| format!("{:016x}", identity.cluster)),
            was_member,
            is_retired: old_systems.any(|system| endpoint_in(system).is_none()),
            former_endpoint: old_system.and_then(endpoint_in).filter(|old| endpoint_in(self.system).is_some_and(|new| new != *old)),
            was_running: process.is_running(),
            is_disabled: self.service.is_some_and(|service| !service.is_enabled()),
            is_restoring: old_founding.is_some_and(|founding| !founding.backups.is_empty()),
            may_found: update.founding.is_some(),
            changed: !update.changes.is_empty(),
            changes,
            needs_restart,
            started: false,
            certificate_fingerprint: update.certificate.fingerprint(),
            client_lockout: old_system.and_then(|old| self.bundle.client_lockout(old, &self.directory)),
            warnings,
        }
    }

    /// Checks that the bundle may be installed, and returns the one that it replaces.
    fn check(&self) -> Result<Option<InstalledBundle>, Error> {
        let previous = InstalledBundle::find(&self.directory)?;
        match &previous {
            Some(previous) => self.check_successor(previous)?,
            None => self.check_first()?,
        }

        if let Some(service) = self.service {
            service.check_settings()?;
        }
        if self.has_data() {
            self.check_region()?;
        } else {
            self.check_empty_node()?;
        }
        self.check_other_tls_files()?;
        Ok(previous)
    }

    /// Fails if the system names a CA or a revocation list that is neither in the bundle nor on this machine. The node would not start again.
    fn check_other_tls_files(&self) -> Result<(), Error> {
        let concur::Security { client, peer, .. } = &self.system.security;
        let own_client_ca = self.bundle.client_trusted_pem.is_none().then_some(&client.trusted_ca_file);
        for path in own_client_ca.into_iter().chain([&client.crl_file, &peer.crl_file]) {
            let is_in_bundle = self.service.is_some() && *path == Path::new(protected_system::SERVICE_BUNDLE_DIR).join(CA_FILE);
            if path.is_absolute() && !path.exists() && !is_in_bundle {
                return Err(Error::invalid(format!(
                    "the bundle's system file names {}, which is not on this machine. Copy that file there first",
                    path.display()
                )));
            }
        }
        Ok(())
    }

    fn check_successor(&self, previous: &InstalledBundle) -> Result<(), Error> {
        let old = &previous.manifest;
        let new = &self.bundle.manifest;
        let directory = self.directory.display();

        let reason = if old.deployment_id != new.deployment_id {
            format!(
                "the bundle belongs to another cluster than the one in {directory}. To reuse this machine, stop its node, and move both \
                 that directory and {} away",
                previous.data_dir().display()
            )
        } else if old.node.name != new.node.name {
            format!("the bundle is for {}, but {directory} belongs to {1}. Install {1}.tar here", new.node.name, old.node.name)
        } else if old.ca_serial > new.ca_serial {
            format!(
                "the bundle would undo a rotation of the CA in {directory}. Write it from the current deployment directory. If only an \
                 older copy remains, run `concur cert rotate-ca --offline` on that"
            )
        } else {
            return Ok(());
        };
        Err(Error::invalid(reason))
    }

    /// Fails if the bundle was written before the installed one, and would change something.
    fn check_order(&self, previous: &InstalledBundle, update: &Update) -> Result<(), Error> {
        let installed_date = Duration::from_millis(previous.manifest.serial.unsigned_abs());
        let is_misdated = installed_date > SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() + CLOCK_SKEW_MAX;
        if previous.manifest.serial <= self.bundle.manifest.serial || is_misdated || update.changes.is_empty() {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "the bundle is older than the one in {}, and could undo a change: {}. Write a new one with `concur bundle create`. If it is \
             new, check the clock of the machine that wrote it",
            self.directory.display(),
            update.changes.join("; ")
        )))
    }

    /// Fails if the bundle puts the node in another region than its data records. The node would not start again.
    fn check_region(&self) -> Result<(), Error> {
        let node = self.bundle.node();
        let member = self.system.members.iter().find(|member| member.name == node && !member.region.is_empty());

        // A damaged data directory is for the node to report.
        let recorded = DataDir::peek_marker(&self.data.directory, REGION_MARKER).ok().flatten();
        match member.zip(recorded) {
            Some((member, recorded)) if member.region != recorded => Err(Error::invalid(format!(
                "{node} is in the region {recorded}, but the bundle puts it in {}, and a node's region cannot change. Write `region = \
                 \"{recorded}\"`, or add a node under another name and retire this one",
                member.region
            ))),
            _ => Ok(()),
        }
    }

    fn check_first(&self) -> Result<(), Error> {
        // An installation writes this id first, so these files and data are those of the same node.
        if read_text(&self.data.deployment_file).is_ok_and(|id| id.trim() == self.bundle.manifest.deployment_id) {
            return Ok(());
        }

        if self.has_data() {
            return Err(Error::invalid(format!(
                "{} has the data of a cluster that is not this bundle's. If nobody needs it, stop its node and remove it",
                self.data.directory.display()
            )));
        }
        match [SYSTEM_FILE, CA_FILE, CERTIFICATE_FILE].map(|file| self.directory.join(file)).iter().find(|path| path.exists()) {
            Some(path) => Err(Error::invalid(format!("the bundle would overwrite {}. Install it in an empty directory", path.display()))),
            None => Ok(()),
        }
    }

    fn check_empty_node(&self) -> Result<(), Error> {
        let node = self.bundle.node();
        if self.system.members.iter().all(|member| member.name != node) {
            return Err(Error::invalid(format!("the bundle retires {node}, but {} has no data", self.data.directory.display())));
        }

        let mut roots = vec![self.data_root.clone(), self.directory.clone()];
        roots.extend(self.service.and_then(Service::configured_data_root));
        if let Some(path) = roots.iter().find_map(|root| find_data(root, SEARCH_DEPTH)) {
            return Err(Error::invalid(format!(
                "{} has a node's data, which this bundle would hide by starting {node} empty. If nobody needs it, stop its node and \
                 remove it",
                path.display()
            )));
        }

        for backup in self.bundle.kind().backups() {
            if !backup.exists() {
                return Err(Error::invalid(format!(
                    "the bundle restores {}, which is not on this machine. Copy the backup there. If the cluster runs already, write a \
                     joining bundle with `concur bundle create`",
                    backup.display()
                )));
            }
            if let Some(service) = self.service {
                service.check_readable(backup)?;
            }
        }
        Ok(())
    }
}

/// What a node may do if no listed node has data, as a predicate.
fn describe_founding(founding: Option<&Founding>) -> String {
    match founding.map(|founding| &founding.backups[..]) {
        None => "can only join a cluster".into(),
        Some([]) => "may found an empty cluster".into(),
        Some(backups) => format!("may restore {}", Vec::from_iter(backups.iter().map(|path| path.display().to_string())).join(", ")),
    }
}

/// The absolute path without links, also if its last parts do not exist yet.
fn resolve_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let resolve_at = |ancestor: &Path| Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?));
    path.ancestors().find_map(resolve_at).unwrap_or_else(|| path.clone())
}

/// A node's data directory at or below `directory`.
fn find_data(directory: &Path, depth: usize) -> Option<PathBuf> {
    if holds_data(directory) && directory.join("log").is_dir() {
        return Some(directory.into());
    }
    let depth = depth.checked_sub(1)?;
    fs::read_dir(directory).ok()?.flatten().find_map(|entry| find_data(&entry.path(), depth))
}

fn lock(directory: &Path) -> Result<File, Error> {
    let file = File::open(directory).map_err(|error| Error::io("read", directory, error))?;
    file.lock().map_err(|error| Error::io("lock", directory, error))?;
    Ok(file)
}
