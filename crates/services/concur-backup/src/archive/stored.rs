//! [`StoredBackup`] verifies one backup of a series, and downloads it as the [`SavedBackup`] that every restore reads.

use super::encryption::Cipher;
use super::index::{HashingReader, Index};
use super::manifest::Manifest;
use super::removal::ORIGINAL_NAME;
use super::residency::region_may_hold;
use super::saved::SavedBackup;
use super::series::BackupSeries;
use super::{invalid, with_context};
use crate::files::{Access, PendingDirectory, PendingFile, StagingArea};
use crate::restore::RuleOverrides;
use concur_directory::keyspace_of_shard;
use flate2::read::MultiGzDecoder;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read, Result, Write};
use std::path::{Path, PathBuf};

/// A backup of a [`BackupSeries`] whose index has been read. All methods block.
#[derive(Debug, Clone)]
pub struct StoredBackup {
    /// If it was found as the latest, the number of newer backups that are not good.
    pub newer_flawed_count: usize,
    /// If it was found as the latest, the names that might have changed the choice, each with the reason why it did not count:
    /// newer failed runs, failed runs of other clusters, regions or keyspaces, and older backups that are archived or unreadable.
    pub passed_over: BTreeMap<String, String>,
    /// If it comes from a listing, the objects that its index names and the storage lacks.
    pub missing_objects: Vec<String>,
    pub(super) series: BackupSeries,
    pub(super) name: String,
    pub(super) index: Index,
    /// The present objects, if it comes from a listing.
    pub(super) etags: BTreeMap<String, Option<String>>,
}

/// The keys for a download, and its choice of snapshots. It always has the manifest and the audit log.
#[derive(Debug, Clone, Default)]
pub struct DownloadOptions {
    /// Files with private keys for `age`.
    pub identities: Vec<PathBuf>,
    /// The limit on the temporary files; by default, half of the free space.
    pub spool_bytes_max: Option<u64>,
    /// The only namespace to download.
    pub namespace: Option<String>,
    /// The only keyspace to download.
    pub keyspace: Option<String>,
    /// Leaves out the snapshots that this region may not hold.
    pub region: Option<String>,
    /// The jurisdictions that the new cluster gives that region, in lower case.
    pub jurisdictions: BTreeSet<String>,
    /// The restore's changes to the residency rules.
    pub rule_overrides: RuleOverrides,
}

impl StoredBackup {
    /// Its URL or path.
    pub fn location(&self) -> String {
        self.series.location_of(&self.name)
    }

    /// The unencrypted part of its manifest: the time, the origin, and each namespace's name and state.
    pub fn summary(&self) -> &Manifest {
        &self.index.summary
    }

    /// Whether a download needs an identity.
    pub fn is_encrypted(&self) -> bool {
        self.index.encrypted
    }

    /// The size of its objects.
    pub fn size_bytes(&self) -> u64 {
        self.index.objects.values().fold(0, |sum, entry| sum.saturating_add(entry.bytes))
    }

    /// Compares each object with its hash, which needs no identity. It leaves out and returns the namespaces whose rules lack `region`.
    ///
    /// # Errors
    ///
    /// Names the first object that is damaged or cannot be read.
    pub fn verify_hashes(&self, region: Option<&str>) -> Result<Vec<&str>> {
        let foreign = self.summary().namespaces.iter().filter(|entry| region.is_some_and(|region| entry.excludes(region)));
        let (names, objects): (_, Vec<_>) = foreign.map(|entry| (&*entry.name, self.index.object_name(&entry.file))).unzip();
        if let Some(directory) = &self.index.plain_directory {
            let backup = SavedBackup::open(directory)?;
            return region.map_or_else(|| backup.verify(), |region| backup.verify_copy_in(region)).map(|()| names);
        }

        self.index.objects.keys().filter(|object| !objects.contains(object)).try_for_each(|object| self.read_object(object, |_| Ok(())))?;
        Ok(names)
    }

    /// Downloads it into a private directory in [`std::env::temp_dir`]. A plain backup is opened in its place.
    ///
    /// # Errors
    ///
    /// Fails if an object is damaged, or cannot be read or decrypted, or if the files exceed their limit.
    pub fn download(&self, options: &DownloadOptions) -> Result<SavedBackup> {
        if let Some(directory) = &self.index.plain_directory {
            return SavedBackup::open(directory);
        }

        let parent = std::env::temp_dir();
        let temporary = StagingArea::new_in(&parent).map_err(with_context(format!("cannot write to {}", parent.display())))?;
        let directory = temporary.path();
        std::fs::create_dir(&directory)?;

        self.download_files(&directory, options, options.spool_bytes_max.unwrap_or_else(SavedBackup::default_spool_bytes_max))?;
        Ok(SavedBackup {
            name: self.location(),
            manifest: Manifest::read(&directory)?.0,
            directory,
            is_from_etcd: false,
            _temporary_directory: Some(temporary),
        })
    }

    /// Downloads it into an empty or absent directory, and returns the names of the files. Repeating the call changes nothing.
    ///
    /// # Errors
    ///
    /// As for [`download`](Self::download), and for a plain backup. The directory is then unchanged.
    pub fn download_to(&self, directory: &Path, options: &DownloadOptions) -> Result<Vec<String>> {
        if self.index.plain_directory.is_some() {
            return Err(invalid(format!("{} is a plain backup, which needs no download: use or copy its directory", self.location())));
        }
        if Manifest::read(directory).is_ok_and(|(manifest, _)| manifest.to_summary() == *self.summary()) {
            let names = self.select_files(directory, options)?;
            if names.iter().all(|name| directory.join(name).exists()) {
                return Ok(names);
            }
        }

        let creation_failure = with_context(format!("cannot create {}", directory.display()));
        let pending = PendingDirectory::create(directory, Access::Private).map_err(&creation_failure)?;
        let bytes_max = options.spool_bytes_max.unwrap_or_else(|| SavedBackup::free_bytes(&pending.temporary_path()) / 2);
        let names = self.download_files(&pending.temporary_path(), options, bytes_max)?;
        self.record_location_in(&pending.temporary_path()).map_err(&creation_failure)?;
        pending.commit(&Vec::from_iter([ORIGINAL_NAME].into_iter().chain(names.iter().map(String::as_str)))).map_err(creation_failure)?;
        Ok(names)
    }

    /// Marks a directory as a copy, so that its removal does not count as that of this backup.
    fn record_location_in(&self, directory: &Path) -> Result<()> {
        let pending = PendingFile::create(&directory.join(ORIGINAL_NAME), Access::Private)?;
        writeln!(pending.file(), "{}", self.location())?;
        pending.commit()
    }

    /// Trusts an unchanged ETag. A directory has none, and a copied bucket may have others, so then the hash decides.
    pub(super) fn check_object(&self, object: &str) -> Result<()> {
        let saved_etag = self.index.objects.get(object).map(|entry| &entry.etag).filter(|etag| etag.is_some());
        if saved_etag.is_some() && saved_etag == self.etags.get(object) { Ok(()) } else { self.read_object(object, |_| Ok(())) }
    }

    fn download_files(&self, directory: &Path, options: &DownloadOptions, bytes_max: u64) -> Result<Vec<String>> {
        if self.is_encrypted() && options.identities.is_empty() {
            return Err(invalid(format!("{} is encrypted: pass --identity with a private key", self.location())));
        }
        let cipher = Cipher::Decrypt(if self.is_encrypted() { &options.identities } else { &[] });

        let limit_error =
            format!("the backup needs over {bytes_max} bytes; raise --spool-limit, or put TMPDIR or the output on a larger disk");
        let mut allowed_bytes = bytes_max;
        let mut download = |name: &str| {
            let pending = PendingFile::create(&directory.join(name), Access::Private)?;
            let decompress = |compressed: &mut dyn Read| {
                let size_bytes = io::copy(&mut MultiGzDecoder::new(compressed).take(allowed_bytes.saturating_add(1)), &mut pending.file())?;
                allowed_bytes = allowed_bytes.checked_sub(size_bytes).ok_or_else(|| io::Error::other(limit_error.clone()))?;
                Ok(())
            };
            self.read_object(&self.index.object_name(name), |object| cipher.apply(object, decompress))?;
            pending.commit()
        };

        download(Manifest::FILE_NAME)?;
        let names = self.select_files(directory, options)?;
        names.iter().filter(|name| *name != Manifest::FILE_NAME).try_for_each(|name| download(name))?;
        Ok(names)
    }

    /// Chooses files by the manifest in `directory`, which comes last.
    fn select_files(&self, directory: &Path, options: &DownloadOptions) -> Result<Vec<String>> {
        let (manifest, mut backup) = Manifest::read(directory)?;
        backup.rule_overrides = options.rule_overrides.clone();

        let selected = manifest.namespaces.iter().zip(&backup.namespaces).filter(|(entry, saved)| {
            options.namespace.as_ref().is_none_or(|name| *name == entry.name)
                && options.keyspace.as_deref().is_none_or(|name| keyspace_of_shard(&entry.name) == Some(name))
                && options.region.as_ref().is_none_or(|region| region_may_hold(&options.jurisdictions, region, &backup, saved))
        });
        let audit_log = (manifest.audit_entries > 0).then_some(Manifest::AUDIT_FILE_NAME);
        Ok(selected.map(|(entry, _)| entry.file.as_str()).chain(audit_log).chain([Manifest::FILE_NAME]).map(String::from).collect())
    }

    /// Passes an object to `decode`, and checks its hash. That also tells a damaged object from a wrong key.
    fn read_object(&self, object: &str, decode: impl FnOnce(&mut (dyn Read + Send)) -> Result<()>) -> Result<()> {
        let key = format!("{}/{object}", self.name);
        let read = || {
            let expected =
                self.index.objects.get(object).filter(|_| !object.contains('/')).ok_or_else(|| invalid("the index is damaged"))?;
            let mut reader = HashingReader::new(self.series.storage.get(&key)?.take(expected.bytes.saturating_add(1)));
            let result = decode(&mut reader);
            let may_be_damage = |kind| matches!(kind, ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::UnexpectedEof);
            if result.as_ref().is_err_and(|error| !may_be_damage(error.kind())) {
                return result;
            }

            io::copy(&mut reader, &mut io::sink())?;
            let is_intact = reader.finish(None).sha256 == expected.sha256;
            if is_intact {
                result
            } else {
                Err(invalid("it is damaged, truncated or from another backup: its hash differs from the index"))
            }
        };
        read().map_err(self.series.failure("read", &key))
    }
}
