//! Divides the scenario's rate among its namespaces, once it is too much for one.
//!
//! Until then each namespace is simulated at the whole rate, which is cautious and buys no node. Sizing shards in that way would buy
//! nodes for a multiple of the load.

use crate::model::search_space::{DEFAULT_NAMESPACE, SearchSpace, client_shares};
use crate::model::subjects::SUBJECT;
use crate::model::text::{format_approximate, join_list};
use crate::search::namespaces::{has_listed_regions, has_own_load, has_own_workload, namespace_space};

/// The rate at which a namespace without a share is simulated.
const IDLE_RATE: f64 = 10.0;
/// A smaller share is a rounding error.
const SHARE_MIN: f64 = 1e-9;

impl SearchSpace<'_> {
    /// Limits the rate to that of the namespace's own clients. The default namespace takes the clients that no other has.
    pub(crate) fn take_rate_share(&mut self) {
        let scenario = self.scenario;
        let Some(rate) = scenario.workload.rate.filter(|_| !has_own_workload(self)) else { return };

        // Namespaces with clients in the same place divide those equally.
        let share_at = |(place, share): (usize, f64)| {
            let is_here = |clients| client_shares(&self.places, clients).iter().flatten().any(|(other, _)| *other == place);
            let owners = scenario.namespaces.iter().filter(|own| own.workload.is_none() && is_here(&own.clients));
            let mut names = Vec::from_iter(owners.map(|own| own.name.as_str()));
            if names.is_empty() {
                names.push(DEFAULT_NAMESPACE);
            }
            if names.contains(&self.namespace.as_str()) { share / names.len() as f64 } else { 0.0 }
        };
        let all_clients = client_shares(&self.places, &scenario.clients).unwrap_or_else(|| self.clients.clone());
        let share: f64 = all_clients.into_iter().map(share_at).sum();

        self.rate_share = Some(share);
        self.workload.rate = Some(if self.is_idle() { rate.min(IDLE_RATE) } else { rate * share });
    }

    /// Whether the rate is divided, and the namespace gets none of it.
    pub(crate) fn is_idle(&self) -> bool {
        self.rate_share.is_some_and(|share| share < SHARE_MIN)
    }

    /// Warnings about this namespace's traffic that the divided rate leaves with the default namespace, which has no residency rule.
    pub(crate) fn unassigned_load_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.rate_share.is_none() || self.namespace == DEFAULT_NAMESPACE {
            return warnings;
        }

        let has_rule = !self.jurisdiction.is_empty() || has_listed_regions(self.scenario, &self.namespace);
        if has_rule && self.is_idle() {
            warnings.push(format!(
                "The lab has sized nothing for {SUBJECT}, whose data must not go to another namespace or keyspace, because those lack its \
                 rule. To size it, give it `clients` or a `workload`."
            ));
        }

        let all_clients = client_shares(&self.places, &self.scenario.clients).unwrap_or_default();
        let own_places = self.clients.iter().map(|&(place, _)| place);
        let unknown_places = Vec::from_iter(own_places.filter(|place| all_clients.iter().all(|(other, _)| other != place)));
        if !unknown_places.is_empty() && !all_clients.is_empty() {
            warnings.push(format!(
                "`[clients]` lacks {}, so the clients of {SUBJECT} there get no share of the rate. Use the same places in both.",
                self.places.join_names(&unknown_places, "and")
            ));
        }
        warnings
    }

    /// The rates that the lab assumes beside this default namespace, and how to state others. `None` if there is no other namespace.
    pub(crate) fn describe_rates(&self) -> Option<String> {
        let others = Vec::from_iter(self.scenario.system.namespaces.iter().filter_map(|other| namespace_space(self, other).ok()));
        if others.is_empty() {
            return None;
        }

        let spaces = || std::iter::once(self).chain(&others);
        let loaded = spaces().filter(|space| !space.is_idle() && (space.namespace == self.namespace || has_own_load(space)));
        let rates = Vec::from_iter(loaded.filter_map(|space| Some((&space.namespace, space.workload.rate?))));
        let total = format_approximate(rates.iter().map(|(_, rate)| rate).sum());
        let parts = join_list(rates.iter().map(|(name, rate)| format!("{} for `{name}`", format_approximate(*rate))), "and");
        let mut text = format!("The lab assumes {total} operations a second in all: {parts}.");

        let idle_names = join_list(spaces().filter(|space| space.is_idle()).map(|space| format!("`{}`", space.namespace)), "and");
        if !idle_names.is_empty() {
            text += &format!(" It sizes nothing for {idle_names}, whose latencies are those at {IDLE_RATE} a second.");
        }
        if self.rate_share.is_some() {
            text += " A namespace with only its own `clients` takes their share of the scenario's `rate`.";
        }
        Some(text + " A namespace with its own `workload` adds its load, so state that there, as in `workload = { rate = 5000 }`.")
    }
}
