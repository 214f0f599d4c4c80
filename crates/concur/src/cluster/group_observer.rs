//! `GroupObserver` reports the changes of a member's role, leader and members in one namespace.

use concur_node::GroupView;
use concur_server::NodeHandles;
use tokio::sync::watch;

/// A stream of [`GroupView`]s. A slow reader skips to the latest view, so it never delays the member.
///
/// It follows the namespace's name through recoveries, restores and moves. While the member runs no copy of the namespace, the view has the
/// state `Removed`, and no leader or members.
#[derive(Debug, Clone)]
pub struct GroupObserver {
    namespace: String,
    /// Closes when the member stops.
    node: watch::Receiver<NodeHandles>,
    last_view: Option<GroupView>,
}

impl GroupObserver {
    pub(crate) fn new(node: watch::Receiver<NodeHandles>, namespace: &str) -> Self {
        Self { namespace: namespace.into(), node, last_view: None }
    }

    /// Returns the current view at the first call, and then waits for a change. Returns `None` once the member has stopped. Cancelling a
    /// call loses no view.
    pub async fn next(&mut self) -> Option<GroupView> {
        loop {
            self.node.has_changed().ok()?;
            let groups = self.node.borrow_and_update().groups.clone();
            let mut group_changes = groups.subscribe();

            // The last view of a stopped group could still say that this member leads.
            let mut views = groups.get(&self.namespace).and_then(|group| group.views()).filter(|views| views.has_changed().is_ok());
            let view = Some(views.as_mut().map_or_else(view_without_copy, |views| views.borrow_and_update().clone()));
            if view != self.last_view {
                self.last_view.clone_from(&view);
                return view;
            }
            tokio::select! {
                Some(_) = async { Some(views.as_mut()?.changed().await) } => {}
                _ = group_changes.changed() => {}
                _ = self.node.changed() => {}
            }
        }
    }
}

fn view_without_copy() -> GroupView {
    let mut view = GroupView::default();
    view.state = concur_base::MemberState::Removed;
    view
}
