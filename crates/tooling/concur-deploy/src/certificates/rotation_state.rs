//! `RotationState` is the record of a CA rotation. Replacing it commits a phase; all other files of that phase can be written again from it.

use super::trusted_cas::TrustedCas;
use crate::{Error, files};
use std::path::Path;
use toml::{Table, Value};

/// A phase of a CA rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Phase {
    /// The nodes trust both CAs, and keep the certificates of the old one.
    TrustBoth,
    /// The nodes trust both CAs, and get certificates from the new one.
    Reissue,
    /// The nodes trust only the new CA.
    DropOld,
    /// The three phases at once. Nodes before and after it cannot connect to each other.
    Replace,
}

impl Phase {
    const ALL: [Self; 4] = [Self::TrustBoth, Self::Reissue, Self::DropOld, Self::Replace];

    /// Its name in files and in JSON, such as `trust-both`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::TrustBoth => "trust-both",
            Self::Reissue => "reissue",
            Self::DropOld => "drop-old",
            Self::Replace => "replace",
        }
    }

    /// Whether the nodes trust only the new CA.
    pub(crate) fn is_last(self) -> bool {
        matches!(self, Self::DropOld | Self::Replace)
    }

    /// Whether the nodes get certificates from the new CA.
    pub(crate) fn reissues(self) -> bool {
        matches!(self, Self::Reissue | Self::Replace)
    }
}

#[derive(Clone)]
pub(crate) struct RotationState {
    pub(crate) phase: Phase,
    /// Whether all files and bundles of the phase have been written.
    pub(crate) is_written: bool,
    pub(crate) old: TrustedCas,
    pub(crate) new: TrustedCas,
    /// `None` if the new CA is the user's own.
    pub(super) new_key_pem: Option<String>,
}

impl RotationState {
    /// This rotation at the start of another phase.
    pub(crate) fn entering(self, phase: Phase) -> Self {
        Self { phase, is_written: false, ..self }
    }

    /// The CAs that the nodes trust in this phase.
    pub(super) fn trusted(&self) -> TrustedCas {
        if self.phase.is_last() { self.new.clone() } else { self.old.union(&self.new) }
    }

    pub(super) fn read(path: &Path) -> Result<Option<Self>, Error> {
        let Some(bytes) = files::read_if_present(path)? else { return Ok(None) };
        let state = Self::parse(&bytes).ok_or_else(|| Error::invalid(format!("{} is damaged: restore it from a copy", path.display())))?;
        Ok(Some(state))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let table: Table = std::str::from_utf8(bytes).ok()?.parse().ok()?;
        let text = |key: &str| table.get(key).and_then(Value::as_str);
        let phase_name = text("phase")?;
        Some(Self {
            phase: Phase::ALL.into_iter().find(|phase| phase.as_str() == phase_name)?,
            is_written: table.get("is_written")?.as_bool()?,
            old: TrustedCas::parse(text("old_ca")?.as_bytes(), "old_ca").ok()?,
            new: TrustedCas::parse(text("new_ca")?.as_bytes(), "new_ca").ok()?,
            new_key_pem: text("new_key").map(String::from),
        })
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), Error> {
        let mut text = String::from("# The state of `concur cert rotate-ca`. Do not edit it.\n");
        text += &format!("phase = \"{}\"\n", self.phase.as_str());
        text += &format!("is_written = {}\n", self.is_written);

        // PEM has no quotes, so it needs no escapes.
        text += &format!("old_ca = '''\n{}'''\n", self.old.to_pem());
        text += &format!("new_ca = '''\n{}'''\n", self.new.to_pem());
        if let Some(key_pem) = &self.new_key_pem {
            text += &format!("new_key = '''\n{key_pem}'''\n");
        }
        files::replace(path, text.as_bytes(), files::PRIVATE)
    }
}
