//! The messages from the host to a driver. They can cross threads, and are delivered in the order in which they were sent.

use super::group::{GroupLaunch, GroupNotice};
use concur_base::GroupId;
use std::collections::BTreeSet;

pub(super) enum Notice {
    /// A notice for one group. It is dropped if the group has stopped.
    Group(GroupId, GroupNotice),
    /// A notice for every group of the driver.
    AllGroups(GroupNotice),
    /// A notice for the groups that do not sleep.
    AwakeGroups(GroupNotice),
    /// The set of reachable nodes.
    ConnectedNodes(BTreeSet<u64>),
    /// Start a group, and give it the node-wide notices that it has missed.
    StartGroup(Box<GroupLaunch>, Vec<GroupNotice>),
    /// Remove a group, which has finished its work or run out of time.
    RemoveGroup(GroupId),
    /// Exit the event loop.
    Stop,
}
