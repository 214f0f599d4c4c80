//! The directory's rules for the setting `history`: how long a store keeps the old versions of its keys.
//!
//! The directory only stores the period, and the store's leader proposes it to the store. The period of the namespace `default` is also
//! the cluster's default. A new store copies it, so a later change of the default cannot shorten another store's history without consent.

use crate::DirectoryError::{self, Invalid, NotReady};
use crate::{Command, Directory, Environment, KeyspaceStep, NamespaceSettings, STORE_KIND};
use concur_peers::SAFE_DEFAULTS_LEVEL;

/// The shortest `history`.
pub const HISTORY_MS_MIN: u64 = 1000;
/// The longest `history`, which is 100 years. A store that has it discards history only when space is short.
pub const HISTORY_MS_MAX: u64 = 36_500 * DAY_MS;

/// The namespace whose `history` new stores copy.
pub(crate) const DEFAULT_NAMESPACE: &str = "default";

const DAY_MS: u64 = 86_400_000;

/// Formats a period in the largest unit that divides it, such as `26h`.
pub fn format_period(period_ms: u64) -> String {
    let units = [(DAY_MS, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
    match units.into_iter().find(|(unit_ms, _)| period_ms >= *unit_ms && period_ms.is_multiple_of(*unit_ms)) {
        Some((unit_ms, unit)) => format!("{}{unit}", period_ms / unit_ms),
        None => format!("{period_ms}ms"),
    }
}

/// The namespace that a request would give a `history`.
pub(crate) struct HistoryTarget<'a> {
    pub(crate) name: &'a str,
    pub(crate) kind: &'a str,
    pub(crate) is_per_key: bool,
}

impl HistoryTarget<'_> {
    /// Checks the period in a request's settings.
    pub(crate) fn check(&self, settings: &mut NamespaceSettings, environment: &Environment) -> Result<(), DirectoryError> {
        let name = self.name;
        let is_supported = environment.feature_level >= SAFE_DEFAULTS_LEVEL;
        if !is_supported && settings.history_ms == Some(0) {
            // There is no period anyway, and an earlier release could not decode the value.
            settings.history_ms = None;
        }
        let Some(period_ms) = settings.history_period_ms() else { return Ok(()) };

        if !(HISTORY_MS_MIN..=HISTORY_MS_MAX).contains(&period_ms) {
            let [period, min, max] = [period_ms, HISTORY_MS_MIN, HISTORY_MS_MAX].map(format_period);
            return Err(Invalid(format!("`history` of `{name}` is {period}, but it must be from {min} to {max}").into()));
        }
        if !self.is_store(environment) {
            return Err(Invalid(format!("`{name}` cannot have `history`: only a store keeps old versions").into()));
        }
        // Even if it is ordered per key, that namespace holds the default of the others.
        if self.is_per_key && name != DEFAULT_NAMESPACE {
            return Err(Invalid(format!("`{name}` cannot have `history`: it is ordered per key, so it keeps no old versions").into()));
        }

        if !is_supported {
            return Err(NotReady(format!("`history` needs feature level {SAFE_DEFAULTS_LEVEL}; upgrade and start every node").into()));
        }
        Ok(())
    }

    fn is_store(&self, environment: &Environment) -> bool {
        self.kind == STORE_KIND || (self.kind.is_empty() && environment.has_stores)
    }
}

impl Directory {
    /// Gives the cluster's default `history` to the stores that a command creates without one. `configured_ms` is the default in the file
    /// of the proposing node, which applies while the directory has none.
    pub fn inherit_history(&self, command: &mut Command, configured_ms: Option<u64>, environment: &Environment) {
        let stored_ms = self.namespace(DEFAULT_NAMESPACE).and_then(|(_, namespace)| namespace.spec.settings.history_ms);
        let default_ms =
            stored_ms.or(configured_ms).filter(|period_ms| *period_ms != 0 && environment.feature_level >= SAFE_DEFAULTS_LEVEL);

        let (group, spec) = match command {
            Command::Create { group, spec, .. } => (Some(&*group), spec),
            Command::Keyspace(_, KeyspaceStep::AddRoute { shards, spec, .. }) => (shards.first(), spec),
            _ => return,
        };
        let Some(group) = group else { return };

        let target = HistoryTarget { name: &group.name, kind: &group.configuration.kind, is_per_key: group.is_per_key };
        if target.is_store(environment) && !target.is_per_key {
            spec.settings.history_ms = spec.settings.history_ms.or(default_ms);
        }
    }
}
