//! The hello that opens a stream, the checks that admit a peer, and the state shared by the dialling and accepting sides.

use super::memory::Memory;
use crate::metrics::PeerMetrics;
use crate::node::peers::known::{FromPeer, Listed, Me, Met, Peer, Standing, lock, old_copy};
use concur_peers::{DiskSeen, DiskStart};
use concur_proto::concur::peer::v1::Hello;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

/// Version of the frames' encoding.
pub(super) const FRAMES_VERSION: u32 = 1;
/// The largest message of a stream: the largest batch, and room for what goes with it.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 20;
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
    pub(crate) standing: Arc<Mutex<Standing>>,
    pub(crate) inbox: mpsc::Sender<FromPeer>,
    pub(crate) metrics: PeerMetrics,
    /// Emulated round-trip times to members, by name.
    pub(crate) distances: Arc<BTreeMap<String, Duration>>,
}

impl Directory {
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
    pub(crate) async fn admit(&self, hello: &Hello) -> Result<Met, Refusal> {
        let start = start_of(hello);
        {
            let directory = lock(&self.directory);
            check_hello(&self.me, hello, directory.peers.get(&hello.node), &self.memory.of(hello.node))?;
            directory.check_level(hello)?;
            self.memory.meet(hello.node, &start);
        }
        self.memory.keep().await;
        let name = Some(&hello.name).filter(|name| is_sound(name)).cloned().unwrap_or_default();
        Ok(Met { client_urls: sound_urls(&hello.client_urls), level: hello.level, name })
    }
}

impl Me {
    pub(crate) fn hello(&self, to: u64) -> Hello {
        Hello {
            cluster: self.cluster,
            node: self.node,
            incarnation: self.start.incarnation,
            boot: self.start.boot,
            run: self.start.run,
            log_end: self.start.log_end,
            version: FRAMES_VERSION,
            version_min: FRAMES_VERSION,
            to,
            client_urls: self.client_urls.clone(),
            peer: self.peer.clone(),
            level: self.level,
            name: self.started_as.clone(),
        }
    }
}

fn start_of(hello: &Hello) -> DiskStart {
    DiskStart { incarnation: hello.incarnation, boot: hello.boot, run: hello.run, log_end: hello.log_end }
}

/// URLs that a member list can show: few, short, and without anything that a terminal would act on.
fn sound_urls(urls: &[String]) -> Vec<String> {
    urls.iter().take(16).filter(|url| is_sound(url)).cloned().collect()
}

fn is_sound(text: &str) -> bool {
    text.len() <= 256 && text.bytes().all(|byte| byte.is_ascii_graphic())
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
}

impl Kind {
    /// The code sent with the refusal's message; `None` where the message is enough.
    pub(crate) fn code(self) -> Option<&'static str> {
        match self {
            Self::Caller => None,
            Self::OtherDisk => Some("other-disk"),
            Self::OldCopy => Some("old-copy"),
        }
    }

    pub(crate) fn of(code: &str) -> Self {
        [Self::OtherDisk, Self::OldCopy].into_iter().find(|kind| kind.code() == Some(code)).unwrap_or(Self::Caller)
    }
}

fn check_hello(me: &Me, hello: &Hello, peer: Option<&Peer>, seen: &DiskSeen) -> Result<(), Refusal> {
    let refuse = |kind, why| Err(Refusal { kind, why });
    if hello.cluster != me.cluster {
        return refuse(
            Kind::Caller,
            format!(
                "this is cluster {:016x}, and the caller is of cluster {:016x}: the two have other member lists or tokens; correct the list",
                me.cluster, hello.cluster
            ),
        );
    }
    let Some(peer) = peer else {
        return refuse(
            Kind::Caller,
            format!(
                "{:016x} is no other member of this cluster: it was removed, or the member list of one of the two is to be corrected",
                hello.node
            ),
        );
    };
    if hello.to != me.node {
        let why = format!("the caller looks for node {:016x} and reached {:016x}: correct the addresses", hello.to, me.node);
        return refuse(Kind::Caller, why);
    }
    if hello.version < FRAMES_VERSION || hello.version_min > FRAMES_VERSION {
        let why = format!("the caller speaks version {} and this node version {FRAMES_VERSION}: upgrade one of them", hello.version);
        return refuse(Kind::Caller, why);
    }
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
        let peer = Peer { node: 11, name: "n2".into(), address: String::new(), votes: true, incarnation: 0 };
        let known = DiskSeen { incarnation: 5, boot: 3, run: 8, log_durable: 100 };
        let start = DiskStart { incarnation: 5, boot: 4, run: 9, log_end: Some(100) };
        let hello = Me { node: 11, start, ..me.clone() }.hello(10);
        let answer = |hello: &Hello, peer| check_hello(&me, hello, peer, &known);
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
            assert_eq!(Kind::of(kind.code().unwrap_or_default()), kind);
        }
        assert_eq!(sound_urls(&["http://a:1".into(), "\u{1b}[31m".into(), "x".repeat(300)]), ["http://a:1"]);
    }
}
