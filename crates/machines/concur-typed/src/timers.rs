//! `Timers` applies commands after delays in group time.

use crate::encoding::{Encoded, encode};
use crate::lossy_option::has_lossy_option;
use crate::map::{AnyMap, Map};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::marker::PhantomData;
use std::time::Duration;

/// The delay before a timer whose command met a full outbox fires again.
const POSTPONEMENT_MS: u64 = 1000;

/// Commands of type `C` that the machine applies to itself later, each under a key.
///
/// A timer fires once, never early, and usually about half a second late. Timers fire in the order of their deadlines, and then in the order
/// in which they were set. No time passes while the group cannot commit.
///
/// If a timer's command panics, the timer is *parked* and the members raise an alarm. It fires again when the machine's next version becomes
/// active, unless a command sets or cancels it. A timer that meets a full outbox is postponed.
///
/// ```
/// # use concur_typed::{ConcurMachineState as MachineState, *};
/// # use concur_base::StateMachine;
/// # use serde::{Deserialize, Serialize};
/// # use std::time::Duration;
/// #[derive(Serialize, Deserialize)]
/// enum Command {
///     Hold(u32),
///     Release(u32),
/// }
///
/// #[derive(Default, MachineState)]
/// # #[state(module = "concur_typed")]
/// struct Shop {
///     held_seats: Map<u32, ()>,
///     timeouts: Timers<u32, Command>,
/// }
///
/// impl Machine for Shop {
/// #   type Command = Command;
/// #   type Reply = ();
/// #   type Query = ();
/// #   type Answer = ();
/// #   fn introduced_in(_: &Self::Command) -> u32 { 1 }
/// #   fn maps(&mut self, maps: &mut Maps) { maps.add_fields(self) }
/// #   fn query(&self, (): ()) {}
///     fn apply(&mut self, command: Command, _: &Context) {
///         match command {
///             Command::Hold(seat) => {
///                 self.held_seats.insert(seat, ());
///                 self.timeouts.set(seat, Duration::from_secs(60), Command::Release(seat));
///             }
///             Command::Release(seat) => _ = self.held_seats.remove(&seat),
///         }
///     }
/// }
///
/// let mut shop = Typed::<Shop>::for_tests();
/// shop.execute(&Command::Hold(7), 0)?;
/// assert!(shop.state().held_seats.contains_key(&7));
///
/// shop.elapse(61_000); // from the trait `StateMachine`
/// assert!(shop.state().held_seats.is_empty());
/// # Ok::<(), Rejection>(())
/// ```
#[derive(Debug)]
pub struct Timers<K, C> {
    pub(crate) queue: TimerQueue,
    types: PhantomData<fn() -> (K, C)>,
}

impl<K, C> Default for Timers<K, C> {
    fn default() -> Self {
        Self { queue: TimerQueue::default(), types: PhantomData }
    }
}

impl<K: Serialize + DeserializeOwned, C: Serialize + DeserializeOwned> Timers<K, C> {
    /// Sets a timer, and replaces any other with this key. Keys are equal if their encodings are.
    ///
    /// # Panics
    ///
    /// As for [`Map::insert`].
    pub fn set(&mut self, key: K, delay: Duration, command: C) {
        let environment = self.queue.timers.binding.environment;
        let delay_ms = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        let time_offset_ms = environment.time_ms.wrapping_sub(environment.clock.now_ms);

        let timer = Timer { command: encode_exactly(&command), time_offset_ms };
        self.queue.insert(encode_exactly(&key), timer, false, environment.clock.deadline_after(delay_ms));
    }

    /// Removes a timer, and returns whether it existed.
    pub fn cancel(&mut self, key: &K) -> bool {
        self.queue.remove(&encode_exactly(key))
    }

    /// Whether a timer is pending or parked.
    pub fn contains_key(&self, key: &K) -> bool {
        self.queue.timers.contains_key(&encode_exactly(key))
    }

    /// The keys of the parked timers.
    pub fn parked(&self) -> impl Iterator<Item = K> {
        self.queue.parked.iter().filter_map(|(_, key)| key.decode())
    }
}

fn encode_exactly(value: &(impl Serialize + DeserializeOwned)) -> Encoded {
    assert!(!has_lossy_option(value), "a timer would store `Some(None)` or `Some(())` as `None`: use an enum");
    Encoded(encode(value).expect("a timer's key and command must be serialisable"))
}

/// A timer's rank, and its sequence number among the timers of that rank.
type Position = (u64, u64);

/// Timers in their encoded form, so that parking one cannot fail as its command did.
#[derive(Debug, Default)]
pub(crate) struct TimerQueue {
    /// Each key's timer, whether it is parked, and its position.
    timers: Map<Encoded, (Timer, bool, Position)>,
    /// The keys, ranked by their deadlines.
    pub(crate) pending: Map<Position, Encoded>,
    /// The keys, ranked by the version in which they failed.
    pub(crate) parked: Map<Position, Encoded>,
    /// The pending timers that were set since the last tick.
    pub(crate) recent: Map<Position, ()>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Timer {
    pub(crate) command: Encoded,
    /// The wall clock minus the machine's clock when it was set.
    pub(crate) time_offset_ms: u64,
}

impl TimerQueue {
    pub(crate) fn maps(&mut self) -> [&mut dyn AnyMap; 4] {
        [&mut self.timers, &mut self.pending, &mut self.parked, &mut self.recent]
    }

    pub(crate) fn next_deadline_ms(&self, active_version: u32) -> Option<u64> {
        self.first_key(active_version).map(|(deadline_ms, _)| deadline_ms)
    }

    /// The next timer to fire, with its key.
    pub(crate) fn first(&self, active_version: u32) -> Option<(Encoded, Timer)> {
        let (_, key) = self.first_key(active_version)?;
        self.timers.get(&key).map(|(timer, ..)| (key, timer))
    }

    pub(crate) fn remove(&mut self, key: &Encoded) -> bool {
        let Some((_, is_parked, position)) = self.timers.remove(key) else { return false };
        self.index(is_parked).remove(&position);
        if !is_parked {
            self.recent.remove(&position);
        }
        true
    }

    pub(crate) fn postpone(&mut self, key: Encoded, timer: Timer) {
        self.insert(key, timer, false, self.timers.binding.environment.clock.now_ms.saturating_add(POSTPONEMENT_MS));
    }

    pub(crate) fn settle_recent(&mut self, delay_ms: u64) {
        if delay_ms > 0 {
            let keys: Vec<_> = self.recent.iter().filter_map(|(position, ())| self.pending.get(position)).collect();
            for key in keys {
                let Some((mut timer, _, (deadline_ms, _))) = self.timers.get(&key) else { continue };
                timer.time_offset_ms = timer.time_offset_ms.wrapping_sub(delay_ms);
                self.insert(key, timer, false, deadline_ms.saturating_add(delay_ms));
            }
        }
        self.recent.clear();
    }

    pub(crate) fn park(&mut self, key: Encoded, timer: Timer, active_version: u32) {
        self.insert(key, timer, true, active_version.into());
    }

    /// A timer that was parked in an earlier version is due at once.
    fn first_key(&self, active_version: u32) -> Option<(u64, Encoded)> {
        let resumed = self.parked.range(..(active_version.into(), 0)).map(|(_, key)| (0, key));
        resumed.chain(self.pending.iter().map(|((deadline_ms, _), key)| (*deadline_ms, key))).next()
    }

    fn insert(&mut self, key: Encoded, timer: Timer, is_parked: bool, rank: u64) {
        self.remove(&key);

        let index = self.index(is_parked);
        let last_of_rank = index.encoded().range((rank, 0)..=(rank, u64::MAX)).next_back();
        let position = (rank, last_of_rank.map_or(0, |((_, sequence), _)| sequence + 1));
        index.insert(position, key.clone());
        if !is_parked {
            self.recent.insert(position, ());
        }
        self.timers.insert(key, (timer, is_parked, position));
    }

    fn index(&mut self, is_parked: bool) -> &mut Map<Position, Encoded> {
        if is_parked { &mut self.parked } else { &mut self.pending }
    }
}
