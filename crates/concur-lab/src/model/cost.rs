//! The monthly cost of nodes and of the traffic between regions.

use crate::model::search_space::SearchSpace;

/// Cloud providers count 730 hours.
const MONTH_S: f64 = 730.0 * 3_600.0;

/// An estimated cost in US dollars a month, at the scenario's [prices](concur::Prices).
#[derive(Debug, Clone, Copy, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct MonthlyCost {
    /// The sum of `nodes` and `traffic`.
    pub total: f64,
    /// The cost of the nodes.
    pub nodes: f64,
    /// The cost of the traffic between regions, including that of clients.
    pub traffic: f64,
    /// The number of voters and observers.
    pub node_count: usize,
    /// The traffic between regions in a month, in 10⁹ bytes.
    pub gigabytes: f64,
}

impl SearchSpace<'_> {
    /// The cost of a namespace with this many members. A keyspace has them in each of its node sets.
    pub(crate) fn monthly_cost(&self, member_count: usize, bytes_per_second: f64) -> MonthlyCost {
        self.price(member_count * self.node_sets, bytes_per_second)
    }

    pub(crate) fn price(&self, node_count: usize, bytes_per_second: f64) -> MonthlyCost {
        let prices = self.scenario.prices;
        // An empty sum is a negative zero.
        let gigabytes = bytes_per_second.abs() * MONTH_S / 1e9;
        let (nodes, traffic) = (node_count as f64 * prices.node_month, gigabytes * prices.gigabyte);
        MonthlyCost { total: nodes + traffic, nodes, traffic, node_count, gigabytes }
    }

    /// The operations per second that are paid for. A low rate is simulated at a higher one, to get enough samples.
    pub(crate) fn billed_rate(&self, load_factor: f64, simulated_throughput: f64) -> f64 {
        self.workload.rate.map_or(simulated_throughput, |rate| rate * load_factor)
    }
}
