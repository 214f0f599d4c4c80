//! `Scheduler` holds the groups of one driver, and selects those that have work.
//!
//! A group becomes *active* when a request wakes it, a notice arrives for it, or its timer is due. An iteration visits only the active
//! groups, so the cost of an iteration does not depend on the number of idle ones.

use super::group::Group;
use concur_base::{GroupId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};

pub(super) struct Scheduler<G: ?Sized = dyn Group> {
    slots: BTreeMap<GroupId, Slot<G>>,
    /// The groups to visit in the current iteration.
    active: Vec<GroupId>,
    /// The groups that are not active, ordered by their next timer.
    timers: BTreeSet<(Time, GroupId)>,
    ready_list: Arc<ReadyList>,
    /// The groups whose last poll returned requests, so that their queues have not registered a waker.
    unfinished_polls: Vec<GroupId>,
    poll_buffer: Vec<GroupId>,
}

struct Slot<G: ?Sized> {
    group: Box<G>,
    group_waker: Arc<GroupWaker>,
    waker: Waker,
    /// The group's key in `timers`, or `None` while it is active.
    wake_at: Option<Time>,
}

impl<G: ?Sized> Default for Scheduler<G> {
    fn default() -> Self {
        let (slots, active, timers, ready_list, unfinished_polls, poll_buffer) = Default::default();
        Self { slots, active, timers, ready_list, unfinished_polls, poll_buffer }
    }
}

impl<G: ?Sized> Scheduler<G> {
    /// Adds a group, which is active and is polled at the next opportunity.
    pub(super) fn insert(&mut self, id: GroupId, group: Box<G>) {
        let group_waker = Arc::new(GroupWaker { id, is_queued: AtomicBool::new(false), ready_list: self.ready_list.clone() });
        self.slots.insert(id, Slot { group, waker: group_waker.clone().into(), group_waker, wake_at: None });
        self.active.push(id);
        self.unfinished_polls.push(id);
    }

    pub(super) fn remove(&mut self, id: GroupId) -> Option<Box<G>> {
        self.activate(id)?;
        self.active.retain(|active| *active != id);
        self.slots.remove(&id).map(|slot| slot.group)
    }

    pub(super) fn get(&self, id: GroupId) -> Option<&G> {
        self.slots.get(&id).map(|slot| &*slot.group)
    }

    /// Includes a group in the current iteration, and returns it.
    pub(super) fn activate(&mut self, id: GroupId) -> Option<&mut G> {
        let slot = self.slots.get_mut(&id)?;
        if let Some(wake_at) = slot.wake_at.take() {
            self.timers.remove(&(wake_at, id));
            self.active.push(id);
        }
        Some(&mut slot.group)
    }

    pub(super) fn activate_all(&mut self) {
        self.activate_due(Time(u64::MAX));
    }

    pub(super) fn activate_due(&mut self, now: Time) {
        while let Some(&(_, id)) = self.timers.first().filter(|(wake_at, _)| *wake_at <= now) {
            self.activate(id);
        }
    }

    /// Calls `poll` on the groups that were woken, each with its own waker. A group becomes active if `poll` returns true.
    pub(super) fn poll_woken(&mut self, cx: &Context<'_>, mut poll: impl FnMut(&mut G, &mut Context<'_>) -> bool) {
        let mut woken_groups = std::mem::take(&mut self.poll_buffer);
        self.ready_list.drain_into(&mut woken_groups, cx.waker());
        woken_groups.append(&mut self.unfinished_polls);
        for id in woken_groups.drain(..) {
            let Some(slot) = self.slots.get_mut(&id) else { continue };
            // This pairs with the swap in `wake`, so the poll sees the request of every wakeup that found the flag set.
            slot.group_waker.is_queued.swap(false, Ordering::AcqRel);
            if poll(&mut slot.group, &mut Context::from_waker(&slot.waker)) {
                self.unfinished_polls.push(id);
                self.activate(id);
            }
        }
        self.poll_buffer = woken_groups;
    }

    pub(super) fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    pub(super) fn active(&self) -> impl Iterator<Item = &G> {
        self.active.iter().filter_map(|id| self.get(*id))
    }

    pub(super) fn for_each_active(&mut self, mut visit: impl FnMut(&mut G)) {
        for id in &self.active {
            if let Some(slot) = self.slots.get_mut(id) {
                visit(&mut slot.group);
            }
        }
    }

    /// Ends an iteration: calls `finish` on each active group, which sleeps until the returned time.
    pub(super) fn finish_iteration(&mut self, mut finish: impl FnMut(GroupId, &mut G) -> Time) {
        for id in self.active.drain(..) {
            if let Some(slot) = self.slots.get_mut(&id) {
                self.timers.insert((*slot.wake_at.insert(finish(id, &mut slot.group)), id));
            }
        }
    }

    /// The earliest timer of the groups that are not active.
    pub(super) fn next_timer(&self) -> Option<Time> {
        self.timers.first().map(|(wake_at, _)| *wake_at)
    }
}

/// The groups that were woken since the driver last polled. Any thread adds to it.
#[derive(Default)]
struct ReadyList(Mutex<ReadyState>);

#[derive(Default)]
struct ReadyState {
    groups: Vec<GroupId>,
    driver_waker: Option<Waker>,
}

impl ReadyList {
    fn drain_into(&self, groups: &mut Vec<GroupId>, driver_waker: &Waker) {
        let mut state = self.lock();
        groups.append(&mut state.groups);
        if !state.driver_waker.as_ref().is_some_and(|registered_waker| registered_waker.will_wake(driver_waker)) {
            state.driver_waker = Some(driver_waker.clone());
        }
    }

    fn lock(&self) -> MutexGuard<'_, ReadyState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds a group to the ready list, once, and wakes the driver.
struct GroupWaker {
    id: GroupId,
    is_queued: AtomicBool,
    ready_list: Arc<ReadyList>,
}

impl Wake for GroupWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            let mut state = self.ready_list.lock();
            state.groups.push(self.id);
            let driver_waker = state.driver_waker.take();
            drop(state);
            driver_waker.into_iter().for_each(Waker::wake);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    struct FakeGroup {
        id: u64,
        requests: mpsc::UnboundedReceiver<()>,
    }

    /// Creates 100 groups, whose timers are due at their ids.
    fn idle_groups() -> (Scheduler<FakeGroup>, Vec<mpsc::UnboundedSender<()>>) {
        let mut scheduler = Scheduler::default();
        let insert_group = |id| {
            let (sender, requests) = mpsc::unbounded_channel();
            scheduler.insert(GroupId(id), Box::new(FakeGroup { id, requests }));
            sender
        };
        let senders = (1..=100).map(insert_group).collect();
        assert_eq!(run_iteration(&mut scheduler, Time(0)).1.len(), 100);
        (scheduler, senders)
    }

    /// Returns the groups that were polled, and those that were visited.
    fn run_iteration(scheduler: &mut Scheduler<FakeGroup>, now: Time) -> (Vec<u64>, Vec<u64>) {
        let (mut polled_groups, mut visited_groups) = (Vec::new(), Vec::new());
        scheduler.poll_woken(&Context::from_waker(Waker::noop()), |group, cx| {
            polled_groups.push(group.id);
            group.requests.poll_recv(cx).is_ready()
        });
        scheduler.activate_due(now);
        scheduler.finish_iteration(|_, group| {
            visited_groups.push(group.id);
            Time(now.0 + group.id)
        });
        (polled_groups, visited_groups)
    }

    #[test]
    fn idle_groups_are_visited_only_for_their_own_timers() {
        let (mut scheduler, _senders) = idle_groups();
        assert_eq!((run_iteration(&mut scheduler, Time(0)), scheduler.next_timer()), ((vec![], vec![]), Some(Time(1))));
        assert_eq!(run_iteration(&mut scheduler, Time(2)), (vec![], vec![1, 2]));
    }

    #[test]
    fn request_wakes_only_its_group_until_its_queue_is_empty() {
        let (mut scheduler, senders) = idle_groups();
        for _ in 0..2 {
            senders[41].send(()).and(senders[41].send(())).unwrap();
            let iterations = [(); 4].map(|()| run_iteration(&mut scheduler, Time(0)));
            assert_eq!(iterations, [(vec![42], vec![42]), (vec![42], vec![42]), (vec![42], vec![]), (vec![], vec![])]);
        }
    }

    #[test]
    fn removed_group_has_no_timer_and_ignores_wakeups() {
        let (mut scheduler, senders) = idle_groups();
        senders[0].send(()).unwrap();
        assert!(scheduler.remove(GroupId(1)).is_some() && scheduler.remove(GroupId(1)).is_none());
        assert_eq!((run_iteration(&mut scheduler, Time(1)), scheduler.next_timer()), ((vec![], vec![]), Some(Time(2))));
    }
}
