//! Spreads the groups of a node over threads, each with a current-thread runtime and a driver.
//!
//! The threads get groups in turn. A replica is not `Send`, so it starts on the thread that runs it. Neither the disk nor a peer knows which
//! one that is, so the number of threads may differ between starts and between members.
//!
//! No thread takes work from another, and the load of a group is not considered.

use super::behind::SharedBehind;
use super::clock::Clock;
use super::exchange::Hosted;
use super::group::Group;
use super::proxy::{GroupThread, Proxy};
use super::reach::Reach;
use super::state::Driver;
use crate::node::error::{NodeError, io};
use concur_core::StateMachine;
use std::sync::mpsc;
use tokio::sync::watch;

/// The groups of a node, started.
pub(crate) struct Spread<M: StateMachine> {
    /// Those of the calling thread.
    pub(crate) groups: Vec<Group<M>>,
    /// The threads of the others. They wait for the host.
    pub(crate) threads: Vec<GroupThread>,
    /// All, in the order in which they were given.
    pub(crate) hosted: Vec<Hosted>,
}

impl<M: StateMachine> Spread<M> {
    /// All groups on this thread.
    pub(crate) fn here(groups: Vec<Group<M>>) -> Self {
        Self { hosted: groups.iter().map(|group| Hosted::new(group, 0)).collect(), groups, threads: Vec::new() }
    }
}

/// Starts groups on at most `threads_max` threads, this one counted, and waits until all have started.
pub(crate) fn spread<M: StateMachine>(
    starts: Vec<impl FnOnce() -> Result<Group<M>, NodeError> + Send + 'static>,
    threads_max: usize,
    behind: &SharedBehind,
    clock: Clock,
) -> Result<Spread<M>, NodeError> {
    let (total, count) = (starts.len(), threads_max.min(starts.len()).max(1));
    let mut shares: Vec<Vec<_>> = (0..count).map(|_| Vec::new()).collect();
    starts.into_iter().enumerate().for_each(|(i, start)| shares[i % count].push(start));
    let own = shares.remove(0);
    let (mut threads, mut started) = (Vec::new(), Vec::new());
    for (number, share) in (1..).zip(shares) {
        let (behind, (tell, told)) = (behind.clone(), mpsc::channel());
        let run = move |proxy, begun| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(io("cannot start a runtime"))?;
            let groups = share.into_iter().map(|start| start()).collect::<Result<Vec<_>, _>>()?;
            groups.iter().for_each(|group| drop(tell.send(Hosted::new(group, number))));
            runtime.block_on(drive(groups, behind, proxy, clock, begun))
        };
        threads.push(GroupThread::spawn(format!("groups-{number}"), run).map_err(io("cannot start a thread for groups"))?);
        started.push(told);
    }
    let groups = own.into_iter().map(|start| start()).collect::<Result<Vec<_>, _>>()?;
    let hosted = (0..total).map(|i| match (i % count).checked_sub(1) {
        None => Ok(Hosted::new(&groups[i / count], 0)),
        Some(other) => started[other].recv().map_err(|_| threads[other].join().expect_err("only an error ends a thread that starts")),
    });
    let hosted = hosted.collect::<Result<_, _>>()?;
    Ok(Spread { groups, threads, hosted })
}

/// Runs the driver of a further thread, from when the host begins until it ends the driver or is gone.
async fn drive<M: StateMachine>(
    groups: Vec<Group<M>>,
    behind: SharedBehind,
    proxy: Proxy,
    clock: Clock,
    mut begun: watch::Receiver<()>,
) -> Result<(), NodeError> {
    if begun.changed().await.is_err() {
        return Ok(());
    }
    tokio::select! {
        biased;
        _ = begun.changed() => Ok(()),
        ended = Driver::new(groups, behind, Reach::Proxy(proxy), clock).run() => ended,
    }
}
