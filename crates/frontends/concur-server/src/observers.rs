//! `ObserverRegistration` adds a system's observers to its namespaces once those have a quorum.
//!
//! Unlike `System::observers`, they are not among the founders.
//! Each voter that knows of the observers proposes their addition, and all but the first proposal fail.

use concur_base::Wire;
use concur_node::handle::MemberState;
use concur_node::{Frontend, FrontendContext, GroupEntry, Groups, NodeError, NodeMember};
use concur_peers::{Change, ChangeError, Newcomer, Outcome};
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The observers to add. It runs as a frontend, because those get the node's groups.
pub(crate) struct ObserverRegistration(pub(crate) Vec<NodeMember>);

impl Frontend for ObserverRegistration {
    fn start(self: Box<Self>, context: FrontendContext<'_>) -> Result<(), NodeError> {
        let FrontendContext { config, groups, tasks, mut close_signal, .. } = context;
        // A joining node waits for the first namespace, so that comes last.
        let namespaces = config.groups.iter().rev().map(|group| group.name.clone()).collect();
        let registration = self.run(groups.clone(), namespaces, config.request_timeout);
        tasks.spawn(async move {
            tokio::select! {
                () = registration => {}
                _ = close_signal.wait_for(|is_closed| *is_closed) => {}
            }
        });
        Ok(())
    }
}

impl ObserverRegistration {
    async fn run(self: Box<Self>, groups: Groups, namespaces: Vec<String>, timeout: Duration) {
        for observer in &self.0 {
            for namespace in &namespaces {
                while let Some(group) = groups.get(namespace).filter(|group| !group.is_planned())
                    && !try_to_add(&group, observer, timeout).await
                {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

/// Returns whether nothing remains to be done. An observer that an operator has removed stays removed.
async fn try_to_add(group: &GroupEntry, observer: &NodeMember, timeout: Duration) -> bool {
    let Ok(status) = group.any_handle().status().await else { return false };
    let NodeMember { name, region, peer, client } = observer.clone();
    if status.configuration.member_by_name(&name).is_some() || status.configuration.removed_members.iter().any(|(it, _)| *it == name) {
        return true;
    }
    if status.state != MemberState::Voter || status.leader == 0 {
        return false;
    }
    let change = Change::Add { newcomer: Newcomer { name, peer, client, region }, votes: false };
    let reply = group.any_handle().change_in_epoch(concur_base::Epoch(status.epoch), change, timeout).await;
    match reply.map(|reply| Outcome::from_bytes(&reply.body)) {
        Ok(Ok(Outcome::Refused(error @ (ChangeError::AddressTaken { .. } | ChangeError::BadText { .. } | ChangeError::Full)))) => {
            tracing::warn!(namespace = group.name, observer = observer.name, "cannot add the observer: {error}");
            true
        }
        _ => false,
    }
}
