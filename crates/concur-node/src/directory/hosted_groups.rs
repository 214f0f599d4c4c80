//! The file `hosted` records what the directory has told this node: the groups to run, their settings, and tombstones. Each change is durable
//! before the node acts on it.

use crate::error::{NodeError, io};
use bytes::Bytes;
use concur_core::{Epoch, GroupId, Wire, wire_struct};
use concur_directory::{Command, GroupReport, NamespaceSettings};
use concur_peers::Configuration;
use concur_store::dir::{read_checksummed, write_checksummed};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

const FILE_NAME: &str = "hosted";
const VERSION: u8 = 1;

/// The contents of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostedGroups {
    /// The groups that start with the node, besides those of its configuration and its join record.
    pub groups: BTreeMap<GroupId, HostedRecord>,
    /// For each group that this node was ordered to erase, the epoch of the last order. Such a group runs only if `groups` lists it.
    pub tombstones: BTreeMap<GroupId, Epoch>,
    /// The settings of the groups, each with the generation of its specification. Generation 0 marks the settings that a restore or a
    /// forced recovery has kept for the next directory.
    pub settings: BTreeMap<GroupId, (u64, NamespaceSettings)>,
    /// The groups that are still being created, and are hidden from clients.
    pub hidden: BTreeSet<GroupId>,
}

/// How a group first started on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostedRecord {
    /// Its namespace.
    pub name: String,
    /// Whether it is ordered per key.
    pub is_per_key: bool,
    /// Its configuration at that time.
    pub configuration: Configuration,
    /// Whether the node joined the group, instead of founding it.
    pub has_joined: bool,
}

wire_struct!(HostedGroups { groups, tombstones, settings, hidden });
wire_struct!(HostedRecord { name, is_per_key, configuration, has_joined });

impl HostedGroups {
    /// Reads the file. A data directory without it hosts nothing for the directory.
    ///
    /// # Errors
    ///
    /// Fails if the file is damaged, or is from a later release.
    pub fn read(data_dir: &Path) -> Result<Self, NodeError> {
        let path = data_dir.join(FILE_NAME);
        let decode = |bytes| match <(u8, Self)>::from_bytes(&Bytes::from(bytes)) {
            Ok((VERSION, hosted_groups)) => Ok(hosted_groups),
            _ => Err(ErrorKind::InvalidData.into()),
        };
        read_checksummed(&path).and_then(|contents| contents.map_or(Ok(Self::default()), decode)).map_err(io(format!(
            "cannot read {}, which records the namespaces of this node. Move the data directory away and rebuild the node from its peers",
            path.display()
        )))
    }

    /// The commands that give a new directory the settings that were kept for these groups.
    pub(super) fn adoption_commands(&self, groups: &[GroupReport]) -> Vec<Command> {
        let command = |group: &GroupReport| match self.settings.get(&group.id)? {
            (0, settings) => Some(Command::Adopt { group: group.clone(), settings: settings.clone() }),
            _ => None,
        };
        groups.iter().filter_map(command).collect()
    }

    /// Replaces the file atomically.
    ///
    /// # Errors
    ///
    /// Fails if the disk cannot be written.
    pub fn write(&self, data_dir: &Path) -> Result<(), NodeError> {
        let path = data_dir.join(FILE_NAME);
        write_checksummed(&path, &(VERSION, self.clone()).to_bytes()).map_err(io(format!("cannot write {}", path.display())))
    }
}
