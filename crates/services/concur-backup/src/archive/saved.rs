//! [`SavedBackup`] opens one backup, and verifies its files.

use super::index::INDEX_NAME;
use super::manifest::{Manifest, ManifestEntry};
use super::{archive, invalid, with_context};
use crate::files::StagingArea;
use crate::restore::{Summary, check_machine_state, inspect_snapshot};
use concur_directory::{AuditChain, AuditEntry};
use std::fs::File;
use std::io::{BufRead, BufReader, Error, ErrorKind, Read, Result, Write};
use std::path::{Path, PathBuf};

const AUDIT_LINE_BYTES_MAX: u64 = 1 << 20;
/// The directories that `PrivateTmp` and `ProtectHome` hide from a service.
const HIDDEN_DIRECTORIES: [&str; 5] = ["/tmp", "/var/tmp", "/home", "/root", "/run/user"];

/// A backup whose manifest has been read. An archive is unpacked into a private temporary directory, which lasts as long as this value.
#[derive(Debug)]
pub struct SavedBackup {
    /// Its name in messages.
    pub name: String,
    /// Its manifest.
    pub manifest: Manifest,
    pub(super) directory: PathBuf,
    pub(super) is_from_etcd: bool,
    pub(super) _temporary_directory: Option<StagingArea>,
}

impl SavedBackup {
    /// Opens a backup's directory, or a `tar` archive of one.
    ///
    /// # Errors
    ///
    /// As for [`Manifest::read`] and [`from_archive`](Self::from_archive).
    pub fn open(path: &Path) -> Result<Self> {
        let name = path.display().to_string();
        if !path.join(Manifest::FILE_NAME).exists() && (name.contains("://") && !path.exists() || path.join(INDEX_NAME).exists()) {
            return Err(invalid(format!("{name} is remote or encrypted; make a plain copy with `concur backup fetch`")));
        }
        if !path.is_dir() {
            return Self::from_archive(&name, File::open(path).map_err(with_context(format!("cannot read {name}")))?, None);
        }
        Ok(Self { name, manifest: Manifest::read(path)?.0, directory: path.to_owned(), is_from_etcd: false, _temporary_directory: None })
    }

    /// Like [`open`](Self::open), for a node that may run under systemd.
    ///
    /// # Errors
    ///
    /// As for [`open`](Self::open). If the packaged unit hides the path, the error says so.
    pub fn open_in_service(path: &Path) -> Result<Self> {
        Self::open(path).map_err(|error| {
            let is_invisible = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied);
            let Some(hidden) = HIDDEN_DIRECTORIES.iter().find(|directory| is_invisible && path.starts_with(directory)) else {
                return error;
            };
            let remedy = "put the backup elsewhere, such as in /var/backups, and let the user `concur` read it";
            Error::new(error.kind(), format!("{error}. Under its systemd unit the node cannot see {hidden}: {remedy}"))
        })
    }

    /// Reads a `tar` stream to its end. Its files may take `spool_bytes_max`, or [the default](Self::default_spool_bytes_max).
    ///
    /// # Errors
    ///
    /// Fails if the stream is truncated or too large, has an unsafe path or a link, or does not hold exactly one backup.
    pub fn from_archive(name: &str, stream: impl Read, spool_bytes_max: Option<u64>) -> Result<Self> {
        let temporary = StagingArea::new_in(&std::env::temp_dir())?;
        let directory = temporary.path();
        std::fs::create_dir(&directory)?;

        let bytes_max = spool_bytes_max.unwrap_or_else(Self::default_spool_bytes_max);
        let (manifest, _) =
            archive::unpack(stream, &directory, bytes_max).and_then(|()| Manifest::read(&directory)).map_err(with_context(name))?;
        Ok(Self { name: name.into(), manifest, directory, is_from_etcd: false, _temporary_directory: Some(temporary) })
    }

    /// The default limit on a stream's temporary files: half of the free space in [`std::env::temp_dir`].
    pub fn default_spool_bytes_max() -> u64 {
        Self::free_bytes(&std::env::temp_dir()) / 2
    }

    pub(super) fn free_bytes(directory: &Path) -> u64 {
        let space = rustix::fs::statvfs(directory).ok().filter(|space| space.f_blocks > 0);
        space.map_or(u64::MAX, |space| space.f_bavail.saturating_mul(space.f_frsize))
    }

    /// The error of a stream that exceeds such a limit.
    #[doc(hidden)]
    pub fn spool_error(bytes_max: u64) -> std::io::Error {
        archive::spool_error(bytes_max)
    }

    /// The start of the names of this process's temporary directories, for a program that removes them on a signal.
    pub fn temporary_prefix() -> String {
        StagingArea::own_prefix()
    }

    /// Writes the backup as a `tar` stream, and flushes it.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read, or the stream cannot be written.
    pub fn write_archive(&self, stream: impl Write) -> Result<()> {
        archive::pack(&self.directory, self.file_names(), stream)
    }

    /// Checks every file against its checksums and the manifest, and loads each store and tree. That takes the memory of one tree, or of
    /// one store's keys.
    ///
    /// # Errors
    ///
    /// Names each file that is missing, damaged or from another backup.
    pub fn verify(&self) -> Result<()> {
        self.verify_with(|entry| self.load_snapshot(entry))
    }

    /// Like [`verify`](Self::verify), for a copy in `region`, which lacks the snapshots that may not be there.
    ///
    /// # Errors
    ///
    /// As for [`verify`](Self::verify).
    pub fn verify_copy_in(&self, region: &str) -> Result<()> {
        let is_left_out = |entry: &ManifestEntry| entry.excludes(region) && !self.directory.join(&entry.file).exists();
        self.verify_with(|entry| if is_left_out(entry) { Ok(()) } else { self.load_snapshot(entry) })
    }

    /// The namespaces whose snapshots this copy lacks.
    pub fn absent_namespaces(&self) -> Vec<&str> {
        self.manifest.namespaces.iter().filter(|entry| !self.directory.join(&entry.file).exists()).map(|entry| &*entry.name).collect()
    }

    pub(super) fn verify_checksums(&self) -> Result<()> {
        self.verify_with(|entry| self.verify_snapshot(entry).map(drop))
    }

    pub(super) fn check_manifest(&self) -> Result<()> {
        let reason = || format!("{}: {} was changed after it was saved", self.name, Manifest::FILE_NAME);
        if self.manifest.is_altered { Err(invalid(reason())) } else { Ok(()) }
    }

    fn load_snapshot(&self, entry: &ManifestEntry) -> Result<()> {
        let result = check_machine_state(&self.directory.join(&entry.file), &self.verify_snapshot(entry)?);
        result.map_err(|error| invalid(format!("{}: {}: its state cannot be loaded: {error}", self.name, entry.file)))
    }

    fn verify_with(&self, check: impl Fn(&ManifestEntry) -> Result<()>) -> Result<()> {
        let results = self.manifest.namespaces.iter().map(check).chain([self.check_manifest(), self.read_audit_log(drop)]);
        let errors: Vec<_> = results.filter_map(|result| Some(result.err()?.to_string())).collect();
        if errors.is_empty() { Ok(()) } else { Err(invalid(errors.join("\n"))) }
    }

    /// The manifest comes first.
    pub(super) fn file_names(&self) -> impl Iterator<Item = &str> {
        let audit_log = Some(Manifest::AUDIT_FILE_NAME).filter(|name| self.directory.join(name).exists());
        [Manifest::FILE_NAME].into_iter().chain(audit_log).chain(self.manifest.namespaces.iter().map(|entry| entry.file.as_str()))
    }

    pub(super) fn verify_snapshot(&self, entry: &ManifestEntry) -> Result<Summary> {
        let verify = || {
            let summary = inspect_snapshot(File::open(self.directory.join(&entry.file))?).map_err(invalid)?;
            if entry.describes(&summary) { Ok(summary) } else { Err(invalid("it is not the file that the backup lists")) }
        };
        verify().map_err(with_context(format!("{}: {}", self.name, entry.file)))
    }

    /// Verifies the audit log, if the backup should have one, and visits its entries.
    pub(super) fn read_audit_log(&self, visit: impl FnMut(AuditEntry)) -> Result<()> {
        let (path, expected_count) = (self.directory.join(Manifest::AUDIT_FILE_NAME), self.manifest.audit_entries);
        if expected_count == 0 && !path.exists() {
            return Ok(());
        }
        let check_count = |count| if count < expected_count { Err(invalid("it is truncated")) } else { Ok(()) };
        read_audit_file(&path, visit).and_then(check_count).map_err(with_context(format!("{}: {}", self.name, Manifest::AUDIT_FILE_NAME)))
    }
}

/// Verifies an audit file line by line, and returns the number of its entries.
pub(crate) fn read_audit_file(path: &Path, mut visit: impl FnMut(AuditEntry)) -> Result<u64> {
    let (mut reader, mut chain, mut line) = (BufReader::new(File::open(path)?), AuditChain::default(), String::new());
    while reader.by_ref().take(AUDIT_LINE_BYTES_MAX).read_line(&mut line)? > 0 {
        if !line.trim().is_empty() {
            visit(chain.verify(line.trim_end()).map_err(|error| invalid(format!("entry {}: {error}", chain.count() + 1)))?);
        }
        line.clear();
    }
    Ok(chain.count())
}
