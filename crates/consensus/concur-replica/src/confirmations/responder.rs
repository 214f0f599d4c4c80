//! `Responder` confirms other members' frontiers once this replica has applied them.

use crate::api::Output;
use crate::context::Context;
use concur_base::{Frontier, REPLICAS_MAX, ReadId, ReplicaId, ReplicaSet};
use concur_execution::Sequencer;
use concur_network::Body;
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of pending requests per member. A further request replaces the newest, which it covers.
const REQUESTS_MAX: usize = 256;

/// The requests that wait for this replica, by member, in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Responder {
    requests: BTreeMap<ReplicaId, VecDeque<(ReadId, Frontier)>>,
}

impl Responder {
    pub(crate) fn handle_request(&mut self, from: ReplicaId, id: ReadId, frontier: Frontier) {
        if frontier.lanes.len() > REPLICAS_MAX {
            return;
        }
        let requests = self.requests.entry(from).or_default();
        if requests.back().is_some_and(|(newest_id, _)| *newest_id == id) {
            return;
        }
        requests.truncate(REQUESTS_MAX - 1);
        requests.push_back((id, frontier));
    }

    /// Confirms each member's latest request whose frontier is applied. The caller ensures that no command is partly applied.
    pub(crate) fn confirm_applied(&mut self, sequencer: &Sequencer, cx: &Context, out: &mut Output) {
        if cx.lifecycle.is_empty() {
            return;
        }
        self.requests.retain(|&member, requests| {
            let applied_count = requests.iter().take_while(|(_, frontier)| sequencer.covers(frontier)).count();
            if let Some(id) = requests.drain(..applied_count).map(|(id, _)| id).max() {
                cx.send_body(ReplicaSet::one(member), true, Body::Confirmation { id }, out);
            }
            !requests.is_empty()
        });
    }
}
