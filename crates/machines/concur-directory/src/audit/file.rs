//! The audit log as a file: one JSON object per line, each with the SHA-256 of the one before.
//!
//! A line's hash is its last member, and covers the line's text without that member. The text of an entry must never change between
//! releases, because auditors keep its hash.

use super::{AuditEntry, History};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const HASH_PREFIX: &str = ",\"hash\":\"";
const HASH_SUFFIX: &str = "\"}";
const HASH_DIGITS: usize = 64;
/// The feature levels of the releases whose exports lack some kinds of entries.
const EARLIER_LEVELS: [u32; 2] = [6, 4];

/// Writes or verifies the lines of an audit file, from the first on.
#[derive(Debug, Clone)]
pub struct AuditChain {
    count: u64,
    last_hash: String,
}

/// Why a line does not continue an audit file.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AuditFileError {
    /// The line has no hash at its end.
    #[error("it is not an entry of an audit log, or it is cut short or reformatted; verify the file as `concur audit export` wrote it")]
    NotAnEntry,
    /// The line's text does not match its hash.
    #[error("the entry was changed: its text does not match its hash")]
    Changed,
    /// The line has another number than its position.
    #[error("expected entry {expected}, but found entry {found}: entries were removed, repeated or reordered")]
    OutOfOrder {
        /// The number that was due.
        expected: u64,
        /// The line's number.
        found: u64,
    },
    /// The line follows another entry than the one before it.
    #[error("the entry does not follow the one before it: an earlier entry was changed, or two logs were mixed")]
    BrokenLink,
    /// The line is intact, but this release does not understand it.
    #[error("cannot decode the entry, which may be from a later release: {0}")]
    Undecodable(String),
}

concur_base::debug_as_display!(AuditFileError);

/// An audit file whose chain is intact. [`History::findings`] checks it against its rules.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct VerifiedLog {
    /// What it says.
    pub history: History,
    /// Its length and its last hash.
    pub chain: AuditChain,
    /// The times of its first and its last entry.
    pub period_ms: (u64, u64),
    /// The number of the entry that has the kept hash.
    pub anchor: Option<u64>,
}

/// Why an audit file is no evidence.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AuditLogError {
    /// The line with this number does not continue the chain.
    #[error("line {0}: {1}")]
    Line(usize, AuditFileError),
    /// The file is empty.
    #[error("it has no entries")]
    Empty,
    /// None of this many entries has the kept hash.
    #[error("none of its {0} entries has the given hash: it was cut short or rewritten, or is another log")]
    HashNotFound(u64),
}

concur_base::debug_as_display!(AuditLogError);

impl VerifiedLog {
    /// Verifies the text of a file. Only a hash that was kept from an export or a receipt shows that it was not cut short or rewritten.
    ///
    /// # Errors
    ///
    /// Fails if the chain is broken or empty, or lacks `kept_hash`.
    pub fn verify(text: &str, kept_hash: Option<&str>) -> Result<Self, AuditLogError> {
        let (mut chain, mut entries, mut anchor) = (AuditChain::default(), Vec::new(), None);
        for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
            entries.push(chain.verify(line).map_err(|error| AuditLogError::Line(index + 1, error))?);
            anchor = anchor.or((kept_hash == Some(chain.last_hash())).then_some(chain.count()));
        }
        let (first, last) = entries.first().zip(entries.last()).ok_or(AuditLogError::Empty)?;
        let anchor = anchor.or_else(|| EARLIER_LEVELS.into_iter().find_map(|level| find_earlier_anchor(&entries, kept_hash?, level)));
        if kept_hash.is_some() && anchor.is_none() {
            return Err(AuditLogError::HashNotFound(chain.count()));
        }
        Ok(Self { period_ms: (first.time_ms, last.time_ms), history: History::replay(entries), chain, anchor })
    }
}

/// Finds a hash from an export by an earlier release, whose chain omits the entries that it cannot decode.
fn find_earlier_anchor(entries: &[AuditEntry], hash: &str, level: u32) -> Option<u64> {
    let mut chain = AuditChain::default();
    (1..).zip(entries).filter(|(_, entry)| entry.event.feature_level() <= level).find_map(|(number, entry)| {
        chain.write(entry.clone());
        (chain.last_hash() == hash).then_some(number)
    })
}

#[derive(Serialize, Deserialize)]
struct Line {
    number: u64,
    #[serde(flatten)]
    entry: AuditEntry,
    previous: String,
}

impl Default for AuditChain {
    fn default() -> Self {
        Self { count: 0, last_hash: "0".repeat(HASH_DIGITS) }
    }
}

impl AuditChain {
    /// The number of entries so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The hash of the last entry, in hexadecimal; all zeros before the first.
    pub fn last_hash(&self) -> &str {
        &self.last_hash
    }

    /// Appends an entry, and returns its line without a line ending.
    pub fn write(&mut self, entry: AuditEntry) -> String {
        let line = Line { number: self.count + 1, entry, previous: self.last_hash.clone() };
        // An entry has only strings, integers and lists, which always serialise.
        let mut text = serde_json::to_string(&line).unwrap_or_default();
        (self.count, self.last_hash) = (line.number, sha256(&text));
        text.pop();
        [&text, HASH_PREFIX, &self.last_hash, HASH_SUFFIX].concat()
    }

    /// Verifies the next line, and returns its entry.
    ///
    /// # Errors
    ///
    /// An [`AuditFileError`] if the line does not continue the chain, which is then unchanged.
    pub fn verify(&mut self, line: &str) -> Result<AuditEntry, AuditFileError> {
        let parts = line.trim().strip_suffix(HASH_SUFFIX).and_then(|rest| rest.rsplit_once(HASH_PREFIX));
        let (members, hash) = parts.ok_or(AuditFileError::NotAnEntry)?;
        let text = format!("{members}}}");
        if sha256(&text) != hash {
            return Err(AuditFileError::Changed);
        }
        let Line { number, entry, previous } =
            serde_json::from_str(&text).map_err(|error| AuditFileError::Undecodable(error.to_string()))?;
        if number != self.count + 1 {
            return Err(AuditFileError::OutOfOrder { expected: self.count + 1, found: number });
        }
        if previous != self.last_hash {
            return Err(AuditFileError::BrokenLink);
        }
        (self.count, self.last_hash) = (number, hash.to_owned());
        Ok(entry)
    }
}

fn sha256(text: &str) -> String {
    base16ct::lower::encode_string(&Sha256::digest(text))
}

/// Writes an id as a hexadecimal string, because many JSON parsers round integers of 64 bits.
pub(super) mod hex_id {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(crate) fn serialize<S: Serializer>(id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{id:x}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        u64::from_str_radix(&String::deserialize(deserializer)?, 16).map_err(D::Error::custom)
    }
}
