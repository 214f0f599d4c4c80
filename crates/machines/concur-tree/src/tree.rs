//! `Tree` is the state machine: its state, its accessors, and the dispatch of commands.

use crate::journal::Journal;
use crate::nodes::{Lifetime, Metadata, NewNode, NodeId, Nodes};
use crate::path::{BUILT_IN_PATHS, split_path};
use crate::pending_writes::{Multi, ValidationState};
use crate::session::Sessions;
use crate::sweep_index::SweepIndex;
use crate::validation::Validator;
use crate::{
    Acl, CONFIG_PATH, Command, Identity, JournalEntry, JournalPosition, Operation, Outcome, Permissions, Reply, SessionId, SessionInfo,
    Settings, Stat, TreeError, Write, Zxid, acl,
};
use concur_base::{DEADLINE_TOLERANCE_MS, ReplyNeeds};
use std::sync::Arc;

/// The start of 2020, in seconds since 1970.
const ZXID_ORIGIN_S: u64 = 1_577_836_800;

/// The largest high half that a clock can give a zxid. Clients treat zxids as signed, so a wrong clock must leave room below 2^31.
const ZXID_CLOCK_MAX: u64 = 0x7000_0000;

/// A tree of nodes with ZooKeeper's semantics.
///
/// ```
/// use concur_tree::{Acl, Command, NodeKind, Operation, Tree, Write, Zxid};
///
/// let mut tree = Tree::new();
/// let create = Write::Create {
///     path: "/job-".into(),
///     data: None,
///     acl: Acl::open(),
///     kind: NodeKind::Persistent,
///     is_sequential: true,
///     is_hidden: false,
/// };
/// tree.execute(Command::Native { identities: Vec::new(), operation: Operation::Write(create) }, 0);
/// assert_eq!(tree.stat("/job-0000000000").map(|stat| stat.czxid), Some(Zxid(1)));
/// ```
#[derive(Debug)]
pub struct Tree {
    pub(crate) header: Header,
    /// The header entry that the stored state has.
    pub(crate) stored_header: Option<bytes::Bytes>,
    pub(crate) nodes: Nodes,
    pub(crate) sessions: Sessions,
    pub(crate) sweep_index: SweepIndex,
    pub(crate) journal: Journal,
    pub(crate) soft_quota_violations: u64,
    /// The subtree whose erasure has just completed, until the replica has redacted its sessions' replies.
    pub(crate) erased_path: Option<String>,
    /// The multi that is partly applied, and the replies that it needs.
    pub(crate) pending_multi: Option<(Box<Multi>, ReplyNeeds)>,
    /// The estimated time of the commands since the replica last asked. It is not replicated state.
    pub(crate) work_ns: usize,
}

/// The result of dispatching a command.
pub(crate) enum Progress {
    Done(Outcome),
    Pending(Box<Multi>),
}

/// The replicated state other than nodes and sessions.
#[derive(Debug, Clone)]
pub(crate) struct Header {
    pub(crate) zxid: Zxid,
    /// Group time.
    pub(crate) clock_ms: u64,
    pub(crate) tolerance_ms: u64,
    /// The group time at which the last sweep ended.
    pub(crate) swept_ms: u64,
    pub(crate) history: Option<u64>,
    pub(crate) ensemble_epoch: Option<u64>,
    pub(crate) settings: Settings,
}

/// The totals of a tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Statistics {
    /// The number of nodes, including the root.
    pub node_count: u64,
    /// The number of ephemeral nodes.
    pub ephemeral_count: u64,
    /// The number of sessions.
    pub session_count: u64,
    /// The size of all paths and data.
    pub data_bytes: u64,
    /// The size that counts against [`Settings::quota_bytes`].
    pub used_bytes: u64,
}

impl Default for Tree {
    fn default() -> Self {
        Self::new()
    }
}

impl Tree {
    /// Creates a tree with the nodes `/`, `/zookeeper`, `/zookeeper/config` and `/zookeeper/quota`.
    pub fn new() -> Self {
        let mut tree = Self::without_nodes();
        tree.add_built_in_nodes();
        tree
    }

    pub(crate) fn without_nodes() -> Self {
        let (zxid, tolerance_ms, settings) = (Zxid(0), DEADLINE_TOLERANCE_MS, Settings::default());
        Self {
            header: Header { zxid, clock_ms: 0, tolerance_ms, swept_ms: 0, history: None, ensemble_epoch: None, settings },
            stored_header: None,
            nodes: Nodes::default(),
            sessions: Sessions::default(),
            sweep_index: SweepIndex::default(),
            journal: Journal::default(),
            soft_quota_violations: 0,
            erased_path: None,
            pending_multi: None,
            work_ns: 0,
        }
    }

    /// Adds the built-in nodes that are missing, with the metadata that they have in a new ZooKeeper server.
    pub(crate) fn add_built_in_nodes(&mut self) {
        for path in BUILT_IN_PATHS {
            if self.nodes.find(path).is_some() {
                continue;
            }
            let (permissions, aversion) = if path == CONFIG_PATH { (Permissions::READ, -1) } else { (Permissions::ALL, 0) };
            let (metadata, acl) = (Metadata { aversion, ..Metadata::default() }, &[Acl { permissions, identity: Identity::anyone() }]);
            let new = NewNode { metadata, lifetime: Lifetime::Persistent, is_hidden: false, data: Some(&[]), acl };
            let parent = split_path(path).and_then(|(parent, _)| self.nodes.find(parent)).unwrap_or(NodeId::ROOT);
            let id = self.nodes.insert(parent, path, new);
            self.nodes.mark_dirty(id, path);
        }
    }

    /// The zxid of the latest write.
    pub fn zxid(&self) -> Zxid {
        self.header.zxid
    }

    /// Whether the write of the latest zxid is partly applied. Until it is complete, clients must see neither the nodes nor its events.
    pub fn is_applying(&self) -> bool {
        self.pending_multi.is_some()
    }

    /// A node's metadata, without an ACL check.
    pub fn stat(&self, path: &str) -> Option<Stat> {
        self.nodes.find(path).map(|id| self.nodes[id].stat())
    }

    /// Whether a node exists and is hidden.
    pub fn is_hidden(&self, path: &str) -> bool {
        self.nodes.find(path).is_some_and(|id| self.nodes[id].is_hidden)
    }

    /// The paths of a subtree, depth first and optionally after one of them, each with its share of [`Statistics::used_bytes`].
    pub fn node_sizes<'a>(&'a self, root: &str, after: Option<&str>) -> impl Iterator<Item = (String, u64)> + use<'a> {
        self.nodes.walk_subtree(root, after).map(|(path, id)| {
            let size_bytes = path.len() + self.nodes[id].data_len() + self.nodes.acl_bytes(id);
            (path, size_bytes as u64)
        })
    }

    /// A node's ACL, without an ACL check.
    pub fn acl(&self, path: &str) -> Option<&Arc<[Acl]>> {
        self.nodes.find(path).map(|id| self.nodes.acl(&self.nodes[id]))
    }

    /// Whether a client with these identities has at least one of the `needed` permissions.
    pub fn permits(&self, acl: &[Acl], needed: Permissions, identities: &[Identity]) -> bool {
        self.header.settings.skips_acl || acl::grants(acl, needed, identities)
    }

    /// A session that has not ended.
    pub fn session(&self, id: SessionId) -> Option<SessionInfo> {
        self.sessions.by_id.get(&id).map(|session| session.info())
    }

    /// Whether a session has not ended, and has this password.
    pub fn is_resumable(&self, id: SessionId, password_hash: &[u8]) -> bool {
        self.sessions.by_id.get(&id).is_some_and(|session| session.record.password_hash.as_deref() == Some(password_hash))
    }

    /// All sessions, in the order of their ids.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, SessionInfo)> {
        self.sessions.by_id.iter().map(|(&id, session)| (id, session.info()))
    }

    /// The paths of a session's ephemeral nodes, in byte order.
    pub fn ephemerals(&self, id: SessionId) -> impl Iterator<Item = &str> {
        self.sessions.by_id.get(&id).into_iter().flat_map(|session| &session.ephemerals).map(|path| &**path)
    }

    /// The current settings.
    pub fn settings(&self) -> &Settings {
        &self.header.settings
    }

    /// The last recorded history number.
    pub fn history(&self) -> Option<u64> {
        self.header.history
    }

    /// The epoch whose members `/zookeeper/config` lists, if one was published in this history.
    pub fn ensemble_epoch(&self) -> Option<u64> {
        self.header.ensemble_epoch
    }

    /// The totals. The cost is proportional to the number of sessions.
    pub fn statistics(&self) -> Statistics {
        Statistics {
            node_count: self.nodes.len() as u64,
            ephemeral_count: self.sessions.by_id.values().map(|session| session.ephemerals.len() as u64).sum(),
            session_count: self.sessions.by_id.len() as u64,
            data_bytes: self.nodes.data_bytes(),
            used_bytes: self.nodes.used_bytes(),
        }
    }

    /// The number of commands that this replica has applied although they exceeded a soft quota. It is not replicated state.
    pub fn soft_quota_violations(&self) -> u64 {
        self.soft_quota_violations
    }

    /// The position after the journal's latest entry.
    pub fn journal_end(&self) -> JournalPosition {
        self.journal.end()
    }

    /// The position before the journal's first entry with a higher zxid. `None` unless the journal has all such entries.
    pub fn journal_after(&self, zxid: Zxid) -> Option<JournalPosition> {
        self.journal.position_after(zxid)
    }

    /// The journal's entries after `from`, each with the position after it. `None` if some were dropped, or a snapshot was loaded since.
    pub fn journal_since(&self, from: JournalPosition) -> Option<impl Iterator<Item = (JournalPosition, &JournalEntry)>> {
        self.journal.since(from)
    }

    /// Applies a decoded command. `time_ms` is its logged time, in milliseconds since 1970.
    pub fn execute(&mut self, command: Command, time_ms: u64) -> Reply {
        let outcome = match self.dispatch(command, time_ms, true) {
            Ok(Progress::Done(outcome)) => outcome,
            Ok(Progress::Pending(mut multi)) => loop {
                if let Some(outcome) = multi.advance(self) {
                    break outcome;
                }
            },
            Err(error) => Outcome::Failed(error),
        };
        Reply { zxid: self.zxid(), outcome }
    }

    /// Unless `is_answered`, reads are skipped and the outcome is meaningless.
    pub(crate) fn dispatch(&mut self, command: Command, time_ms: u64, is_answered: bool) -> Result<Progress, TreeError> {
        let (session, identities, operation) = match command {
            Command::InSession { session, generation, number, identities, operation } => {
                self.admit_command(session, generation, number)?;
                (Some(session), identities, operation)
            }
            Command::Native { identities, operation } => (None, identities, operation),
            Command::OpenSession { password_hash, timeout_ms } => return Ok(Progress::Done(self.open_session(&password_hash, timeout_ms))),
            Command::ResumeSession { session, password_hash, timeout_ms } => {
                return self.resume_session(session, &password_hash, timeout_ms).map(Progress::Done);
            }
            Command::RenewSessions(sessions) => return Ok(Progress::Done(self.renew_sessions(&sessions))),
            Command::Erase { path, is_recursive } => return self.erase(path, is_recursive).map(Progress::Done),
            Command::Configure(settings) => return Ok(Progress::Done(self.configure(settings))),
            Command::RecordHistory(history) => return Ok(Progress::Done(self.record_history(history, time_ms))),
            Command::PublishEnsemble { epoch, text } => return Ok(Progress::Done(self.publish_ensemble(epoch, &text, time_ms))),
        };
        let outcome = match operation {
            Operation::Write(write) => self.write(write, &identities, session, time_ms),
            Operation::Multi(writes) => return Ok(Progress::Pending(Box::new(Multi::begin(self, writes, identities, session, time_ms)))),
            Operation::Read(read) if is_answered => {
                let (outcome, cost) = self.read_with_cost(&read, &identities, session);
                self.work_ns += cost;
                Ok(outcome)
            }
            Operation::Read(_) | Operation::Sync => Ok(Outcome::Done),
            Operation::CloseSession => {
                self.end_session(session.ok_or(TreeError::BadArguments)?);
                Ok(Outcome::Done)
            }
        };
        outcome.map(Progress::Done)
    }

    pub(crate) fn take_zxid(&mut self) -> Zxid {
        self.header.zxid.0 += 1;
        self.header.zxid
    }

    fn write(&mut self, write: Write, identities: &[Identity], session: Option<SessionId>, time_ms: u64) -> Result<Outcome, TreeError> {
        self.take_zxid();
        let mut state = ValidationState::new(self, false);
        let result = Validator { tree: self, identities, session, state: &mut state }.validate(write);
        self.work_ns += state.work_ns;
        let mutation = result?;
        self.soft_quota_violations += u64::from(state.exceeds_soft_quota);
        Ok(self.mutate(mutation, identities, time_ms))
    }

    fn configure(&mut self, settings: Settings) -> Outcome {
        self.header.settings = settings;
        Outcome::Done
    }

    /// The lost history may have used any number of zxids, and clients use zxids as fencing tokens. The logged time gives a high half
    /// above those of earlier restores, which this state may not know about.
    fn record_history(&mut self, history: u64, time_ms: u64) -> Outcome {
        if self.header.history.replace(history).is_some_and(|previous| previous != history) {
            let clock_s = (time_ms / 1000).saturating_sub(ZXID_ORIGIN_S).min(ZXID_CLOCK_MAX);
            self.header.zxid = Zxid(((self.zxid().0 >> 32) + 1).max(clock_s) << 32);
            self.header.ensemble_epoch = None;
            self.revoke_sessions();
        }
        Outcome::Done
    }

    fn publish_ensemble(&mut self, epoch: u64, text: &str, time_ms: u64) -> Outcome {
        if self.header.ensemble_epoch < Some(epoch) {
            self.header.ensemble_epoch = Some(epoch);
            if self.nodes.find(CONFIG_PATH).is_some_and(|id| self.nodes[id].data() != Some(text.as_bytes())) {
                self.take_zxid();
                // ZooKeeper gives every configuration the version -1.
                self.set_data(CONFIG_PATH.to_owned(), Some(text.as_bytes()), -1, time_ms);
            }
        }
        Outcome::Done
    }
}
