//! The data directory of a node: its owner, its lock and its files.
//!
//! ```text
//! lock         the process that owns the directory holds the operating system's lock on this file
//! identity     cluster, node, incarnation, how often the node was started, what else must be there; text, with a checksum
//! log/         segments of the write-ahead log
//! newest-N     names the newest of them
//! state.redb   applied state
//! reserve      reserved space, released when the disk is full
//! and small files of the program that uses the directory
//! ```
//!
//! Peers refuse a member that returns with a lower *incarnation* or *boot count* than they have seen, because its disk was replaced or
//! restored and lacks the member's latest votes. So each opening first increments the boot count, durably. The incarnation is set once,
//! when the directory is created, and must be higher than that of the disk that it replaces; the wall clock serves for that.
//!
//! A small file is written whole under another name, synced and renamed, and the directory is synced. So after a crash it has its old
//! content or the new one. If the identity is missing while a log is there, the directory is damaged, not new.
//!
//! After its first lines the identity has notes, which say what else must be in the directory. Older programs ignore these lines and drop
//! them when they write the file. Then the facts are unknown, and are noted again.
//!
//! These locks do not work between machines that share a directory over a network, so keep the data directory on a local disk.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::files::{create_private_directory, create_private_file, private_options, sync_directory};
use crate::log::{FileDisk, LogIdentity, LogOptions, files::forget_names};
use crate::reserve::make_room;

/// The directory format that this program writes, and the newest that it reads.
pub const FORMAT_VERSION: u32 = 1;

const FIRST_LINE: &str = "concur data directory";
/// The lines of an identity that every program writes.
const IDENTITY_LINES: usize = 9;
/// The possible notes: the newest segment of the log has a name; there is a state; and, for the program that uses the directory, whether
/// this disk joined a cluster, and the checksum of the system's description. Other notes are dropped, since nobody here would keep them up
/// to date.
pub const NOTES: [&str; 4] = [NAMES, STATE, "joined", "system"];
const NAMES: &str = "names";
const STATE: &str = "state";
const NAME_BYTES_MAX: usize = 255;
/// The largest identity file; a larger one was not written by this program.
const IDENTITY_BYTES_MAX: u64 = 64 << 10;

/// The node that opens a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The cluster.
    pub cluster: u64,
    /// The node's number in the cluster.
    pub node: u64,
    /// The node's name, for people: at most 255 bytes, no control characters.
    pub name: String,
    /// The incarnation for a new directory. It must be higher than any that this node had before.
    pub incarnation: u64,
    /// A random number for a new directory, which seeds the log's checksums.
    pub salt: u64,
    /// The feature level of the groups that are founded with a new directory.
    pub level: u32,
}

/// The identity of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: u64,
    /// The node's number in the cluster.
    pub node: u64,
    /// The node's name when the directory was created.
    pub name: String,
    /// The incarnation of this disk.
    pub incarnation: u64,
    /// How often the directory was opened, this time included.
    pub boots: u64,
    /// Seeds the log's checksums.
    pub salt: u64,
    /// Whether a log was created here; then a missing log is a loss.
    pub has_log: bool,
    /// The feature level when the directory was created; 0 if the program knew no levels.
    pub level: u32,
}

/// Why a data directory cannot be used. Each message says what to do.
#[derive(Debug, Error)]
pub enum DirError {
    /// There is no data directory.
    #[error("{} holds no data of a node. Name the directory that the node was started with", path.display())]
    Missing {
        /// The directory.
        path: PathBuf,
    },

    /// Another process has the directory open.
    #[error(
        "{} is in use by another concur process. Stop that process, or give this one a data directory of its own",
        path.display()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
    },

    /// The directory belongs to another node or cluster.
    #[error(
        "{} belongs to node {found_node:016x} (“{found_name}”) of cluster {found_cluster:016x}, not to node {node:016x} of cluster {cluster:016x}. \
         Start the node with its own data directory, or an empty one if it is new",
        path.display()
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The number of its node.
        found_node: u64,
        /// The name of its node.
        found_name: String,
        /// Its cluster.
        found_cluster: u64,
        /// The number of the node that opened it.
        node: u64,
        /// That node's cluster.
        cluster: u64,
    },

    /// A newer program wrote it.
    #[error("{} has format {found}, and this program reads up to {FORMAT_VERSION}. Start a newer concur on it", path.display())]
    Newer {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },

    /// Its identity cannot be read.
    #[error(
        "{} is damaged: {what}. How often this node was started, and so what it has promised, is no longer known. Move the directory \
         away and let the node join again with an empty one: it is rebuilt from its peers",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        what: &'static str,
    },

    /// The owner's name cannot be stored.
    #[error("a node's name has at most {NAME_BYTES_MAX} bytes and no control characters: {name:?}")]
    Name {
        /// The name.
        name: String,
    },

    /// An operation of the operating system failed.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

/// An open data directory. It stays locked as long as this value lives.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    identity: Identity,
    /// The notes, by name.
    notes: BTreeMap<&'static str, String>,
    /// Keeps the lock.
    _lock: File,
}

impl DataDir {
    /// Opens a directory, or creates it, and counts the start.
    pub fn open(root: impl Into<PathBuf>, owner: &Owner) -> Result<DataDir, DirError> {
        Self::open_after(root, owner, |_| Ok(()))
    }

    /// Opens a directory. If it creates one, `first` writes what must be there before anything marks it as a data directory.
    pub fn open_after(root: impl Into<PathBuf>, owner: &Owner, first: impl FnOnce(&Path) -> io::Result<()>) -> Result<DataDir, DirError> {
        let root = root.into();
        check_name(&owner.name)?;
        create_directory(&root)?;
        let lock = lock(&root)?;
        make_room(&root)?;
        let path = root.join("identity");
        let (identity, notes) = match read_identity(&path)? {
            Some((found, notes)) => (check_owner(&root, owner, found)?, notes),
            None => {
                let identity = first_identity(&root, owner)?;
                first(&root).map_err(io_error("begin", &root))?;
                (identity, BTreeMap::new())
            }
        };
        create_directory(&root.join("log"))?;
        Self::start(root, identity, notes, lock)
    }

    /// Counts the start.
    fn start(root: PathBuf, mut identity: Identity, mut notes: BTreeMap<&'static str, String>, lock: File) -> Result<DataDir, DirError> {
        if notes.insert(NAMES, "kept".into()).is_none() {
            // An older program may have written newer segments since these names were given.
            forget_names(&root).map_err(io_error("clean", &root))?;
        }
        identity.boots += 1;
        let dir = DataDir { root, identity, notes, _lock: lock };
        dir.write_identity()?;
        Ok(dir)
    }

    /// The identity of a directory, if there is one. Opens and counts nothing.
    pub fn identity_of(root: &Path) -> Result<Option<Identity>, DirError> {
        Ok(read_identity(&root.join("identity"))?.map(|(identity, _)| identity))
    }

    /// Opens an existing directory, whoever owns it, and counts the start.
    pub fn open_existing(root: impl Into<PathBuf>) -> Result<DataDir, DirError> {
        let root = root.into();
        let path = root.join("identity");
        let missing = || DirError::Missing { path: root.clone() };
        if !path.exists() {
            return Err(missing());
        }
        let lock = lock(&root)?;
        make_room(&root)?;
        let (identity, notes) = read_identity(&path)?.ok_or_else(missing)?;
        Self::start(root, identity, notes, lock)
    }

    /// The path of the directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Its identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// A file with keys and values that other users can read, if there is one. Earlier releases left the mode to the umask.
    pub fn exposed_file(&self) -> Option<PathBuf> {
        let mode = |path: &Path| fs::metadata(path).map_or(0, |metadata| metadata.permissions().mode());
        // Each class of users needs to search the directories and to read the file.
        let readers =
            |directories: &[&Path], file: &Path| directories.iter().fold(mode(file) >> 2 & 0o011, |classes, path| classes & mode(path));
        let log = self.log_directory();
        let mut segments = fs::read_dir(&log).into_iter().flatten().flatten().map(|entry| entry.path());
        let state = Some(self.state_file()).filter(|file| readers(&[&self.root], file) != 0);
        state.or_else(|| segments.find(|file| readers(&[&self.root, &log], file) != 0))
    }

    /// The directory of the log's segments.
    pub fn log_directory(&self) -> PathBuf {
        self.root.join("log")
    }

    /// The log's segments. The name of the newest one is kept in this directory.
    pub fn log_disk(&self) -> Result<FileDisk, DirError> {
        let disk = FileDisk::open(self.log_directory()).and_then(|disk| disk.naming_in(&self.root));
        disk.map_err(io_error("open", &self.log_directory()))
    }

    /// The file of the applied state.
    pub fn state_file(&self) -> PathBuf {
        self.root.join("state.redb")
    }

    /// The options for this directory's log, with defaults for the rest.
    pub fn log_options(&self) -> LogOptions {
        LogOptions {
            identity: LogIdentity { cluster: self.identity.cluster, node: self.identity.node },
            salt: self.identity.salt,
            must_exist: self.identity.has_log,
            ..LogOptions::default()
        }
    }

    /// Notes durably that there is a log. Call it once the log is open, before anything in it counts.
    pub fn note_log(&mut self) -> Result<(), DirError> {
        if !self.identity.has_log {
            self.identity.has_log = true;
            self.write_identity()?;
        }
        Ok(())
    }

    /// Notes durably that there is a state. From then on a missing state is a loss.
    pub fn note_state(&mut self) -> Result<(), DirError> {
        self.note(STATE, "kept")
    }

    /// Writes one of the [notes](NOTES) durably.
    pub fn note(&mut self, what: &'static str, value: &str) -> Result<(), DirError> {
        assert!(NOTES.contains(&what), "{what} is no known note, so it would not be read again");
        assert!(!value.contains('\n'), "a note must be one line");
        if self.noted(what) == Some(value) {
            return Ok(());
        }
        let before = self.notes.insert(what, value.to_owned());
        let written = self.write_identity();
        if written.is_err() {
            // The next call tries again.
            match before {
                Some(before) => drop(self.notes.insert(what, before)),
                None => drop(self.notes.remove(what)),
            }
        }
        written
    }

    /// The value of a note; `None` if it is not known.
    pub fn noted(&self, what: &str) -> Option<&str> {
        self.notes.get(what).map(String::as_str)
    }

    /// Whether there was a state that is now missing or empty. If an older program noted nothing, a
    /// [shortened](crate::log::Recovered::shortened) log proves that there was a state.
    pub fn lost_state(&self, log_shortened: bool) -> bool {
        let empty = fs::metadata(self.state_file()).map_or(true, |metadata| metadata.len() == 0);
        empty && (self.noted(STATE).is_some() || log_shortened)
    }

    fn write_identity(&self) -> Result<(), DirError> {
        let path = self.root.join("identity");
        write_whole(&path, encode_identity(&self.identity, &self.notes).as_bytes()).map_err(io_error("write", &path))
    }
}

/// Writes a small file atomically: after a crash it holds its old content or `bytes`.
pub fn write_whole(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = create_private_file(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    drop(file);
    fs::rename(&temporary, path)?;
    sync_directory(path.parent().unwrap_or(Path::new(".")))
}

/// Writes a small file atomically, with a checksum in front.
pub fn write_checked(path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_whole(path, &[&crc32fast::hash(bytes).to_le_bytes(), bytes].concat())
}

/// Reads such a file; `None` if there is none. A file that has changed since it was written is an error.
pub fn read_checked(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let whole = match fs::read(path) {
        Ok(whole) => whole,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let sound = whole.split_first_chunk().filter(|(sum, bytes)| crc32fast::hash(bytes).to_le_bytes() == **sum);
    let (_, bytes) = sound.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is not as it was written"))?;
    Ok(Some(bytes.to_vec()))
}

fn check_name(name: &str) -> Result<(), DirError> {
    if name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return Err(DirError::Name { name: name.to_owned() });
    }
    Ok(())
}

/// Creates a directory, durably.
fn create_directory(path: &Path) -> Result<(), DirError> {
    if path.is_dir() {
        return Ok(());
    }
    create_private_directory(path).map_err(io_error("create", path))?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    sync_directory(parent).map_err(io_error("sync", parent))
}

fn lock(root: &Path) -> Result<File, DirError> {
    let path = root.join("lock");
    let opened = private_options().create(true).truncate(false).write(true).open(&path);
    let file = opened.map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(DirError::Locked { path: root.to_owned() }),
        Err(TryLockError::Error(error)) => Err(io_error("lock", &path)(error)),
    }
}

fn check_owner(root: &Path, owner: &Owner, found: Identity) -> Result<Identity, DirError> {
    if (found.cluster, found.node) == (owner.cluster, owner.node) {
        return Ok(found);
    }
    Err(DirError::Foreign {
        path: root.to_owned(),
        found_node: found.node,
        found_name: found.name,
        found_cluster: found.cluster,
        node: owner.node,
        cluster: owner.cluster,
    })
}

/// The identity for a directory that has none. Only an otherwise empty directory may get one.
fn first_identity(root: &Path, owner: &Owner) -> Result<Identity, DirError> {
    let log = root.join("log");
    let holds_log = fs::read_dir(&log).is_ok_and(|mut entries| entries.next().is_some());
    if holds_log || root.join("state.redb").exists() {
        return Err(DirError::Damaged { path: root.join("identity"), what: "it is gone, and the log or the state is not" });
    }
    Ok(Identity {
        cluster: owner.cluster,
        node: owner.node,
        name: owner.name.clone(),
        incarnation: owner.incarnation,
        boots: 0,
        salt: owner.salt,
        has_log: false,
        level: owner.level,
    })
}

fn encode_identity(identity: &Identity, notes: &BTreeMap<&'static str, String>) -> String {
    let Identity { cluster, node, name, incarnation, boots, salt, has_log, level } = identity;
    let mut text = format!(
        "{FIRST_LINE}\nformat {FORMAT_VERSION}\ncluster {cluster:016x}\nnode {node:016x}\nname {name}\nincarnation {incarnation}\n\
         boots {boots}\nsalt {salt:016x}\nlog {has_log}\n"
    );
    // The first release knew no feature levels.
    text.extend((*level > 0).then(|| format!("level {level}\n")));
    text.extend(notes.iter().map(|(what, value)| format!("{what} {value}\n")));
    let checksum = crc32fast::hash(text.as_bytes());
    format!("{text}checksum {checksum:08x}\n")
}

/// Reads the identity; `None` if the file does not exist.
#[allow(clippy::type_complexity)]
fn read_identity(path: &Path) -> Result<Option<(Identity, BTreeMap<&'static str, String>)>, DirError> {
    let metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", path)(error)),
    };
    let damaged = |what| DirError::Damaged { path: path.to_owned(), what };
    if metadata.len() > IDENTITY_BYTES_MAX {
        return Err(damaged("it is too large"));
    }
    let bytes = fs::read(path).map_err(io_error("read", path))?;
    let text = String::from_utf8(bytes).map_err(|_| damaged("it is not text"))?;
    // In every version the last line is a checksum of all lines before it, and the second line is the format.
    let (text, checksum) = text.rsplit_once("checksum ").ok_or_else(|| damaged("it has no checksum"))?;
    if checksum != format!("{:08x}\n", crc32fast::hash(text.as_bytes())) {
        return Err(damaged("its checksum is wrong"));
    }
    let mut lines = text.lines();
    let mut line = |name: &str| lines.next().and_then(|line| line.strip_prefix(name));
    line(FIRST_LINE).ok_or_else(|| damaged("it does not begin as one"))?;
    let found = line("format ").and_then(|found| found.parse().ok()).ok_or_else(|| damaged("it names no format"))?;
    if found > FORMAT_VERSION {
        let path = path.parent().unwrap_or(path).to_owned();
        return Err(DirError::Newer { path, found });
    }
    let fields = || -> Option<Identity> {
        Some(Identity {
            cluster: u64::from_str_radix(line("cluster ")?, 16).ok()?,
            node: u64::from_str_radix(line("node ")?, 16).ok()?,
            name: line("name ")?.to_owned(),
            incarnation: line("incarnation ")?.parse().ok()?,
            boots: line("boots ")?.parse().ok()?,
            salt: u64::from_str_radix(line("salt ")?, 16).ok()?,
            has_log: line("log ")?.parse().ok()?,
            // Programs that know no feature levels write the file without this line.
            level: line("level ").and_then(|level| level.parse().ok()).unwrap_or(0),
        })
    }();
    let identity = fields.ok_or_else(|| damaged("a line is missing"))?;
    let noted = |line: &str| {
        let (what, value) = line.split_once(' ')?;
        Some((*NOTES.iter().find(|known| **known == what)?, value.to_owned()))
    };
    Ok(Some((identity, text.lines().skip(IDENTITY_LINES).filter_map(noted).collect())))
}

pub(crate) fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirError {
    move |source| DirError::Io { operation, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Disk;
    use crate::testing::Scratch;

    fn owner() -> Owner {
        Owner { cluster: 1, node: 2, name: "n2".into(), incarnation: 30, salt: 4, level: 1 }
    }

    #[test]
    fn open_counts_starts_and_keeps_the_identity() {
        let scratch = Scratch::new("dir-starts");
        for boots in 1..=3 {
            let later = Owner { incarnation: 30 + boots, name: format!("n{boots}"), salt: boots, ..owner() };
            let dir = DataDir::open(scratch.path().join("a/b"), &later).expect("opens");
            let expected = Identity { cluster: 1, node: 2, name: "n1".into(), incarnation: 31, boots, salt: 1, has_log: false, level: 1 };
            assert_eq!(dir.identity(), &expected);
        }
    }

    #[test]
    fn open_refuses_a_locked_directory() {
        let scratch = Scratch::new("dir-lock");
        let first = DataDir::open(scratch.path(), &owner()).expect("opens");
        let error = DataDir::open(scratch.path(), &owner()).expect_err("it is locked");
        assert!(matches!(&error, DirError::Locked { path } if path == scratch.path()), "{error}");
        drop(first);
        let boots = DataDir::open(scratch.path(), &owner()).expect("it is free").identity().boots;
        assert_eq!(boots, 2, "a refused opening is no start");
    }

    #[test]
    fn open_refuses_another_nodes_directory() {
        let scratch = Scratch::new("dir-foreign");
        drop(DataDir::open(scratch.path(), &owner()).expect("opens"));
        for stranger in [Owner { node: 3, ..owner() }, Owner { cluster: 9, ..owner() }] {
            let error = DataDir::open(scratch.path(), &stranger).expect_err("it is foreign");
            assert!(matches!(error, DirError::Foreign { found_node: 2, found_cluster: 1, .. }), "{error}");
        }
    }

    #[test]
    fn identity_with_any_changed_byte_is_damaged() {
        let scratch = Scratch::new("dir-damage");
        drop(DataDir::open(scratch.path(), &owner()).expect("opens"));
        let path = scratch.path().join("identity");
        let whole = fs::read(&path).expect("reads");
        for at in 0..whole.len() {
            let mut hurt = whole.clone();
            hurt[at] ^= 1;
            fs::write(&path, &hurt).expect("writes");
            let error = DataDir::open(scratch.path(), &owner()).expect_err("it is damaged");
            assert!(matches!(error, DirError::Damaged { .. }), "byte {at}: {error}");
        }
        fs::write(&path, &whole[..whole.len() / 2]).expect("writes");
        assert!(matches!(DataDir::open(scratch.path(), &owner()), Err(DirError::Damaged { .. })));
    }

    #[test]
    fn missing_identity_beside_a_log_is_damage() {
        let scratch = Scratch::new("dir-lost");
        let dir = DataDir::open(scratch.path(), &owner()).expect("opens");
        fs::write(dir.log_directory().join("0000000000000000.wal"), b"x").expect("writes");
        drop(dir);
        fs::remove_file(scratch.path().join("identity")).expect("removes");
        assert!(matches!(DataDir::open(scratch.path(), &owner()), Err(DirError::Damaged { .. })));
    }

    #[test]
    fn notes_last_until_an_older_program_writes() {
        let scratch = Scratch::new("dir-notes");
        let mut dir = DataDir::open(scratch.path(), &owner()).expect("opens");
        assert_eq!((dir.noted("joined"), dir.lost_state(false), dir.lost_state(true)), (None, false, true));
        dir.note("joined", "a word and another").expect("writes");
        dir.note_state().expect("writes");
        drop(dir);
        let dir = DataDir::open(scratch.path(), &owner()).expect("opens");
        assert_eq!((dir.noted("joined"), dir.lost_state(false)), (Some("a word and another"), true));
        let mut disk = dir.log_disk().expect("opens");
        assert_eq!(disk.named().expect("reads"), None);
        disk.name(7).expect("names");
        disk.name(9).expect("names");
        assert_eq!(dir.log_disk().expect("opens").named().expect("reads"), Some(9));

        // The first release writes the lines that it knows.
        let first = encode_identity(&Identity { level: 0, ..dir.identity().clone() }, &BTreeMap::new());
        assert_eq!(first.lines().count(), IDENTITY_LINES + 1);
        drop(dir);
        fs::write(scratch.path().join("identity"), first).expect("writes");
        let dir = DataDir::open(scratch.path(), &owner()).expect("opens");
        assert_eq!((dir.noted("joined"), dir.lost_state(false), dir.identity().level), (None, false, 0));
        assert_eq!(dir.log_disk().expect("opens").named().expect("reads"), None, "it may have begun other segments since");
    }

    #[test]
    fn open_refuses_a_newer_format() {
        let scratch = Scratch::new("dir-newer");
        let text = format!("{FIRST_LINE}\nformat 2\nsomething else\n");
        let checksum = crc32fast::hash(text.as_bytes());
        fs::write(scratch.path().join("identity"), format!("{text}checksum {checksum:08x}\n")).expect("writes");
        let error = DataDir::open(scratch.path(), &owner()).expect_err("it is newer");
        assert!(matches!(error, DirError::Newer { found: 2, .. }), "{error}");
    }

    #[test]
    fn noted_log_must_exist() {
        let scratch = Scratch::new("dir-log");
        let mut dir = DataDir::open(scratch.path(), &owner()).expect("opens");
        assert!(!dir.log_options().must_exist);
        dir.note_log().expect("writes");
        drop(dir);
        let dir = DataDir::open(scratch.path(), &owner()).expect("opens");
        assert!(dir.log_options().must_exist);
        assert_eq!((dir.log_options().identity.node, dir.log_options().salt), (2, 4));
    }

    #[test]
    fn open_refuses_names_that_the_identity_cannot_hold() {
        let scratch = Scratch::new("dir-name");
        for name in ["a\nboots 9".to_owned(), "x".repeat(256)] {
            let refused = DataDir::open(scratch.path(), &Owner { name, ..owner() });
            assert!(matches!(refused, Err(DirError::Name { .. })));
        }
    }
}
