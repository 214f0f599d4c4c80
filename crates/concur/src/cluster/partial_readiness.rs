//! The readiness of a cluster in one process while some of its members are stopped. A member's own readiness cannot tell, because it stays
//! set once it has been reached.

use crate::RunningMember;
use concur_base::MemberState;
use concur_node::GroupView;

/// The running voters of this namespace are not a quorum.
pub(crate) struct QuorumLost(pub(crate) String);

impl RunningMember {
    /// Waits until each namespace in which this member votes has a leader that is not among `stopped`.
    pub(crate) async fn wait_for_running_leaders(&self, stopped: &[&str]) -> Result<(), QuorumLost> {
        for group in self.groups() {
            let Some(mut observer) = self.observe(&group.name) else { continue };
            while let Some(view) = observer.next().await {
                if lacks_quorum(&view, stopped) {
                    return Err(QuorumLost(group.name.clone()));
                }
                let has_running_leader = view.leader.as_deref().is_some_and(|leader| !stopped.contains(&leader));
                if view.state != MemberState::Voter || has_running_leader {
                    break;
                }
            }
        }
        Ok(())
    }
}

fn lacks_quorum(view: &GroupView, stopped: &[&str]) -> bool {
    let configuration = &view.configuration;
    let running = configuration.members.iter().filter(|member| !stopped.contains(&member.name.as_str())).map(|member| member.id);
    crate::find(&configuration.strategy).is_some_and(|strategy| configuration.quorum_error(&strategy, running.collect()).is_some())
}
