//! [`BackupLocation`] is a backup's place as a command line names it.

use super::index::{INDEX_NAME, MARKER_NAME};
use super::invalid;
use std::fmt;
use std::io::Result;
use std::path::PathBuf;

/// The place of one backup, or of a series.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum BackupLocation {
    /// `-`: a `tar` stream on standard input or output.
    Stream,
    /// A local directory or `tar` file.
    Path(PathBuf),
    /// An `s3://`, `gs://` or `az://` URL, without a final slash.
    Url(String),
}

impl BackupLocation {
    /// The name that stands for the newest good backup of a series.
    pub const LATEST: &str = "latest";

    /// Classifies an argument.
    ///
    /// # Errors
    ///
    /// Fails if a bucket's URL has anything but a bucket and a path.
    pub fn parse(argument: PathBuf) -> Result<Self> {
        let text = argument.to_str().unwrap_or_default();
        let Some(("s3" | "gs" | "az", address)) = text.split_once("://") else {
            return Ok(if text == "-" { Self::Stream } else { Self::Path(argument) });
        };

        let is_plain =
            |part: &str| !matches!(part, "" | "." | "..") && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.=".contains(c));
        if !address.trim_end_matches('/').split('/').all(is_plain) {
            return Err(invalid("expected SCHEME://BUCKET/PATH with letters, digits and `-_.=`; credentials come from the environment"));
        }
        Ok(Self::Url(text.trim_end_matches('/').into()))
    }

    /// The location of the backup's [series](super::BackupSeries), and its name there. `None` for a plain directory or an archive.
    pub fn split(&self) -> Option<(Self, &str)> {
        match self {
            Self::Stream => None,
            Self::Url(url) => {
                let (series, name) = url.rsplit_once('/').filter(|(series, _)| !series.ends_with('/')).unwrap_or((url, ""));
                Some((Self::Url(series.into()), name))
            }
            Self::Path(path) => {
                let (name, parent) = (path.file_name()?.to_str()?, path.parent()?);
                let series = if parent.as_os_str().is_empty() { ".".into() } else { parent.into() };
                let has_index = [INDEX_NAME, MARKER_NAME].iter().any(|file| path.join(file).exists());
                let is_plain = path.join(super::manifest::Manifest::FILE_NAME).exists();
                (has_index && !is_plain || name == Self::LATEST && !path.exists()).then_some((Self::Path(series), name))
            }
        }
    }
}

impl fmt::Display for BackupLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stream => f.write_str("-"),
            Self::Path(path) => path.display().fmt(f),
            Self::Url(url) => f.write_str(url),
        }
    }
}
