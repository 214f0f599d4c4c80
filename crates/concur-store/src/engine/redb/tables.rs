//! The tables of the file.
//!
//! `groups` has the *generation* and the mark of each group's state. The state is a *map* named after the group and the generation; its
//! stored index is another. In format 1 a map is one *plain* table of its name. In format 2 it is *packed* into [blocks](super::block): a
//! table of heads, a table of bodies, and the sum of the heads' checksums in `sums`. While it is being packed it is both, and the plain
//! table has the keys above the last block.

use concur_core::GroupId;
use redb::{Error, ReadableTable, TableDefinition, TableHandle, WriteTransaction};

/// The newest table format that this program reads and writes. A file has it from the first [`pack`](crate::engine::Engine::pack) on.
pub const ENGINE_FORMAT_VERSION: u64 = 2;
/// The format of a new file, which every release reads.
pub(super) const PLAIN_FORMAT: u64 = 1;

pub(super) const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
pub(super) const GROUPS: TableDefinition<'_, u64, (u64, &[u8])> = TableDefinition::new("groups");
pub(super) const SUMS: TableDefinition<'_, &str, u64> = TableDefinition::new("sums");

pub(super) type Raw = &'static [u8];

/// The names of a map's tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Map {
    pub(super) name: String,
    heads: String,
    bodies: String,
}

impl Map {
    pub(super) fn named(name: &str) -> Self {
        Self { name: name.into(), heads: format!("{name}.heads"), bodies: format!("{name}.bodies") }
    }

    pub(super) fn state(group: GroupId, generation: u64) -> Self {
        Self::named(&format!("state-{:016x}-{generation:016x}", group.0))
    }

    /// The stored index of this state.
    pub(super) fn index(&self) -> Self {
        Self::named(&format!("{}-index", self.name))
    }

    pub(super) fn plain(&self) -> TableDefinition<'_, Raw, Raw> {
        TableDefinition::new(&self.name)
    }

    pub(super) fn heads(&self) -> TableDefinition<'_, Raw, Raw> {
        TableDefinition::new(&self.heads)
    }

    pub(super) fn bodies(&self) -> TableDefinition<'_, u64, Raw> {
        TableDefinition::new(&self.bodies)
    }

    /// Drops the map, and its index.
    pub(super) fn delete(&self, transaction: &WriteTransaction) -> Result<(), Error> {
        for map in [self, &self.index()] {
            transaction.delete_table(map.plain())?;
            if transaction.delete_table(map.heads())? {
                transaction.delete_table(map.bodies())?;
                transaction.open_table(SUMS)?.remove(&map.name[..])?;
            }
        }
        Ok(())
    }
}

/// The maps that these tables make up, each with whether it has a plain table.
pub(super) fn maps(tables: impl Iterator<Item = impl TableHandle>) -> Vec<(Map, bool)> {
    let mut maps = std::collections::BTreeMap::<String, bool>::new();
    for table in tables.filter(|table| table.name().starts_with("state-")) {
        let (name, part) = table.name().split_once('.').unwrap_or((table.name(), ""));
        *maps.entry(name.into()).or_default() |= part.is_empty();
    }
    maps.into_iter().map(|(name, is_plain)| (Map::named(&name), is_plain)).collect()
}

/// The present state of each group.
pub(super) fn states(groups: &impl ReadableTable<u64, (u64, Raw)>) -> Result<Vec<Map>, Error> {
    groups.iter()?.map(|entry| Ok(entry.map(|(group, state)| Map::state(GroupId(group.value()), state.value().0))?)).collect()
}

/// The generation of a group's present state; 0 if it has none.
pub(super) fn generation(groups: &impl ReadableTable<u64, (u64, Raw)>, group: GroupId) -> Result<u64, Error> {
    Ok(groups.get(group.0)?.map_or(0, |found| found.value().0))
}

/// Whether a map is none of these states, nor the index of one: what an interrupted install has left.
pub(super) fn is_left_over(map: &Map, states: &[Map]) -> bool {
    !states.iter().any(|state| map == state || *map == state.index())
}
