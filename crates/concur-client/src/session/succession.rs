//! A client follows its namespace through restores and recoveries, but not into another namespace of the same name.
//!
//! Each request names the namespace's id. If a member has another, the client asks for the namespace's location, which lists its
//! predecessors and names its history. `sdk/README.md` has the rules, which the Python and Go clients share.

use super::token_tracker::TokenTracker;
use crate::connection::members::NodeChannel;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::{LocateRequest, LocateResponse};
use tonic::{Code, Status};

/// The metadata key of a location's history. Its value is a number, or `provisional`.
const HISTORY_METADATA_KEY: &str = "concur-history";

/// How the current namespace of a name is related to the namespace that a client knows by that name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Succession {
    /// It continues the known one.
    Successor,
    /// It is the known one, so the member that has rejected it is outdated. Or its history is not settled yet.
    Undecided,
    /// It was created after the known one was removed.
    Unrelated,
}

impl TokenTracker {
    /// Asks a node that has rejected `known_id` for the namespace's location, and moves the client to a successor.
    pub(crate) async fn follow_successor(&self, node: &NodeChannel, namespace: &str, known_id: u64) -> Result<Succession, Status> {
        if self.latest_namespace_id() != Some(known_id) {
            // A concurrent request has followed it.
            return Ok(Succession::Successor);
        }

        let request = LocateRequest { namespace: namespace.into() };
        let response = match AdminClient::new(node.anonymous_channel().await?).locate(request).await {
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => return Ok(Succession::Unrelated),
            result => result?,
        };
        let history = response.metadata().get(HISTORY_METADATA_KEY).and_then(|value| value.to_str().ok());
        let known_history = self.watch_history().borrow().0;

        let succession = classify(response.get_ref(), history, known_id, known_history);
        if succession == Succession::Successor {
            self.replace_namespace_id(known_id, response.get_ref().namespace_id);
        }
        Ok(succession)
    }
}

fn classify(location: &LocateResponse, history: Option<&str>, known_id: u64, known_history: u64) -> Succession {
    if location.namespace_id == known_id {
        return Succession::Undecided;
    }
    if location.predecessor_ids.contains(&known_id) {
        return Succession::Successor;
    }

    let Some(history) = history else { return Succession::Unrelated };
    let Ok(history) = history.parse::<u64>() else { return Succession::Undecided };
    // A restore under a missing name lists no predecessor. A restored cluster may list only one that precedes the known id, which is
    // possible only if the known namespace is a successor itself.
    let may_omit_known_id = location.predecessor_ids.is_empty() || known_history > 0;
    if may_omit_known_id && history > known_history { Succession::Successor } else { Succession::Unrelated }
}

#[cfg(test)]
mod tests {
    use super::Succession::{Successor, Undecided, Unrelated};
    use super::*;

    #[test]
    fn only_restores_and_recoveries_are_successors() {
        const KNOWN_ID: u64 = 0;
        let cases = [
            ("recovered twice", 9, vec![8, KNOWN_ID], Some("30"), 0, Successor),
            ("restored under a missing name", 9, vec![], Some("30"), 0, Successor),
            ("restored from before the last recovery", 9, vec![8], Some("30"), 20, Successor),
            ("restored without a quorum yet", 9, vec![], Some("provisional"), 20, Undecided),
            ("rejected by an outdated member", KNOWN_ID, vec![8], Some("20"), 20, Undecided),
            ("created again", 9, vec![], Some("0"), 0, Unrelated),
            ("created again after a recovery", 9, vec![], Some("0"), 20, Unrelated),
            ("created again and recovered", 9, vec![8], Some("30"), 0, Unrelated),
            ("without a history", 9, vec![], None, 0, Unrelated),
        ];
        for (case, namespace_id, predecessor_ids, history, known_history, expected) in cases {
            let location = LocateResponse { namespace_id, predecessor_ids, ..LocateResponse::default() };
            assert_eq!(classify(&location, history, KNOWN_ID, known_history), expected, "{case}");
        }
    }
}
