//! The strategies that this process knows by name: the built-in ones, and then those from other crates.
//!
//! Lower crates look names up through a `fn(&str) -> Option<Strategy>`, which cannot capture a value. The table therefore belongs to the
//! process. It only grows, so a name never changes its meaning while a node or a simulation runs.

use concur_base::Strategy;
use std::collections::BTreeSet;
use std::sync::{LazyLock, PoisonError, RwLock};

struct Table {
    protocols: &'static [Strategy],
    with_variants: &'static [Strategy],
}

static TABLE: LazyLock<RwLock<Table>> =
    LazyLock::new(|| RwLock::new(Table { protocols: concur_decision::registry(), with_variants: concur_decision::all_strategies() }));

/// Every protocol: the built-in ones, and then those of each installed [`Registry`](crate::Registry).
pub fn strategies() -> &'static [Strategy] {
    TABLE.read().unwrap_or_else(PoisonError::into_inner).protocols
}

/// Every strategy that has a name: the [protocols](strategies), each followed by its variant with direct votes if it has one.
pub fn all_strategies() -> &'static [Strategy] {
    TABLE.read().unwrap_or_else(PoisonError::into_inner).with_variants
}

/// The strategy called `name`.
pub fn find(name: &str) -> Option<Strategy> {
    all_strategies().iter().copied().find(|strategy| strategy.traits.name == name)
}

/// Adds a strategy unless its name is taken, and returns the strategy that has the name.
pub(crate) fn find_or_insert(strategy: Strategy) -> Strategy {
    let mut table = TABLE.write().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = table.with_variants.iter().find(|known| known.traits.name == strategy.traits.name) {
        return *known;
    }

    // Callers keep the earlier lists, so each new name leaks two short ones.
    table.protocols = [table.protocols, &[strategy]].concat().leak();
    table.with_variants = [table.with_variants, &[strategy]].concat().leak();
    strategy
}

/// Announces the strategies that another node may lack: the variants, which earlier releases do not have, and the program's own.
pub(crate) fn extensions() -> BTreeSet<String> {
    let is_universal = |name: &str| concur_decision::registry().iter().any(|protocol| protocol.traits.name == name);
    let names = all_strategies().iter().map(|strategy| strategy.traits.name);
    names.filter(|name| !is_universal(name)).map(concur_directory::strategy_extension).collect()
}
