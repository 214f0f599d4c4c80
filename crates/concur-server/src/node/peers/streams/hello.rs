//! The hello that opens a stream, the checks that admit a peer, and the state shared by the dialling and accepting sides.

use super::attributes::{self, AttributeStore};
use super::memory::Memory;
use super::reverse::Reverse;
use crate::metrics::PeerMetrics;
use crate::node::ids::member_id;
use crate::node::peers::known::{Attributes, FromPeer, Listed, Me, Met, Peer, Standing, lock, old_copy};
use concur_peers::{DiskSeen, DiskStart};
use concur_proto::concur::peer::v1::{Hello, Membership};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// Version of the frames' encoding.
pub(super) const FRAMES_VERSION: u32 = 1;
/// The largest message of a stream: the largest batch, and room for what goes with it.
pub(super) const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// The metadata key by which a refusal says what is wrong with the caller's disk.
pub(super) const REFUSED: &str = "concur-refused";

/// Whom this node accepts, and what it tells those who ask to join.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    pub(crate) peers: BTreeMap<u64, Peer>,
    pub(crate) groups: Vec<Listed>,
}

/// The state shared by the accepting and dialling tasks.
#[derive(Debug, Clone)]
pub(crate) struct Shared {
    pub(crate) me: Me,
    pub(crate) directory: Arc<Mutex<Directory>>,
    pub(crate) memory: Arc<Memory>,
    pub(crate) attributes: Arc<AttributeStore>,
    pub(crate) reverse: Arc<Reverse>,
    /// By peer, the run of the process that answered at its listed address.
    pub(crate) reached: Arc<Mutex<BTreeMap<u64, u64>>>,
    pub(crate) standing: Arc<Mutex<Standing>>,
    pub(crate) inbox: mpsc::Sender<FromPeer>,
    pub(crate) metrics: PeerMetrics,
    /// Emulated round-trip times to members, by name.
    pub(crate) distances: Arc<BTreeMap<String, Duration>>,
}

impl Directory {
    fn cluster_id(&self) -> u64 {
        self.groups.first().map_or(0, |group| group.configuration.cluster_id)
    }

    /// Refuses a node whose every membership has ended. One that has just been removed may still connect and hand over.
    ///
    /// One membership is enough if a forced recovery ended it: the caller would continue that group's old history, whatever else it holds.
    fn check_removed(&self, me: &Me, hello: &Hello, seen: &DiskSeen) -> Result<(), Refusal> {
        let is_caller = |name: &str| member_id(me.cluster, name) == hello.node;
        let has_ended = |held: &Membership| {
            let group = self.groups.iter().find(|group| group.id.0 == held.group);
            group.is_some_and(|group| group.configuration.removed.iter().any(|(name, uid)| *uid == held.uid && is_caller(name)))
        };
        let is_listed = self.groups.iter().flat_map(|group| &group.configuration.members).any(|member| is_caller(&member.name));
        let is_leaving = self.peers.contains_key(&hello.node) && !is_listed;
        let is_ours = hello.cluster == me.cluster && hello.to == me.node && hello.cluster_id == self.cluster_id();
        // Without a stored cluster id, only the disk shows that the caller is not a namesake from another cluster.
        let is_ours = is_ours && (hello.cluster_id != 0 || hello.incarnation == seen.incarnation);
        let is_superseded = |held: &Membership| {
            has_ended(held) && self.groups.iter().any(|group| group.id.0 == held.group && group.configuration.history.0 > held.history)
        };
        let has_left_all = !is_leaving && !hello.memberships.is_empty() && hello.memberships.iter().all(has_ended);
        if !is_ours || !(has_left_all || hello.memberships.iter().any(is_superseded)) {
            return Ok(());
        }
        let why = "the member has been permanently removed from the cluster: to add it again, delete its data directory first";
        Err(Refusal { kind: Kind::Removed, why: why.into() })
    }

    /// Whether these attributes belong to the present member on that node.
    fn is_current(&self, node: u64, attributes: &Attributes) -> bool {
        let Some(peer) = self.peers.get(&node) else { return false };
        self.groups.iter().filter_map(|group| group.configuration.named(&peer.name)).any(|member| attributes.describe(member))
    }

    /// A program that does not know what its group uses would misread it.
    fn check_level(&self, hello: &Hello) -> Result<(), Refusal> {
        let Some(peer) = self.peers.get(&hello.node) else { return Ok(()) };
        let mine = self.groups.iter().filter(|group| group.configuration.named(&peer.name).is_some());
        let needed = mine.map(|group| group.configuration.level).max().unwrap_or(0);
        if hello.level >= needed {
            return Ok(());
        }
        let why = format!(
            "{} runs a program that knows feature level {}, and its group uses level {needed}: start a newer concur there",
            peer.name, hello.level
        );
        Err(Refusal { kind: Kind::Caller, why })
    }
}

impl Shared {
    /// The emulated round-trip time to a peer.
    pub(super) fn distance(&self, node: u64) -> Duration {
        let directory = lock(&self.directory);
        let name = directory.peers.get(&node).map(|peer| &peer.name);
        name.and_then(|name| self.distances.get(name)).copied().unwrap_or_default()
    }

    /// Admits a peer that called or answered, or returns why not. Persists the identity of its disk before any of its messages counts.
    pub(super) async fn admit(&self, hello: &Hello, side: Side) -> Result<Met, Refusal> {
        let learned = {
            let directory = lock(&self.directory);
            let (peer, seen) = (directory.peers.get(&hello.node), self.memory.of(hello.node));
            directory.check_removed(&self.me, hello, &seen)?;
            let peer = check_hello(&self.me, hello, peer)?;
            if side == Side::Caller {
                self.check_caller(&directory, hello, peer, &seen)?;
            }
            check_disk(hello, peer, &seen)?;
            directory.check_level(hello)?;
            self.memory.meet(hello.node, &start_of(hello));
            self.learn_attributes(&directory, hello)
        };
        self.memory.keep().await;
        self.attributes.persist().await;
        for (node, attributes) in learned {
            let _ = self.inbox.send(FromPeer::Attributes(node, attributes)).await;
        }
        Ok(Met { level: hello.level, cluster_id: hello.cluster_id })
    }

    /// Refuses a caller from another cluster that has the same token and member names. Any one proof is enough: the stored cluster id, a
    /// known disk, the listed address, or being the process that answered at that address.
    fn check_caller(&self, directory: &Directory, hello: &Hello, peer: &Peer, seen: &DiskSeen) -> Result<(), Refusal> {
        let has_our_id = hello.cluster_id != 0 && hello.cluster_id == directory.cluster_id();
        let has_known_disk = hello.incarnation == seen.incarnation || hello.incarnation == peer.incarnation;
        let is_at_its_address =
            peer.addresses().any(|address| *address == hello.peer) || lock(&self.reached).get(&hello.node) == Some(&hello.run);
        if has_our_id || has_known_disk || is_at_its_address {
            return Ok(());
        }
        let why = format!(
            "cluster ID mismatch: {} is listed at {}, and the caller is at {:?}. It belongs to another cluster with the same names, or the member lists differ",
            peer.name,
            peer.address,
            stated_address(hello)
        );
        Err(Refusal { kind: Kind::Unverified { run: self.me.start.run }, why })
    }

    /// Stores the sender's attributes, and those of third members that this node lacks. Returns them.
    fn learn_attributes(&self, directory: &Directory, hello: &Hello) -> Vec<(u64, Attributes)> {
        let own = attributes::sanitize(&hello.name, &hello.client_urls, hello.memberships.iter().map(|held| held.uid));
        let mut learned = BTreeMap::from([(hello.node, own)]);
        for other in &hello.members {
            let attributes = attributes::sanitize(&other.name, &other.client_urls, other.uids.iter().copied());
            let is_known = self.attributes.get(other.node).is_some_and(|known| directory.is_current(other.node, &known));
            if !is_known && directory.is_current(other.node, &attributes) {
                learned.entry(other.node).or_insert(attributes);
            }
        }
        for (&node, attributes) in &learned {
            self.attributes.insert(node, attributes.clone(), |node| directory.peers.contains_key(&node));
        }
        learned.into_iter().collect()
    }

    /// This node's hello to a peer.
    pub(super) fn hello(&self, to: u64) -> Hello {
        let (me, directory) = (&self.me, lock(&self.directory));
        let membership = |Listed { id, configuration, .. }: &Listed| {
            Some(Membership { group: id.0, uid: configuration.named(&me.name)?.uid, history: configuration.history.0 })
        };
        let others = self.attributes.all().into_iter().filter(|(node, attributes)| *node != to && directory.is_current(*node, attributes));
        Hello {
            cluster: me.cluster,
            node: me.node,
            incarnation: me.start.incarnation,
            boot: me.start.boot,
            run: me.start.run,
            log_end: me.start.log_end,
            version: FRAMES_VERSION,
            version_min: FRAMES_VERSION,
            to,
            client_urls: me.client_urls.clone(),
            peer: me.peer.clone(),
            level: me.level,
            name: me.started_as.clone(),
            cluster_id: directory.cluster_id(),
            memberships: directory.groups.iter().filter(|group| !group.is_blank).filter_map(membership).collect(),
            reverse: false,
            members: others.map(attributes::to_message).collect(),
        }
    }
}

/// The side of a connection from which a hello came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Caller,
    /// It answered at its listed address.
    Callee,
}

/// The peer address that a hello states. Messages name a node by it, because `member list` does not show the ids of links.
pub(super) fn stated_address(hello: &Hello) -> String {
    hello.peer.chars().take(256).collect()
}

fn start_of(hello: &Hello) -> DiskStart {
    DiskStart { incarnation: hello.incarnation, boot: hello.boot, run: hello.run, log_end: hello.log_end }
}

/// Why a hello is refused, in words that say what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) kind: Kind,
    pub(crate) why: String,
}

/// What is wrong with a hello.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Who calls, or how.
    Caller,
    /// The caller votes with another disk.
    OtherDisk,
    /// The caller's disk is an old copy.
    OldCopy,
    /// The caller's data belongs to a member that was removed.
    Removed,
    /// The caller may be of another cluster. The refusing process names its run, so that the caller recognises it when it calls in turn.
    Unverified { run: u64 },
}

impl Kind {
    /// The code sent with the refusal's message; empty where the message is enough.
    pub(crate) fn code(self) -> String {
        match self {
            Self::Caller => String::new(),
            Self::OtherDisk => "other-disk".into(),
            Self::OldCopy => "old-copy".into(),
            Self::Removed => "removed".into(),
            Self::Unverified { run } => format!("unverified:{run}"),
        }
    }

    pub(crate) fn of(code: &str) -> Self {
        let unverified = code.strip_prefix("unverified:").and_then(|run| run.parse().ok()).map(|run| Self::Unverified { run });
        [Self::OtherDisk, Self::OldCopy, Self::Removed].into_iter().find(|kind| kind.code() == code).or(unverified).unwrap_or(Self::Caller)
    }
}

/// Returns the member that a hello claims to be.
fn check_hello<'p>(me: &Me, hello: &Hello, peer: Option<&'p Peer>) -> Result<&'p Peer, Refusal> {
    let refuse = |kind, why| Err(Refusal { kind, why });
    if hello.cluster != me.cluster {
        let why = format!(
            "the node at {:?} belongs to another cluster than {}: their member lists or tokens differ; correct the list",
            stated_address(hello),
            me.name
        );
        return refuse(Kind::Caller, why);
    }
    let Some(peer) = peer else {
        let why = format!(
            "the node at {:?} is no other member of this cluster: it was removed, or the member list of one of the two is to be corrected",
            stated_address(hello)
        );
        return refuse(Kind::Caller, why);
    };
    if hello.to != me.node {
        return refuse(Kind::Caller, format!("{} looks for another member and reached {}: correct the addresses", peer.name, me.name));
    }
    if hello.version < FRAMES_VERSION || hello.version_min > FRAMES_VERSION {
        let why = format!("the caller speaks version {} and this node version {FRAMES_VERSION}: upgrade one of them", hello.version);
        return refuse(Kind::Caller, why);
    }
    Ok(peer)
}

fn check_disk(hello: &Hello, peer: &Peer, seen: &DiskSeen) -> Result<(), Refusal> {
    let refuse = |kind, why| Err(Refusal { kind, why });
    let bound = if peer.incarnation != 0 { peer.incarnation } else { seen.incarnation };
    if peer.votes && bound != 0 && hello.incarnation != bound {
        return refuse(
            Kind::OtherDisk,
            format!(
                "{0} comes with another disk than it votes with, so what it promised is forgotten: start it with its own data directory, or let \
                 it be rebuilt from its peers with `concur member replace {0}`",
                peer.name
            ),
        );
    }
    seen.admits(&start_of(hello)).or_else(|why| refuse(Kind::OldCopy, old_copy(&peer.name, why)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_peers::FEATURE_LEVEL;

    #[test]
    fn strangers_and_members_that_forgot_are_refused() {
        let me = Me {
            cluster: 7,
            token: String::new(),
            name: "n1".into(),
            node: 10,
            start: DiskStart { incarnation: 1, boot: 1, run: 1, log_end: Some(0) },
            client_urls: Vec::new(),
            peer: String::new(),
            level: FEATURE_LEVEL,
            started_as: String::new(),
        };
        let peer = Peer { votes: true, ..Peer::new(11, "n2", "") };
        let known = DiskSeen { incarnation: 5, boot: 3, run: 8, log_durable: 100 };
        let hello = Hello {
            cluster: 7,
            node: 11,
            to: 10,
            incarnation: 5,
            boot: 4,
            run: 9,
            log_end: Some(100),
            version: FRAMES_VERSION,
            ..Hello::default()
        };
        let answer = |hello: &Hello, peer| check_hello(&me, hello, peer).and_then(|peer| check_disk(hello, peer, &known));
        assert_eq!(answer(&hello, Some(&peer)), Ok(()));
        assert!(answer(&Hello { boot: 3, run: 8, ..hello.clone() }, Some(&peer)).is_ok(), "the same run may call again");
        let observes = Peer { votes: false, ..peer.clone() };
        assert!(answer(&Hello { incarnation: 6, ..hello.clone() }, Some(&observes)).is_ok(), "who does not vote promised nothing");
        let named = Peer { incarnation: 6, ..peer.clone() };
        assert!(answer(&Hello { incarnation: 6, ..hello.clone() }, Some(&named)).is_ok(), "the configuration knows better");
        let refused = [
            (Hello { cluster: 8, ..hello.clone() }, Some(&peer), "cluster"),
            (Hello { node: 12, ..hello.clone() }, None, "no other member"),
            (Hello { to: 12, ..hello.clone() }, Some(&peer), "addresses"),
            (Hello { version: 0, ..hello.clone() }, Some(&peer), "version"),
            (Hello { incarnation: 6, ..hello.clone() }, Some(&peer), "another disk"),
            (Hello { boot: 2, ..hello.clone() }, Some(&peer), "an old copy"),
            (Hello { boot: 3, ..hello.clone() }, Some(&peer), "an old copy"),
            (Hello { log_end: Some(99), ..hello.clone() }, Some(&observes), "an old copy"),
        ];
        for (hello, peer, why) in refused {
            let Refusal { kind, why: said } = answer(&hello, peer).expect_err(why);
            assert!(said.contains(why), "{said}");
            assert_eq!(Kind::of(&kind.code()), kind);
        }
        assert_eq!(
            attributes::sanitize("", &["http://a:1".into(), "\u{1b}[31m".into(), "x".repeat(300)], [].into_iter()).client_urls,
            ["http://a:1"]
        );
    }
}
