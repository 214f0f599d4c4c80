//! The table layout of the engine's file.
//!
//! `groups` has the *generation* and the mark of each group's state. The state is a *map* named after the group and the generation; its
//! stored index is another map. In format 1, a map is one *plain* table. In format 2, it is *packed* into [blocks](super::block): a table
//! of heads, a table of bodies, and the sum of the heads' checksums in `sums`. During packing a map has both, and the plain table holds the
//! keys above the last block. Format 3 may also split bodies.

use concur_base::GroupId;
use redb::{Error, ReadableTable, TableDefinition, TableHandle, WriteTransaction};

/// The newest table format that this release reads and writes. [`allow_split_bodies`](crate::engine::Engine::allow_split_bodies) upgrades a
/// file to it.
pub const ENGINE_FORMAT_VERSION: u64 = 3;
/// The format after the first [`pack`](crate::engine::Engine::pack).
pub(super) const PACKED_FORMAT: u64 = 2;
/// The format of a new file, which needs no feature level.
pub(super) const PLAIN_FORMAT: u64 = 1;

pub(super) const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
pub(super) const GROUPS: TableDefinition<'_, u64, (u64, &[u8])> = TableDefinition::new("groups");
pub(super) const CHECKSUMS: TableDefinition<'_, &str, u64> = TableDefinition::new("sums");

pub(super) type RawBytes = &'static [u8];

/// The names of a map's tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MapTables {
    pub(super) name: String,
    heads: String,
    bodies: String,
}

impl MapTables {
    pub(super) fn from_name(name: &str) -> Self {
        Self { name: name.into(), heads: format!("{name}.heads"), bodies: format!("{name}.bodies") }
    }

    pub(super) fn for_state(group: GroupId, generation: u64) -> Self {
        Self::from_name(&format!("state-{:016x}-{generation:016x}", group.0))
    }

    /// The stored index of this state.
    pub(super) fn index(&self) -> Self {
        Self::from_name(&format!("{}-index", self.name))
    }

    pub(super) fn is_index(&self) -> bool {
        self.name.ends_with("-index")
    }

    pub(super) fn plain(&self) -> TableDefinition<'_, RawBytes, RawBytes> {
        TableDefinition::new(&self.name)
    }

    pub(super) fn heads(&self) -> TableDefinition<'_, RawBytes, RawBytes> {
        TableDefinition::new(&self.heads)
    }

    pub(super) fn bodies(&self) -> TableDefinition<'_, u64, RawBytes> {
        TableDefinition::new(&self.bodies)
    }

    /// Drops the map, and its index.
    pub(super) fn delete(&self, transaction: &WriteTransaction) -> Result<(), Error> {
        for map in [self, &self.index()] {
            transaction.delete_table(map.plain())?;
            if transaction.delete_table(map.heads())? {
                transaction.delete_table(map.bodies())?;
                transaction.open_table(CHECKSUMS)?.remove(&map.name[..])?;
            }
        }
        Ok(())
    }
}

/// Groups tables into maps, each with whether it has a plain table.
pub(super) fn list_maps(tables: impl Iterator<Item = impl TableHandle>) -> Vec<(MapTables, bool)> {
    let mut maps = std::collections::BTreeMap::<String, bool>::new();
    for table in tables.filter(|table| table.name().starts_with("state-")) {
        let (name, suffix) = table.name().split_once('.').unwrap_or((table.name(), ""));
        *maps.entry(name.into()).or_default() |= suffix.is_empty();
    }
    maps.into_iter().map(|(name, is_plain)| (MapTables::from_name(&name), is_plain)).collect()
}

/// The current state of each group.
pub(super) fn current_states(groups: &impl ReadableTable<u64, (u64, RawBytes)>) -> Result<Vec<MapTables>, Error> {
    groups.iter()?.map(|entry| Ok(entry.map(|(group, state)| MapTables::for_state(GroupId(group.value()), state.value().0))?)).collect()
}

/// The generation of a group's current state; 0 if it has none.
pub(super) fn generation(groups: &impl ReadableTable<u64, (u64, RawBytes)>, group: GroupId) -> Result<u64, Error> {
    Ok(groups.get(group.0)?.map_or(0, |group_entry| group_entry.value().0))
}

/// Whether a map is neither one of these states nor the index of one. An interrupted install leaves such maps.
pub(super) fn is_orphaned(map: &MapTables, states: &[MapTables]) -> bool {
    !states.iter().any(|state| map == state || *map == state.index())
}
