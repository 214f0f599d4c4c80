//! `FairQueue` decides which tasks run in a turn of the event loop. It reads no clock and wakes no task.
//!
//! Each [`Class`] has a time budget per turn. Tasks run unhindered until it is spent, and then wait for a later turn. Waiting tasks are
//! ordered by start-time fair queueing (Goyal et al., 1996): a connection's virtual time advances by the time that its tasks use, and the
//! task with the lowest virtual time runs first. The tasks of one connection and class keep their order.
//!
//! A turn ends as soon as the other tasks of the thread have run, so the budgets never leave the thread idle.

use std::collections::BTreeMap;
use std::time::Duration;

/// The longest budget of any class.
const BUDGET_MAX: Duration = Duration::from_millis(25);

/// The most that one poll adds to a connection's virtual time. A longer poll was probably preempted, which is not its client's fault.
const CHARGE_MAX: Duration = Duration::from_millis(4);

/// The virtual time between a connection's waiting tasks, so that other connections need not wait for all of them.
const TASK_SPACING: Duration = Duration::from_micros(5);

/// The most that the write of bulk output adds to the budget of [`Class::Bulk`]. The rest of that poll has served requests.
const BULK_WRITE_MAX: Duration = Duration::from_micros(100);

/// A kind of work, with its own budget and queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// Reading requests and answering them.
    Request,
    /// Producing long responses: watch events and large ranges.
    Bulk,
    /// TLS handshakes.
    Handshake,
}

impl Class {
    const ALL: [Self; 3] = [Self::Request, Self::Bulk, Self::Handshake];

    /// The budget of a turn. It grows with the time that more important work took in the previous turn, so that a class keeps its share
    /// beside a busy driver or a slow sync.
    fn budget(self, competing_time: Duration) -> Duration {
        let (budget_min_us, divisor) = match self {
            Self::Request => (5000, 1),
            Self::Bulk => (250, 2),
            Self::Handshake => (250, 4),
        };
        (competing_time / divisor).clamp(Duration::from_micros(budget_min_us), BUDGET_MAX)
    }
}

/// One connection's use of the thread.
#[derive(Debug, Default)]
pub(super) struct Account {
    virtual_times: [Duration; Class::ALL.len()],
    /// The tasks that hold a [`Ticket`].
    ticket_counts: [u32; Class::ALL.len()],
    /// A bulk task has run, so the connection's task is about to write its output.
    has_bulk_output: bool,
}

/// A task's position in the queue. The task keeps it until it runs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ticket {
    class: Class,
    position: (Duration, u64),
}

/// The waiting tasks of one thread. `W` wakes a task.
#[derive(Debug)]
pub(super) struct FairQueue<W> {
    classes: [ClassQueue<W>; Class::ALL.len()],
    next_sequence: u64,
    /// The time of all polls since the turn began.
    polled_time: Duration,
}

#[derive(Debug)]
struct ClassQueue<W> {
    waiting: BTreeMap<(Duration, u64), W>,
    virtual_time: Duration,
    budget: Duration,
    used_time: Duration,
    poll_count: u32,
    /// The moving average of a poll's time, which predicts how many tasks fit in a turn.
    poll_time: Duration,
}

impl<W> Default for FairQueue<W> {
    fn default() -> Self {
        let classes = Class::ALL.map(|class| ClassQueue {
            waiting: BTreeMap::new(),
            virtual_time: Duration::ZERO,
            budget: class.budget(Duration::ZERO),
            used_time: Duration::ZERO,
            poll_count: 0,
            poll_time: Duration::from_micros(20),
        });
        Self { classes, next_sequence: 0, polled_time: Duration::ZERO }
    }
}

impl<W> FairQueue<W> {
    /// Whether a task may run now. If not, it has a ticket and is queued with `waker`.
    pub(super) fn admit(&mut self, account: &mut Account, class: Class, ticket: &mut Option<Ticket>, waker: impl FnOnce() -> W) -> bool {
        let (queue, index) = (&mut self.classes[class as usize], class as usize);
        let has_budget = queue.used_time < queue.budget;
        let position = match *ticket {
            Some(Ticket { position, .. }) if has_budget && !queue.waiting.contains_key(&position) => {
                queue.virtual_time = queue.virtual_time.max(position.0);
                account.ticket_counts[index] -= 1;
                *ticket = None;
                return true;
            }
            Some(Ticket { position, .. }) => position,
            None => {
                let is_first = queue.waiting.is_empty() || account.virtual_times[index] <= queue.virtual_time;
                if has_budget && is_first && account.ticket_counts[index] == 0 {
                    return true;
                }
                let start = account.virtual_times[index].max(queue.virtual_time);
                account.virtual_times[index] = start + TASK_SPACING;
                account.ticket_counts[index] += 1;
                self.next_sequence += 1;
                (start, self.next_sequence)
            }
        };
        queue.waiting.insert(position, waker());
        *ticket = Some(Ticket { class, position });
        false
    }

    /// Records the time of an admitted poll.
    pub(super) fn charge(&mut self, account: &mut Account, class: Class, elapsed: Duration) {
        self.polled_time += elapsed;
        let mut own_time = elapsed;
        if std::mem::replace(&mut account.has_bulk_output, class == Class::Bulk) && class == Class::Request {
            let write_time = elapsed.min(BULK_WRITE_MAX);
            self.classes[Class::Bulk as usize].used_time += write_time;
            own_time -= write_time;
        }
        let (queue, virtual_time) = (&mut self.classes[class as usize], &mut account.virtual_times[class as usize]);
        queue.used_time += own_time;
        queue.poll_count += 1;
        *virtual_time = queue.virtual_time.max(*virtual_time) + elapsed.min(CHARGE_MAX);
        if queue.waiting.is_empty() && queue.used_time < queue.budget {
            // Time that no other connection wanted is free.
            queue.virtual_time = *virtual_time;
        }
    }

    /// Removes a task that was dropped while it held a ticket.
    pub(super) fn cancel(&mut self, account: &mut Account, ticket: Ticket) {
        self.classes[ticket.class as usize].waiting.remove(&ticket.position);
        account.ticket_counts[ticket.class as usize] -= 1;
    }

    /// Refills the budgets by a time in which the thread was idle or ran other tasks. It replaces turns while no task waits.
    pub(super) fn refill(&mut self, time: Duration) {
        for queue in &mut self.classes {
            queue.used_time = queue.used_time.saturating_sub(time);
            if queue.used_time.is_zero() {
                queue.poll_count = 0;
            }
        }
        self.polled_time = Duration::ZERO;
    }

    /// Ends a turn that took `turn_time`, and returns the tasks to wake for the next one, in order.
    pub(super) fn start_turn(&mut self, turn_time: Duration) -> Vec<W> {
        let other_time = turn_time.saturating_sub(std::mem::take(&mut self.polled_time));
        let request_time = self.classes[Class::Request as usize].used_time;
        let mut released = Vec::new();
        for (class, queue) in Class::ALL.into_iter().zip(&mut self.classes) {
            queue.budget = class.budget(if class == Class::Request { other_time } else { other_time + request_time });
            if let Some(poll_time) = queue.used_time.checked_div(queue.poll_count) {
                queue.poll_time = (queue.poll_time * 3 + poll_time.min(CHARGE_MAX)) / 4;
            }
            (queue.used_time, queue.poll_count) = (Duration::ZERO, 0);
            let task_count = queue.budget.as_nanos().div_ceil(queue.poll_time.as_nanos().max(1000));
            released.extend((0..task_count).map_while(|_| queue.waiting.pop_first()).map(|(_, waker)| waker));
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const MILLISECOND: Duration = Duration::from_millis(1);

    struct Task {
        connection: usize,
        class: Class,
        poll_time: Duration,
        polls_left: usize,
        ticket: Option<Ticket>,
    }

    /// A thread that runs ready tasks in arrival order, on simulated time.
    #[derive(Default)]
    struct Thread {
        queue: FairQueue<usize>,
        accounts: BTreeMap<usize, Account>,
        tasks: Vec<Task>,
        ready: VecDeque<usize>,
    }

    impl Thread {
        fn spawn(&mut self, connection: usize, class: Class, poll_time: Duration, polls_left: usize) -> usize {
            self.tasks.push(Task { connection, class, poll_time, polls_left, ticket: None });
            self.ready.push_back(self.tasks.len() - 1);
            self.tasks.len() - 1
        }

        /// Runs the ready tasks, then other work for `other_time`. Returns the tasks that were polled.
        fn turn(&mut self, other_time: Duration) -> Vec<usize> {
            let mut polled = Vec::new();
            while let Some(id) = self.ready.pop_front() {
                let task = &mut self.tasks[id];
                let account = self.accounts.entry(task.connection).or_default();
                if self.queue.admit(account, task.class, &mut task.ticket, || id) {
                    self.queue.charge(account, task.class, task.poll_time);
                    polled.push(id);
                    task.polls_left -= 1;
                    self.ready.extend((task.polls_left > 0).then_some(id));
                }
            }
            self.ready = self.queue.start_turn(self.time_of(&polled) + other_time).into();
            polled
        }

        fn time_of<'a>(&self, polled: impl IntoIterator<Item = &'a usize>) -> Duration {
            polled.into_iter().map(|&id| self.tasks[id].poll_time).sum()
        }
    }

    #[test]
    fn turn_is_bounded_however_many_connections_are_ready() {
        for class in Class::ALL {
            let mut thread = Thread::default();
            (0..5000).for_each(|connection| _ = thread.spawn(connection, class, MILLISECOND / 10, 1));
            let mut finished_count = 0;
            while finished_count < 5000 {
                let polled = thread.turn(Duration::ZERO);
                assert!(!polled.is_empty() && thread.time_of(&polled) <= class.budget(Duration::ZERO) + MILLISECOND / 10, "{class:?}");
                finished_count += polled.len();
            }
        }
    }

    #[test]
    fn quiet_connection_overtakes_busy_ones() {
        let mut thread = Thread::default();
        (0..100).for_each(|connection| _ = thread.spawn(connection, Class::Request, MILLISECOND, usize::MAX));
        (0..4000).for_each(|_| _ = thread.spawn(100, Class::Request, MILLISECOND / 100, 1));
        (0..5000).for_each(|connection| _ = thread.spawn(1000 + connection, Class::Bulk, MILLISECOND / 100, 1));
        (0..50).for_each(|_| _ = thread.turn(Duration::ZERO));
        let quiet = thread.spawn(101, Class::Request, MILLISECOND / 100, 1);
        assert!((0..3).any(|_| thread.turn(Duration::ZERO).contains(&quiet)));
    }

    #[test]
    fn busy_connections_get_equal_time() {
        let mut thread = Thread::default();
        (0..100).for_each(|connection| _ = thread.spawn(connection, Class::Request, MILLISECOND / 10, usize::MAX));
        (100..200).for_each(|connection| _ = thread.spawn(connection, Class::Request, MILLISECOND, usize::MAX));
        (0..1000).for_each(|_| _ = thread.spawn(200, Class::Request, MILLISECOND / 10, usize::MAX));
        let polled: Vec<_> = (0..4000).flat_map(|_| thread.turn(Duration::ZERO)).collect();
        let time_of = |connection| thread.time_of(polled.iter().filter(|&&id| thread.tasks[id].connection == connection));
        let ratio = |connection| time_of(connection).div_duration_f64(time_of(0));
        assert!((0.9..1.1).contains(&ratio(100)), "slow polls: {}", ratio(100));
        assert!((0.9..2.2).contains(&ratio(200)), "many tasks: {}", ratio(200));
    }

    #[test]
    fn tasks_of_one_connection_keep_their_order() {
        let (mut thread, mut polled) = (Thread::default(), Vec::new());
        for turn in 0..400 {
            let released = std::mem::take(&mut thread.ready);
            // New tasks run before the released ones, and uneven times make the queue release too many or too few.
            for _ in 0..if turn < 50 { 20 } else { 0 } {
                thread.spawn(0, Class::Request, MILLISECOND / [100, 1, 20][turn % 3], 1);
            }
            thread.ready.extend(released);
            polled.extend(thread.turn(Duration::ZERO));
        }
        assert_eq!(polled, (0..1000).collect::<Vec<_>>());
    }

    #[test]
    fn handshakes_get_a_fifth_of_a_busy_thread() {
        let (mut thread, other_time) = (Thread::default(), 20 * MILLISECOND);
        (0..5000).for_each(|connection| _ = thread.spawn(connection, Class::Handshake, MILLISECOND / 2, 1));
        thread.turn(other_time);
        let polled: Vec<_> = (0..100).flat_map(|_| thread.turn(other_time)).collect();
        assert_eq!(thread.time_of(&polled), other_time * 100 / 4);
    }

    #[test]
    fn no_task_waits_on_a_thread_with_idle_time() {
        let (mut queue, mut account) = (FairQueue::default(), Account::default());
        for _ in 0..1000 {
            assert!(queue.admit(&mut account, Class::Request, &mut None, || ()));
            queue.charge(&mut account, Class::Request, MILLISECOND);
            queue.refill(MILLISECOND);
        }
    }

    #[test]
    fn dropped_task_does_not_block_its_connection() {
        let (mut queue, mut account, mut ticket) = (FairQueue::default(), Account::default(), None);
        queue.charge(&mut account, Class::Request, BUDGET_MAX);
        assert!(!queue.admit(&mut account, Class::Request, &mut ticket, || ()));
        queue.cancel(&mut account, ticket.unwrap());
        assert!(queue.start_turn(BUDGET_MAX).is_empty());
        assert!(queue.admit(&mut account, Class::Request, &mut None, || ()));
    }
}
