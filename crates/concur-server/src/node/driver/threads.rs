//! Placement of a node's groups on threads, each with a current-thread runtime and a driver.
//!
//! Groups are assigned round-robin. A replica is not `Send`, so it is started on the thread that runs it. The assignment is visible neither
//! on disk nor to peers, so the number of threads may differ between restarts and between members.
//!
//! There is no work stealing and no load balancing.

use super::clock::Clock;
use super::group::Group;
use super::host_link::HostLink;
use super::host_messages::GroupRegistration;
use super::proxy::{GroupThread, Proxy};
use super::state::Driver;
use super::write_behind::SharedWriteBehind;
use crate::node::error::{NodeError, io};
use concur_core::StateMachine;
use std::sync::mpsc;
use tokio::sync::watch;

/// The started groups of a node.
pub(crate) struct GroupPlacement<M: StateMachine> {
    /// The groups on the calling thread.
    pub(crate) groups: Vec<Group<M>>,
    /// The threads that run the other groups. They wait for the host to start.
    pub(crate) threads: Vec<GroupThread>,
    /// All groups, in their original order.
    pub(crate) registrations: Vec<GroupRegistration>,
}

impl<M: StateMachine> GroupPlacement<M> {
    /// Places all groups on this thread.
    pub(crate) fn on_current_thread(groups: Vec<Group<M>>) -> Self {
        Self { registrations: groups.iter().map(|group| GroupRegistration::new(group, 0)).collect(), groups, threads: Vec::new() }
    }
}

/// Starts groups on at most `threads_max` threads, including this one, and waits until all have started.
pub(crate) fn start_on_threads<M: StateMachine>(
    group_starters: Vec<impl FnOnce() -> Result<Group<M>, NodeError> + Send + 'static>,
    threads_max: usize,
    write_behind: &SharedWriteBehind,
    clock: Clock,
) -> Result<GroupPlacement<M>, NodeError> {
    let (total, count) = (group_starters.len(), threads_max.min(group_starters.len()).max(1));
    let mut shares: Vec<Vec<_>> = (0..count).map(|_| Vec::new()).collect();
    group_starters.into_iter().enumerate().for_each(|(i, start)| shares[i % count].push(start));
    let local_share = shares.remove(0);
    let (mut threads, mut started) = (Vec::new(), Vec::new());
    for (number, share) in (1..).zip(shares) {
        let (write_behind, (sender, receiver)) = (write_behind.clone(), mpsc::channel());
        let run = move |proxy, start_signal| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(io("cannot start a runtime"))?;
            let groups = share.into_iter().map(|start| start()).collect::<Result<Vec<_>, _>>()?;
            groups.iter().for_each(|group| drop(sender.send(GroupRegistration::new(group, number))));
            runtime.block_on(run_driver(groups, write_behind, proxy, clock, start_signal))
        };
        threads.push(GroupThread::spawn(format!("groups-{number}"), run).map_err(io("cannot start a thread for groups"))?);
        started.push(receiver);
    }
    let groups = local_share.into_iter().map(|start| start()).collect::<Result<Vec<_>, _>>()?;
    let hosted = (0..total).map(|i| match (i % count).checked_sub(1) {
        None => Ok(GroupRegistration::new(&groups[i / count], 0)),
        Some(other) => {
            started[other].recv().map_err(|_| threads[other].join().expect_err("a thread exits during startup only on an error"))
        }
    });
    let registrations = hosted.collect::<Result<_, _>>()?;
    Ok(GroupPlacement { groups, threads, registrations })
}

/// Runs the driver of an additional thread, from when the host starts until the host stops it or is dropped.
async fn run_driver<M: StateMachine>(
    groups: Vec<Group<M>>,
    write_behind: SharedWriteBehind,
    proxy: Proxy,
    clock: Clock,
    mut start_signal: watch::Receiver<()>,
) -> Result<(), NodeError> {
    if start_signal.changed().await.is_err() {
        return Ok(());
    }
    tokio::select! {
        biased;
        _ = start_signal.changed() => Ok(()),
        result = Driver::new(groups, write_behind, HostLink::Proxy(proxy), clock).run() => result,
    }
}
