//! [`init()`] writes a new deployment directory, without contacting any host.

mod hosts;
mod system_file;
#[cfg(test)]
mod tests;

use crate::bundle::{BundleKind, SYSTEM_FILE};
use crate::certificates::CertificateStore;
use crate::deployment::{ID_FILE, PASSWORD_FILE, PROFILE_FILE};
use crate::{Deployment, Error, client_profile, files, protected_system};
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use concur::System;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const GITIGNORE: &str = "/secrets/\n/bundles/\n/nodes/\n";

/// The inputs of [`init`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct InitOptions {
    /// Each node's machine, as `HOST` or `HOST:PEER-PORT`, optionally after `REGION=` or `MEMBER=`. It may be empty if the members of
    /// the file have their real addresses.
    pub hosts: Vec<String>,
    /// The text of a system file to start from, such as the lab's `cluster.toml`.
    pub system_toml: Option<String>,
    /// A directory with the operator's own `ca.pem`, and `NAME.pem` and `NAME.key` for each node. Without it, a new CA signs them.
    pub own_certificates: Option<PathBuf>,
}

/// Writes a system file, certificates, root's password, a founding bundle for each node and a client profile into `directory`.
///
/// # Errors
///
/// Fails if the directory is not empty, or if the hosts, the file or the certificates are invalid. Nothing is written then.
///
/// # Examples
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let parent = tempfile::tempdir()?;
/// # let directory = parent.path().join("prod");
/// let mut options = concur_deploy::InitOptions::default();
/// options.hosts = ["db1.internal", "db2.internal", "db3.internal"].map(String::from).into();
///
/// let deployment = concur_deploy::init(&directory, &options)?;
/// assert!(deployment.bundle_path("db1").exists());
/// # Ok(())
/// # }
/// ```
pub fn init(directory: &Path, options: &InitOptions) -> Result<Deployment, Error> {
    let exists = check_unused(directory)?;
    let system_toml = system_file::build(options.system_toml.as_deref(), &options.hosts)?;
    let system = protected_system::parse(&system_toml, "the system with these hosts")?;
    check_names(&system)?;

    // The files appear only once all are complete.
    let parent = if exists { directory } else { directory.parent().filter(|path| *path != Path::new("")).unwrap_or(Path::new(".")) };
    fs::create_dir_all(parent).map_err(|error| Error::io("create", parent, error))?;
    let staging = tempfile::Builder::new().prefix(".concur-init-").tempdir_in(parent).map_err(|error| Error::io("write", parent, error))?;
    write_files(staging.path(), &system_toml, &system, options.own_certificates.as_deref())?;

    let published = if exists { move_entries(staging.path(), directory) } else { fs::rename(staging.path(), directory) };
    published.and_then(|()| fs::File::open(parent)?.sync_all()).map_err(|error| Error::io("create", directory, error))?;
    Deployment::open(directory)
}

/// Fails unless the directory is missing or empty, and returns whether it exists.
fn check_unused(directory: &Path) -> Result<bool, Error> {
    match fs::read_dir(directory).map(|mut entries| entries.next().is_none()) {
        Ok(true) => Ok(true),
        Ok(false) => Err(Error::invalid(format!(
            "{} is not empty, and init overwrites nothing. Choose another --out. To change an existing deployment, edit its {SYSTEM_FILE} \
             and run `concur rollout`",
            directory.display()
        ))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::io("create", directory, error)),
    }
}

/// A node's name is an argument of many commands, and a part of file names.
fn check_names(system: &System) -> Result<(), Error> {
    match system.members.iter().find(|member| member.name.starts_with('-')) {
        Some(member) => Err(Error::invalid(format!(
            "the node name {:?} begins with `-`, so commands would take it for a flag. Choose another",
            member.name
        ))),
        None => Ok(()),
    }
}

fn write_files(directory: &Path, system_toml: &str, system: &System, own_certificates: Option<&Path>) -> Result<(), Error> {
    files::write_new(&directory.join(".gitignore"), GITIGNORE.as_bytes(), files::PUBLIC)?;
    match own_certificates {
        Some(own) => CertificateStore::import(directory, own, &protected_system::node_identities(system))?,
        None => CertificateStore::create(directory)?,
    };

    for file in [ID_FILE, PASSWORD_FILE] {
        let path = directory.join(file);
        let line = random_line().map_err(|error| Error::io("generate", &path, error))?;
        files::write_new(&path, line.as_bytes(), files::PRIVATE)?;
    }
    files::write_new(&directory.join(SYSTEM_FILE), system_toml.as_bytes(), files::PUBLIC)?;
    files::write_new(&directory.join(PROFILE_FILE), client_profile::to_toml(system).as_bytes(), files::PUBLIC)?;

    Deployment::open(directory)?.write_bundles(&[], &BundleKind::NewCluster, None).map(drop)
}

/// A line with 128 random bits.
fn random_line() -> std::io::Result<String> {
    let mut bytes = [0; 16];
    SystemRandom::new().fill(&mut bytes).map_err(|_| std::io::Error::other("the system provides no random numbers"))?;
    Ok(base16ct::lower::encode_string(&bytes) + "\n")
}

/// Fills an existing directory, which may be a mount point or a working directory, and so must not be replaced.
fn move_entries(from: &Path, to: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(from)?.collect::<Result<Vec<_>, _>>()? {
        fs::rename(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}
