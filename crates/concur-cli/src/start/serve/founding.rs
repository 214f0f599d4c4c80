//! The flags that ask `concur serve` for a new cluster, or forbid one.

use clap::{Args, ValueEnum};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

#[derive(Debug, Args)]
pub(super) struct FoundingArgs {
    /// Whether an empty node may create a cluster, or joins one; ignored if the node has data [default: new with --restore or if all addresses are loopback; otherwise the node waits for a member that has data]
    #[arg(long, env = "CONCUR_INITIAL_CLUSTER_STATE", value_enum, value_name = "STATE")]
    initial_cluster_state: Option<ClusterState>,
    /// A request for a new cluster that expires: the state is `new` at a start before this time, such as 2027-01-31T12:00:00Z, and then `existing`
    #[arg(long, env = "CONCUR_NEW_CLUSTER_UNTIL", value_parser = parse_time, value_name = "TIME")]
    new_cluster_until: Option<OffsetDateTime>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ClusterState {
    New,
    Existing,
}

impl FoundingArgs {
    pub(super) fn requests_new_cluster(&self) -> bool {
        self.initial_cluster_state == Some(ClusterState::New) || self.new_cluster_until.is_some()
    }

    /// It overrides every request, including `--restore` and a bundle's.
    pub(super) fn forbids_new_cluster(&self) -> bool {
        let has_expired = self.new_cluster_until.is_some_and(|deadline| deadline <= OffsetDateTime::now_utc());
        self.initial_cluster_state == Some(ClusterState::Existing) || has_expired
    }
}

fn parse_time(text: &str) -> Result<OffsetDateTime, String> {
    OffsetDateTime::parse(text, &Rfc3339).map_err(|_| "expected a time such as 2027-01-31T12:00:00Z".into())
}
