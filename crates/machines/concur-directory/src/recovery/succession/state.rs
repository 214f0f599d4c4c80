//! The replicated state of successions, and the steps and orders that change it.

use crate::erasure::undone::UndoneErasures;
use crate::{NamespaceSpec, Route};
use bytes::Bytes;
use concur_base::{Epoch, GroupId, Malformed, Reader, ReplicaId, Wire, wire_enum, wire_struct};
use concur_peers::Configuration;
use std::collections::{BTreeMap, BTreeSet};

/// The directory's successions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Successions {
    /// Those in progress, by the successor's id.
    pub pending: BTreeMap<GroupId, Succession>,
    /// The groups that were replaced.
    pub replaced_ids: BTreeSet<GroupId>,
    /// Those whose copies no operator has released. They stay listed even without a holder, because a member may be unreported.
    pub unreleased_ids: BTreeSet<GroupId>,
    /// The pending erasures whose keys a successor may have.
    pub(crate) undone_erasures: BTreeSet<u64>,
}

/// A succession in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Succession {
    /// The name of the namespace.
    pub name: String,
    /// The group that has the name, if there is one.
    pub predecessor: Option<GroupId>,
    /// Where the state comes from.
    pub source: SeedSource,
    /// The holders that were reachable at the order, and have not sealed their copies yet.
    pub awaited: BTreeSet<String>,
    /// The positions that the others have reported.
    pub positions: BTreeMap<String, CopyPosition>,
    /// The voters to which the successor grows.
    pub voters: BTreeSet<String>,
    /// The order to install the state, once no node is awaited.
    pub seed: Option<Seed>,
    /// Why a node has failed at the present step.
    pub error: Option<String>,
    /// The configuration from which the successor's first is derived.
    pub(super) base: Configuration,
    pub(super) is_per_key: bool,
    pub(super) spec: NamespaceSpec,
    pub(super) initial_commands: Vec<Bytes>,
    pub(super) revision_min: u64,
    /// The time and the author of the order.
    pub(super) wall_ms: u64,
    pub(super) operator: String,
}

/// The origin of a successor's state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum SeedSource {
    /// A sealed copy of this group: the one on this node, or else the most advanced. With `accepts_open`, it may precede the
    /// enabling of authentication.
    Copy { group: GroupId, node: Option<String>, accepts_open: bool },
    /// A snapshot file on this node.
    Upload { node: String },
    /// The parent of a growing route's child, of which no copy survives. This node installs an empty state. It needs feature level 9.
    Parent { node: String },
}

/// The end of a sealed copy's log. Of two copies that lack no committed batch, the more advanced compares greater.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyPosition {
    /// Whether it is not known to differ from the majority of its group.
    pub is_sound: bool,
    /// The epoch and the number of the entries that it knew to be committed; zero if only a leader proposes. Otherwise a member that is
    /// cut off still adds entries, so the end of its log says little.
    pub committed: (Epoch, u64),
    /// Its epoch.
    pub epoch: Epoch,
    /// The logged time of its last batch; 0 in a partial order. It ranks a deposed leader's long log below that of a later leader.
    pub logged_ms: u64,
    /// The number of its entries in that epoch; in a partial order, of the committed ones.
    pub applied: u64,
    /// The term that its clients see.
    pub term: u64,
    /// For each origin, the number of its batches that the copy knew to be committed, and the number at the end of its log. Without a
    /// leader it is empty, or in a partial order has one total, which breaks ties.
    pub batch_counts: BTreeMap<ReplicaId, (u64, u64)>,
}

impl CopyPosition {
    /// Whether its log lacks a batch that another copy knew to be committed. This exposes a deposed leader, whatever its clock showed.
    pub(super) fn lacks_commits_of(&self, other: &Self) -> bool {
        let logged_count = |origin| self.batch_counts.get(origin).map_or(0, |(_, logged)| *logged);
        self.epoch == other.epoch && other.batch_counts.iter().any(|(origin, (committed, _))| logged_count(origin) < *committed)
    }
}

/// The order to install a successor's first state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seed {
    /// The name of the namespace.
    pub name: String,
    /// Whether it is ordered per key.
    pub is_per_key: bool,
    /// The group whose sealed copy has the state; `None` for an uploaded snapshot, or a [lost child](GrowthRole::LostChild).
    pub copy: Option<GroupId>,
    /// The first configuration, whose only member installs the state.
    pub configuration: Configuration,
    /// The lowest revision at which a store may continue, or [`RestoreRequest::KEPT_REVISIONS`].
    pub revision_min: u64,
    /// The lowest auth revision at which it may continue.
    pub auth_revision_min: u64,
    /// Whether a store without authentication must be refused.
    pub requires_auth: bool,
    /// What a growth requires of a store. It is not stored: the installing node takes it from its directory.
    pub growth: Option<GrowthRole>,
}

/// What a growth requires of a successor's first state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GrowthRole {
    /// It must be sealed for the growth to this route.
    SealedParent(Route),
    /// It must be empty and closed, unless its source has opened.
    Child,
    /// It must be empty and closed, and has no source.
    LostChild,
}

/// A step of a succession. It needs feature level 5.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum SuccessionStep {
    /// Orders the predecessor's holders to seal their copies.
    Begin(Box<Succession>),
    /// A node no longer runs the predecessor. With a position, it offers its copy.
    ConfirmSeal { node: String, position: Option<CopyPosition> },
    /// Chooses the node that installs the state.
    OrderSeed(Box<Seed>),
    /// The state is durable. Switches the name.
    Complete,
    /// A node cannot read or install the state, for this reason.
    ReportError(String),
    /// Ends the succession, and lets the predecessor run again.
    Withdraw,
    /// Like `Begin`, and records the pinned voters whose places stay vacant. It needs feature level 6.
    BeginWithDroppedVoters { succession: Box<Succession>, dropped_voters: BTreeSet<String> },
    /// Like one of those two, and records the erasures that the recovery may undo. It needs feature level 7.
    BeginWithUndoneErasures { succession: Box<Succession>, dropped_voters: Option<BTreeSet<String>>, erasures: UndoneErasures },
}

/// An order to restore a namespace from a snapshot file that a node has received.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreRequest {
    /// The id of the new group.
    pub id: GroupId,
    /// The name of the namespace.
    pub name: String,
    /// The group that has this name, and whose data the operator has agreed to replace.
    pub replaces: Option<GroupId>,
    /// The node that has the file.
    pub node: String,
    /// The snapshot's configuration.
    pub configuration: Configuration,
    /// Whether the snapshot is ordered per key.
    pub is_per_key: bool,
    /// The specification, if the name is new.
    pub spec: NamespaceSpec,
    /// The voters, if the name is new and the placement is pinned.
    pub members: Vec<String>,
    /// The highest revision that clients are known to have seen, or [`KEPT_REVISIONS`](Self::KEPT_REVISIONS).
    pub revision_min: u64,
    /// The time of the order.
    pub wall_ms: u64,
}

wire_struct!(Successions { pending, replaced_ids, unreleased_ids, undone_erasures });
wire_struct!(Succession {
    name,
    predecessor,
    source,
    awaited,
    positions,
    voters,
    seed,
    error,
    base,
    is_per_key,
    spec,
    initial_commands,
    revision_min,
    wall_ms,
    operator
});
wire_enum!(SeedSource { 0 => Copy { group, node, accepts_open }, 1 => Upload { node }, 2 => Parent { node } });
wire_struct!(CopyPosition { is_sound, committed, epoch, logged_ms, applied, term, batch_counts });
wire_enum!(SuccessionStep {
    0 => Begin(succession),
    1 => ConfirmSeal { node, position },
    2 => OrderSeed(seed),
    3 => Complete,
    4 => ReportError(reason),
    5 => Withdraw,
    6 => BeginWithDroppedVoters { succession, dropped_voters },
    7 => BeginWithUndoneErasures { succession, dropped_voters, erasures },
});
wire_struct!(RestoreRequest { id, name, replaces, node, configuration, is_per_key, spec, members, revision_min, wall_ms });

impl Wire for Seed {
    fn put(&self, out: &mut Vec<u8>) {
        let Self { name, is_per_key, copy, configuration, revision_min, auth_revision_min, requires_auth, growth: _ } = self;
        name.put(out);
        is_per_key.put(out);
        copy.put(out);
        configuration.put(out);
        revision_min.put(out);
        auth_revision_min.put(out);
        requires_auth.put(out);
    }

    fn get(reader: &mut Reader) -> Result<Self, Malformed> {
        Ok(Self {
            name: Wire::get(reader)?,
            is_per_key: Wire::get(reader)?,
            copy: Wire::get(reader)?,
            configuration: Wire::get(reader)?,
            revision_min: Wire::get(reader)?,
            auth_revision_min: Wire::get(reader)?,
            requires_auth: Wire::get(reader)?,
            growth: None,
        })
    }
}
