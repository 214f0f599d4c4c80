//! Placement of a node's groups on threads, each with a current-thread runtime and a driver.
//!
//! The groups that start with the node are assigned round-robin, and a later one goes to the thread with the fewest groups. The assignment
//! is visible neither on disk nor to peers, so the number of threads may differ between restarts and between members.
//!
//! There is no work stealing and no load balancing.

use super::clock::Clock;
use super::event_loop::Driver;
use super::group::{Group, GroupLaunch, StartedGroup};
use super::host_link::HostLink;
use super::proxy::{GroupThread, Proxy};
use super::reports::GroupRegistration;
use super::write_behind::SharedWriteBehind;
use crate::error::{NodeError, io};
use concur_base::GroupId;
use std::sync::mpsc;
use tokio::sync::watch;

type LocalGroups = Vec<(GroupId, Box<dyn Group>)>;

/// The groups that start with a node.
pub(crate) struct GroupPlacement {
    /// The groups on the calling thread.
    pub(crate) groups: LocalGroups,
    /// The threads that run the other groups. They wait for the host to start.
    pub(crate) threads: Vec<GroupThread>,
    /// All groups in their original order, each with the number of its thread. The calling thread is 0.
    pub(crate) registrations: Vec<(usize, GroupRegistration)>,
}

/// Starts groups on at most `threads_max` threads, including this one, and waits until all have started.
pub(crate) fn start_on_threads(
    launches: Vec<GroupLaunch>,
    threads_max: usize,
    write_behind: &SharedWriteBehind,
    clock: Clock,
) -> Result<GroupPlacement, NodeError> {
    let (group_count, thread_count) = (launches.len(), threads_max.min(launches.len()).max(1));
    let mut launches_by_thread: Vec<Vec<_>> = (0..thread_count).map(|_| Vec::new()).collect();
    launches.into_iter().enumerate().for_each(|(index, launch)| launches_by_thread[index % thread_count].push(launch));
    let (senders, receivers): (Vec<_>, Vec<_>) = (0..thread_count).map(|_| mpsc::channel()).unzip();
    let mut launches_by_thread = launches_by_thread.into_iter().zip(senders);
    let local_launches = launches_by_thread.next();

    let spawn_thread = |(thread_index, (thread_launches, sender))| spawn_driver(thread_index, thread_launches, sender, write_behind, clock);
    let mut threads = (1..).zip(launches_by_thread).map(spawn_thread).collect::<Result<Vec<_>, _>>()?;
    let groups = local_launches.map_or(Ok(Vec::new()), |(thread_launches, sender)| start_groups(thread_launches, &sender))?;
    let receive_registration = |thread: usize| match receivers[thread].recv() {
        Ok(registration) => Ok((thread, registration)),
        Err(_) => Err(threads[thread - 1].join().expect_err("a thread exits during startup only on an error")),
    };
    let registrations = (0..group_count).map(|index| index % thread_count).map(receive_registration).collect::<Result<_, _>>()?;
    Ok(GroupPlacement { groups, threads, registrations })
}

/// Spawns a thread that has no groups yet.
pub(crate) fn spawn_idle_driver(thread_index: usize, write_behind: &SharedWriteBehind, clock: Clock) -> Result<GroupThread, NodeError> {
    spawn_driver(thread_index, Vec::new(), mpsc::channel().0, write_behind, clock)
}

fn spawn_driver(
    thread_index: usize,
    launches: Vec<GroupLaunch>,
    registrations: mpsc::Sender<GroupRegistration>,
    write_behind: &SharedWriteBehind,
    clock: Clock,
) -> Result<GroupThread, NodeError> {
    let write_behind = write_behind.clone();
    let run = move |proxy, start_signal| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(io("cannot start a runtime"))?;
        // The groups note their runtime, whose utilisation the node measures.
        let _context = runtime.enter();
        let groups = start_groups(launches, &registrations)?;
        runtime.block_on(run_driver(groups, write_behind, proxy, clock, start_signal))
    };
    GroupThread::spawn(format!("groups-{thread_index}"), run).map_err(io("cannot start a thread for groups"))
}

fn start_groups(launches: Vec<GroupLaunch>, registrations: &mpsc::Sender<GroupRegistration>) -> Result<LocalGroups, NodeError> {
    let start_group = |launch: GroupLaunch| {
        let StartedGroup { group, registration } = (launch.start)()?;
        drop(registrations.send(registration));
        Ok((launch.id, group))
    };
    launches.into_iter().map(start_group).collect()
}

/// Runs the driver of an additional thread, from when the host starts until the host stops it or is dropped.
async fn run_driver(
    groups: LocalGroups,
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
