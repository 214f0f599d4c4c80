//! Joining: a node without data asks the given members for the cluster's id and membership.
//!
//! The node stores the answer in its data directory before it acts on it, and notes that this incarnation began by joining. Such a disk
//! never votes unless a configuration names it. After a restart the node only asks for the namespaces that it was added to since
//! (`later.rs`).

pub(crate) mod added_namespaces;
#[cfg(feature = "serve")]
mod ask;

use super::error::{NodeError, io};
#[cfg(feature = "serve")]
pub(crate) use ask::{Asking, ask_one};
use bytes::Bytes;
use concur_core::{GroupId, Wire, wire_struct};
use concur_peers::Configuration;
use concur_store::dir::{read_checked, write_checked};
use std::path::Path;

/// What a node that joins is told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Joined {
    pub(crate) cluster: u64,
    /// The name with which it asked.
    pub(crate) asked: String,
    /// Its name in the cluster, which differs if it was added by its address alone.
    pub(crate) name: String,
    /// The groups in which it is a member.
    pub(crate) groups: Vec<JoinedGroup>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JoinedGroup {
    pub(crate) id: GroupId,
    pub(crate) namespace: String,
    pub(crate) per_key: bool,
    pub(crate) configuration: Configuration,
}

wire_struct!(Joined { cluster, asked, name, groups });
wire_struct!(JoinedGroup { id, namespace, per_key, configuration });

impl Joined {
    /// Reads the stored answer from a data directory.
    pub(crate) fn read(data_dir: &Path) -> Result<Option<Self>, NodeError> {
        let path = data_dir.join("joined");
        let cannot = io(format!(
            "{} cannot be read, and says which cluster this node joined. Move the data directory away and let the node join again with an empty \
             one",
            path.display()
        ));
        let read = read_checked(&path).and_then(|kept| {
            let read = |bytes| Self::from_bytes(&Bytes::from(bytes)).map_err(|_| std::io::ErrorKind::InvalidData.into());
            kept.map(read).transpose()
        });
        read.map_err(cannot)
    }

    /// Stores the answer.
    pub(crate) fn write(&self, data_dir: &Path) -> std::io::Result<()> {
        write_checked(&data_dir.join("joined"), &self.to_bytes())
    }
}
