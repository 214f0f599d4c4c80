//! What the verdict says about a namespace that survives either region: its third site, and the estimate of its pause.

use crate::model::candidate::Candidate;
use crate::model::search_space::SearchSpace;
use crate::model::subjects::SUBJECT;
use crate::model::text::{format_latency, to_ms};
use crate::search::comparison::Comparison;

/// The election timeouts after which a takeover begins: without the other region, and without the region of `lead`.
const TAKEOVER_ELECTIONS: [f64; 2] = [3.0, 5.0];
/// An election begins within this many election timeouts.
const ELECTION_TIMEOUTS_MAX: f64 = 2.0;

impl Comparison<'_> {
    /// The table's cell for the pause of a takeover, which the lab does not simulate.
    pub(crate) fn takeover_pause_cell(&self, space: &SearchSpace<'_>, candidate: &Candidate) -> String {
        let election_ms = to_ms(space.own_timeouts(candidate).election);
        let [shortest_ms, longest_wait_ms] = TAKEOVER_ELECTIONS.map(|count| count * election_ms);

        // The directory may have lost its leader too, and spans the whole cluster.
        let directory_ms = ELECTION_TIMEOUTS_MAX * to_ms(space.election_timeout(candidate));
        let longest_ms = longest_wait_ms.max(directory_ms) + ELECTION_TIMEOUTS_MAX * election_ms;
        format!("{} to {}\n(estimate)", format_latency(shortest_ms), format_latency(longest_ms))
    }

    /// Names the third site of each such namespace, and the data that it holds.
    pub(crate) fn third_site_notes(&self) -> Vec<String> {
        self.merge_for_namespaces(|space, result| {
            let own_regions = space.two_regions(&result.ranked.candidate.replicas).filter(|_| space.survives_either_region)?;
            let mut sites = self.best().ranked.candidate.regions();
            sites.retain(|&site| !own_regions.contains(&space.domains.region_of(&space.places.names[site])));
            Some(format!(
                "Only cluster.toml gives {SUBJECT} `survive = \"either-region\"`, which needs a third site: {}. A node there gets none \
                 of its keys, but holds `default`, the names of all namespaces, the audit log and the operators' password hashes.",
                space.places.join_names(&sites, "and")
            ))
        })
    }
}
