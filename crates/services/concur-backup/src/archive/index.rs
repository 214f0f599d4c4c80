//! The unencrypted objects of a stored backup: the [`Marker`] is written first, and the [`Index`] last.

use super::manifest::Manifest;
use concur_directory::ClusterIdentity;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io::{Read, Result};
use std::path::PathBuf;

pub(super) const MARKER_NAME: &str = "started.json";
pub(super) const INDEX_NAME: &str = "index.json";
pub(super) const INDEX_VERSION: u64 = 1;

/// The owner and the age of a backup that may never get its index.
#[derive(Serialize, Deserialize)]
pub(super) struct Marker {
    pub(super) time_ms: u64,
    pub(super) identity: Option<ClusterIdentity>,
    /// See [`Manifest::id`].
    pub(super) id: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Index {
    pub(super) version: u64,
    pub(super) encrypted: bool,
    /// See [`Manifest::to_summary`].
    pub(super) summary: Manifest,
    pub(super) objects: BTreeMap<String, IndexEntry>,
    /// The directory of a plain backup. Its index is derived from its manifest, and is never stored.
    #[serde(skip)]
    pub(super) plain_directory: Option<PathBuf>,
}

/// An object as it is stored: compressed and encrypted.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct IndexEntry {
    pub(super) bytes: u64,
    pub(super) sha256: String,
    pub(super) etag: Option<String>,
}

impl Index {
    /// Describes a plain backup. The entries have no hashes, because its manifest and its files have their own.
    pub(super) fn of_plain_backup(directory: PathBuf) -> Result<Self> {
        let (manifest, _) = Manifest::read(&directory)?;
        let audit_log = (manifest.audit_entries > 0).then_some(Manifest::AUDIT_FILE_NAME);
        let snapshots = manifest.namespaces.iter().map(|entry| entry.file.as_str());

        let mut objects = BTreeMap::new();
        for name in snapshots.chain(audit_log).chain([Manifest::FILE_NAME]) {
            let bytes = directory.join(name).metadata().map_or(0, |metadata| metadata.len());
            objects.insert(name.to_owned(), IndexEntry { bytes, sha256: String::new(), etag: None });
        }
        Ok(Self { version: INDEX_VERSION, encrypted: false, summary: manifest.to_summary(), objects, plain_directory: Some(directory) })
    }

    pub(super) fn object_name(&self, file_name: &str) -> String {
        if self.plain_directory.is_some() {
            return file_name.into();
        }
        format!("{file_name}.gz{}", if self.encrypted { ".age" } else { "" })
    }
}

/// Computes the [`IndexEntry`] of the bytes that pass through it.
pub(super) struct HashingReader<R> {
    source: R,
    hasher: Sha256,
    bytes: u64,
}

impl<R> HashingReader<R> {
    pub(super) fn new(source: R) -> Self {
        Self { source, hasher: Sha256::new(), bytes: 0 }
    }

    pub(super) fn finish(self, etag: Option<String>) -> IndexEntry {
        IndexEntry { bytes: self.bytes, sha256: base16ct::lower::encode_string(&self.hasher.finalize()), etag }
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let count = self.source.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        self.bytes += count as u64;
        Ok(count)
    }
}
