//! `Watches` records which connections watch which paths.

use crate::ConnectionId;
use crate::codec::{EventKind, watch_mode, watcher_type};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::BitOr;
use std::sync::Arc;

/// A set of the kinds of watches that one connection has on one path.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Modes(u8);

#[derive(Default)]
pub(super) struct Watches {
    by_path: BTreeMap<Arc<str>, BTreeMap<ConnectionId, Modes>>,
    by_connection: BTreeMap<ConnectionId, WatchedPaths>,
    /// The recursive watches again, so that an event does not visit the other watchers of each ancestor.
    recursive: BTreeMap<Arc<str>, BTreeSet<ConnectionId>>,
    count: usize,
    /// The size of the paths in `by_path`.
    path_bytes: usize,
}

#[derive(Default)]
struct WatchedPaths {
    paths: BTreeSet<Arc<str>>,
    bytes: usize,
}

impl Modes {
    pub(super) const DATA: Self = Self(1);
    pub(super) const CHILDREN: Self = Self(2);
    pub(super) const PERSISTENT: Self = Self(4);
    pub(super) const RECURSIVE: Self = Self(8);
    const NONE: Self = Self(0);
    const ALL: Self = Self(15);

    pub(super) fn from_watch_mode(mode: i32) -> Option<Self> {
        match mode {
            watch_mode::PERSISTENT => Some(Self::PERSISTENT),
            watch_mode::PERSISTENT_RECURSIVE => Some(Self::RECURSIVE),
            _ => None,
        }
    }

    pub(super) fn from_watcher_type(kind: i32) -> Option<Self> {
        match kind {
            watcher_type::CHILDREN => Some(Self::CHILDREN),
            watcher_type::DATA => Some(Self::DATA),
            watcher_type::ANY => Some(Self::ALL),
            watcher_type::PERSISTENT => Some(Self::PERSISTENT),
            watcher_type::PERSISTENT_RECURSIVE => Some(Self::RECURSIVE),
            _ => None,
        }
    }

    /// The number of watches as ZooKeeper counts them: one on a node's data and one on its children.
    fn count(self) -> usize {
        usize::from(self.intersects(Self::DATA | Self::PERSISTENT | Self::RECURSIVE))
            + usize::from(self.intersects(Self::CHILDREN | Self::PERSISTENT))
    }

    fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl BitOr for Modes {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl Watches {
    /// Adds watches. Returns the number and the size of the paths that the connection now watches.
    pub(super) fn add(&mut self, connection: ConnectionId, path: &str, modes: Modes) -> (usize, usize) {
        let known_path = self.by_path.get_key_value(path).map(|(path, _)| path.clone());
        self.path_bytes += if known_path.is_none() { path.len() } else { 0 };
        let path = known_path.unwrap_or_else(|| Arc::from(path));
        if modes.intersects(Modes::RECURSIVE) {
            self.recursive.entry(path.clone()).or_default().insert(connection);
        }
        let current = self.by_path.entry(path.clone()).or_default().entry(connection).or_default();
        let watched = self.by_connection.entry(connection).or_default();
        if *current == Modes::NONE {
            watched.bytes += path.len();
            watched.paths.insert(path);
        }
        self.count += (*current | modes).count() - current.count();
        *current = *current | modes;
        (watched.paths.len(), watched.bytes)
    }

    pub(super) fn contains(&self, connection: ConnectionId, path: &str, modes: Modes) -> bool {
        self.by_path.get(path).and_then(|watchers| watchers.get(&connection)).is_some_and(|current| current.intersects(modes))
    }

    /// Removes watches, and returns whether there were any.
    pub(super) fn remove(&mut self, connection: ConnectionId, path: &str, modes: Modes) -> bool {
        let Some(watchers) = self.by_path.get_mut(path) else { return false };
        let Some(current) = watchers.get_mut(&connection).filter(|current| current.intersects(modes)) else { return false };
        let remaining = Modes(current.0 & !modes.0);
        self.count -= current.count() - remaining.count();
        *current = remaining;
        if *current == Modes::NONE {
            watchers.remove(&connection);
            if watchers.is_empty() {
                self.by_path.remove(path);
                self.path_bytes -= path.len();
            }
            if let Some(watched) = self.by_connection.get_mut(&connection) {
                watched.paths.remove(path);
                watched.bytes -= path.len();
            }
        }
        if modes.intersects(Modes::RECURSIVE)
            && let Some(watchers) = self.recursive.get_mut(path)
            && watchers.remove(&connection)
            && watchers.is_empty()
        {
            self.recursive.remove(path);
        }
        true
    }

    pub(super) fn remove_connection(&mut self, connection: ConnectionId) {
        for path in self.by_connection.remove(&connection).unwrap_or_default().paths {
            self.remove(connection, &path, Modes::ALL);
        }
    }

    /// Consumes the one-shot watches that an event fires, and returns each connection that gets the event once.
    pub(super) fn trigger(&mut self, path: &str, kind: EventKind) -> Vec<ConnectionId> {
        let one_shot = match kind {
            EventKind::Created | EventKind::DataChanged => Modes::DATA,
            EventKind::Deleted => Modes::DATA | Modes::CHILDREN,
            EventKind::ChildrenChanged => Modes::CHILDREN,
        };
        let watchers = self.by_path.get(path).into_iter().flatten();
        let mut fired: Vec<_> = watchers.filter(|(_, modes)| modes.intersects(one_shot | Modes::PERSISTENT)).map(|(&id, _)| id).collect();
        for &connection in &fired {
            self.remove(connection, path, one_shot);
        }
        if kind != EventKind::ChildrenChanged && !self.recursive.is_empty() {
            let ancestors = std::iter::successors(Some(path), |path| parent(path));
            fired.extend(ancestors.filter_map(|ancestor| self.recursive.get(ancestor)).flatten());
            fired.sort_unstable();
            fired.dedup();
        }
        fired
    }

    /// The number of all connections' watches, and the size of their paths.
    pub(super) fn totals(&self) -> (usize, usize) {
        (self.count, self.path_bytes)
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// All watches but the one-shot watches on children, by path. ZooKeeper's four-letter words list only these.
    pub(super) fn data_watches(&self) -> impl Iterator<Item = (&str, ConnectionId)> {
        let all = self.by_path.iter().flat_map(|(path, watchers)| watchers.iter().map(move |(&id, &modes)| (&**path, id, modes)));
        all.filter(|&(_, _, modes)| modes != Modes::CHILDREN).map(|(path, id, _)| (path, id))
    }
}

/// The path of a node's parent, or `None` for the root.
pub(super) fn parent(path: &str) -> Option<&str> {
    match path.rsplit_once('/')? {
        ("", "") => None,
        ("", _) => Some("/"),
        (parent, _) => Some(parent),
    }
}
