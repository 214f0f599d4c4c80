//! `RecordFile` reads and writes one checksummed file of a data directory.
//!
//! A missing file is never an error. The response to a file that cannot be read is part of the type, so `read` returns a `Result` only if
//! that response is [`Stop`].

use super::codec::Codec;
use crate::error::{NodeError, PERMISSION_ADVICE, io};
use concur_store::dir::{overwrite_checksummed, read_checksummed, write_checksummed};
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

/// A file that holds a `T`. `Response` is [`Stop`], [`Warn`] or [`Ignore`].
pub(crate) struct RecordFile<T, Response> {
    pub(crate) name: &'static str,
    pub(super) codec: Codec<T>,
    pub(super) durability: Durability,
    pub(super) unknown_format: UnknownFormat,
    /// The response to a checksum mismatch, and to a failed read.
    pub(super) on_damage: Response,
}

/// How a record is written.
pub(super) enum Durability {
    /// A synced file replaces the old one atomically.
    Synced,
    /// The file is overwritten in place and not synced, so a crash may damage it.
    Unsynced,
}

/// The meaning of a file that has a valid checksum, but that its codec cannot decode.
pub(super) enum UnknownFormat {
    /// It is damaged.
    Damage,
    /// A later release wrote it. After a downgrade every node may have such a file, so the error does not advise discarding data.
    LaterRelease,
    /// It counts as missing.
    Missing,
}

/// The read fails. The advice follows the file's path in the error.
pub(crate) enum Stop {
    WithoutAdvice,
    /// The advice is harmless, whatever the cause.
    WithAdvice(&'static str),
    /// The advice may discard data, so it is given only if the contents are at fault.
    WithAdviceIfDamaged(&'static str),
}

/// The node logs a warning, and continues as if the file were missing.
pub(crate) struct Warn {
    /// A sentence that ends the warning.
    pub(super) consequence: Option<&'static str>,
}

/// The node silently continues as if the file were missing.
pub(crate) struct Ignore {
    /// Why that is safe.
    #[expect(dead_code, reason = "the field makes every ignored error state its reason")]
    pub(super) reason: &'static str,
}

impl<T> RecordFile<T, Stop> {
    /// Reads the record, if its file exists.
    pub(crate) fn read(&self, data_dir: &Path) -> Result<Option<T>, NodeError> {
        self.try_read(data_dir).map_err(|source| {
            let advice = match (&self.on_damage, source.kind()) {
                (Stop::WithAdvice(advice), _) | (Stop::WithAdviceIfDamaged(advice), ErrorKind::InvalidData) => format!(", {advice}"),
                (Stop::WithAdviceIfDamaged(_), ErrorKind::PermissionDenied) => format!(". {PERMISSION_ADVICE}"),
                _ => String::new(),
            };
            NodeError::Io { what: format!("cannot read {}{advice}", self.path(data_dir).display()), source }
        })
    }
}

impl<T> RecordFile<T, Warn> {
    /// Reads the record, if its file exists and is intact.
    pub(crate) fn read(&self, data_dir: &Path) -> Option<T> {
        self.try_read(data_dir).unwrap_or_else(|error| {
            let consequence = self.on_damage.consequence.map(|sentence| format!(". {sentence}")).unwrap_or_default();
            tracing::warn!("cannot read the file `{}`: {error}{consequence}", self.name);
            None
        })
    }
}

impl<T> RecordFile<T, Ignore> {
    /// Reads the record, if its file exists and is intact.
    pub(crate) fn read(&self, data_dir: &Path) -> Option<T> {
        self.try_read(data_dir).ok().flatten()
    }
}

impl<T, Response> RecordFile<T, Response> {
    pub(crate) fn path(&self, data_dir: &Path) -> PathBuf {
        data_dir.join(self.name)
    }

    /// Whether the file exists, even if it is damaged.
    pub(crate) fn exists(&self, data_dir: &Path) -> bool {
        self.path(data_dir).exists()
    }

    /// Reads the record without its response to damage. The caller must say why that response does not apply.
    pub(crate) fn try_read(&self, data_dir: &Path) -> std::io::Result<Option<T>> {
        let Some(bytes) = read_checksummed(&self.path(data_dir))? else { return Ok(None) };
        if let Some(record) = (self.codec.decode)(&bytes.into()) {
            return Ok(Some(record));
        }

        match self.unknown_format {
            UnknownFormat::Damage => Err(ErrorKind::InvalidData.into()),
            UnknownFormat::LaterRelease => {
                Err(Error::new(ErrorKind::Unsupported, "the file is intact, but its format is unknown. Start the release that wrote it"))
            }
            UnknownFormat::Missing => Ok(None),
        }
    }

    /// Replaces the record. It blocks until the file is as durable as its entry says.
    pub(crate) fn write(&self, data_dir: &Path, record: &T) -> Result<(), NodeError> {
        self.try_write(data_dir, record).map_err(io(format!("cannot write {}", self.path(data_dir).display())))
    }

    /// Like [`write`](Self::write), for a caller that describes the error itself.
    pub(crate) fn try_write(&self, data_dir: &Path, record: &T) -> std::io::Result<()> {
        let path = self.path(data_dir);
        let bytes = (self.codec.encode)(record);
        match self.durability {
            Durability::Synced => write_checksummed(&path, &bytes),
            Durability::Unsynced => overwrite_checksummed(&path, &bytes),
        }
    }

    /// Deletes the file without a sync, so it may return after a crash.
    pub(crate) fn remove(&self, data_dir: &Path) -> std::io::Result<()> {
        std::fs::remove_file(self.path(data_dir))
    }
}
