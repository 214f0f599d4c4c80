//! A [`Bundle`] has everything that one node needs, in one tar file. It never has a CA's key.
//!
//! The archive has a fixed set of entries, which are read into memory by name. Their checksums detect damage, but not forgery: whoever
//! installs a bundle trusts it.

use crate::Error;
use crate::certificates::{NodeCredentials, NodeIdentity};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use toml_edit::{Array, DocumentMut, value};

pub(crate) const MANIFEST_FILE: &str = "bundle.toml";
pub(crate) const SYSTEM_FILE: &str = "system.toml";
pub(crate) const CA_FILE: &str = "ca.pem";
pub(crate) const CLIENT_CA_FILE: &str = "client-ca.pem";
pub(crate) const CERTIFICATE_FILE: &str = "node.pem";
const KEY_FILE: &str = "node.key";
const PASSWORD_FILE: &str = "root-password";
const CHECKSUMS_FILE: &str = "SHA256SUMS";

const FORMAT: i64 = 1;
const BUNDLE_BYTES_MAX: u64 = 8 << 20;

/// How long a bundle may found a cluster. Provisioning scripts keep the first bundles for years, and would otherwise start an empty cluster
/// with the old CA and password once all machines are replaced.
pub(crate) const FOUNDING_AGE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The files of one node.
#[derive(Clone)]
pub struct Bundle {
    pub(crate) manifest: Manifest,
    pub(crate) system_toml: String,
    pub(crate) trusted_pem: String,
    /// The CAs that verify clients. Present only if the system opts in to the client CA, because earlier installers refuse the entry.
    pub(crate) client_trusted_pem: Option<String>,
    pub(crate) credentials: NodeCredentials,
    /// Present unless the bundle can only join.
    pub(crate) root_password: Option<String>,
}

/// What a bundle's node does if no listed node has data. If any has, the node joins it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum BundleKind {
    /// It waits. The bundle lacks root's password.
    Join,
    /// It founds an empty cluster with the others.
    NewCluster,
    /// It founds a cluster from the backups at these paths on its machine.
    Restore(Vec<PathBuf>),
}

/// The identity of a bundle.
#[derive(Debug, Clone)]
pub(crate) struct Manifest {
    /// The random id of the deployment, which outlasts its CAs.
    pub(crate) deployment_id: String,
    pub(crate) node: NodeIdentity,
    /// Orders a node's bundles. It is the Unix time in milliseconds, raised above that of the previous bundle.
    pub(crate) serial: i64,
    /// Orders the states of the deployment's CAs. It is zero before the first rotation.
    pub(crate) ca_serial: i64,
    pub(crate) kind: BundleKind,
}

impl Bundle {
    /// Reads a bundle, and verifies its checksums.
    ///
    /// # Errors
    ///
    /// Fails if the input is not a bundle, is damaged, or exceeds 8 MiB.
    pub fn read(input: impl Read) -> Result<Self, Error> {
        let mut bytes = Vec::new();
        input.take(BUNDLE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| Error::io("read", Path::new("the bundle"), error))?;
        Self::decode(&bytes).map_err(|reason| {
            Error::invalid(format!("cannot use the bundle: {reason}. Copy it again, or write a new one with `concur bundle create`"))
        })
    }

    /// Like [`read`](Self::read), from a file.
    ///
    /// # Errors
    ///
    /// Also fails if the file cannot be opened.
    pub fn open(path: &Path) -> Result<Self, Error> {
        Self::read(std::fs::File::open(path).map_err(|error| Error::io("read", path, error))?)
    }

    /// The name of its node.
    pub fn node(&self) -> &str {
        &self.manifest.node.name
    }

    /// Whether it may found a cluster.
    pub fn kind(&self) -> &BundleKind {
        &self.manifest.kind
    }

    /// The system that it carries, unless this release cannot read it.
    pub(crate) fn system(&self) -> Option<concur::System> {
        concur::System::from_toml(&self.system_toml).ok()
    }

    pub(crate) fn encode(&self) -> std::io::Result<Vec<u8>> {
        let mut entries = BTreeMap::from([
            (MANIFEST_FILE.to_owned(), self.manifest.to_toml()),
            (SYSTEM_FILE.to_owned(), self.system_toml.clone()),
            (CA_FILE.to_owned(), self.trusted_pem.clone()),
            (CERTIFICATE_FILE.to_owned(), self.credentials.certificate_pem.clone()),
            (KEY_FILE.to_owned(), self.credentials.key_pem.clone()),
        ]);
        if let Some(pem) = &self.client_trusted_pem {
            entries.insert(CLIENT_CA_FILE.to_owned(), pem.clone());
        }
        if let Some(password) = &self.root_password {
            entries.insert(PASSWORD_FILE.to_owned(), password.clone());
        }
        entries.insert(CHECKSUMS_FILE.to_owned(), checksums(&entries));

        let mut archive = tar::Builder::new(Vec::new());
        for (name, text) in entries {
            let mut header = tar::Header::new_ustar();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(self.manifest.serial.unsigned_abs() / 1000);
            archive.append_data(&mut header, name, text.as_bytes())?;
        }
        archive.into_inner()
    }

    fn decode(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() as u64 > BUNDLE_BYTES_MAX {
            return Err(format!("it is larger than {} MiB", BUNDLE_BYTES_MAX >> 20));
        }
        if bytes.is_empty() {
            return Err("it is empty".into());
        }

        let mut entries = read_entries(bytes).map_err(|_| "it is damaged, or is not a tar archive of text files")?;
        let stated_checksums = entries.remove(CHECKSUMS_FILE).ok_or("it is damaged, or is another kind of archive")?;
        if stated_checksums != checksums(&entries) {
            return Err("it is damaged, because its checksums do not match".into());
        }

        let mut take = |name: &str| entries.remove(name).ok_or_else(|| format!("it lacks {name}"));
        let manifest = Manifest::parse(&take(MANIFEST_FILE)?)?;
        let bundle = Self {
            system_toml: take(SYSTEM_FILE)?,
            trusted_pem: take(CA_FILE)?,
            client_trusted_pem: take(CLIENT_CA_FILE).ok(),
            credentials: NodeCredentials { certificate_pem: take(CERTIFICATE_FILE)?, key_pem: take(KEY_FILE)? },
            root_password: if manifest.kind == BundleKind::Join { None } else { Some(take(PASSWORD_FILE)?) },
            manifest,
        };

        match entries.keys().next() {
            Some(name) => Err(format!("it has the unexpected entry {name:?}")),
            None => Ok(bundle),
        }
    }
}

impl std::fmt::Debug for Bundle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bundle").field("manifest", &self.manifest).finish_non_exhaustive()
    }
}

impl BundleKind {
    /// `join`, `new-cluster` or `restore`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::NewCluster => "new-cluster",
            Self::Restore(_) => "restore",
        }
    }

    /// The backups from which the node would found a cluster.
    pub fn backups(&self) -> &[PathBuf] {
        match self {
            Self::Restore(backups) => backups,
            _ => &[],
        }
    }
}

impl Manifest {
    /// Whether the bundle has root's password, and is recent enough to found a cluster with it.
    pub(crate) fn may_found(&self) -> bool {
        let written = Duration::from_millis(self.serial.unsigned_abs());
        let age = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(written);
        self.kind != BundleKind::Join && age <= FOUNDING_AGE_MAX
    }

    pub(crate) fn to_toml(&self) -> String {
        let mut document = DocumentMut::new();
        document["format"] = value(FORMAT);
        document["deployment"] = value(&self.deployment_id);
        document["node"] = value(&self.node.name);
        document["hosts"] = value(Array::from_iter(&self.node.hosts));
        document["serial"] = value(self.serial);
        document["ca_serial"] = value(self.ca_serial);
        document["kind"] = value(self.kind.name());
        document["backups"] = value(Array::from_iter(self.kind.backups().iter().map(|path| path.display().to_string())));
        document.to_string()
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let document: DocumentMut = text.parse().map_err(|_| format!("its {MANIFEST_FILE} is not valid TOML"))?;
        match document.get("format").and_then(|item| item.as_integer()) {
            Some(format) if format > FORMAT => Err(format!("it has format {format}, which needs a later release of concur")),
            _ => Self::from_document(&document).ok_or_else(|| format!("its {MANIFEST_FILE} is damaged")),
        }
    }

    fn from_document(document: &DocumentMut) -> Option<Self> {
        let text = |key: &str| document.get(key)?.as_str().map(String::from);
        let texts = |key: &str| -> Option<Vec<String>> {
            let items = document.get(key)?.as_array()?;
            items.iter().map(|item| item.as_str().map(String::from)).collect()
        };

        let backups = Vec::from_iter(texts("backups")?.into_iter().map(PathBuf::from));
        let kind = match text("kind")?.as_str() {
            "join" => BundleKind::Join,
            "new-cluster" => BundleKind::NewCluster,
            "restore" if !backups.is_empty() => BundleKind::Restore(backups),
            _ => return None,
        };

        // The name becomes part of paths.
        let name = text("node")?;
        concur_directory::check_listed_name("node", &name).ok()?;

        let node = NodeIdentity { name, hosts: texts("hosts")? };
        let number = |key: &str| document.get(key)?.as_integer();
        Some(Self { deployment_id: text("deployment")?, node, serial: number("serial")?, ca_serial: number("ca_serial")?, kind })
    }
}

fn read_entries(bytes: &[u8]) -> std::io::Result<BTreeMap<String, String>> {
    let mut entries = BTreeMap::new();
    let mut archive = tar::Archive::new(bytes);
    // Raw entries are never expanded, so together they are no larger than the archive.
    for entry in archive.entries()?.raw(true) {
        let mut entry = entry?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let mut text = String::new();
        entry.read_to_string(&mut text)?;

        if !entry.header().entry_type().is_file() || entries.insert(name, text).is_some() {
            return Err(std::io::ErrorKind::InvalidData.into());
        }
    }
    Ok(entries)
}

/// The checksums, as `sha256sum` prints them.
fn checksums(entries: &BTreeMap<String, String>) -> String {
    let mut lines = String::new();
    for (name, text) in entries {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, text.as_bytes());
        lines += &format!("{}  {name}\n", base16ct::lower::encode_string(digest.as_ref()));
    }
    lines
}
