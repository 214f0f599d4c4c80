//! `Application` is a machine that uses all three collections.

use concur_typed::{Claim, Context, Cursor, EffectId, Events, Machine, Map, Maps, Outbox, Timers};
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub(super) const EVENT_LIMIT: usize = 8;
pub(super) const OUTBOX_LIMIT: usize = 6;
/// The timer with this key panics.
pub(super) const PANICKING_KEY: u64 = 0;
/// The timers from this key on push an effect.
pub(super) const FIRST_SENDING_KEY: u64 = 10;
pub(super) const KEY_COUNT: u64 = 14;

/// Each `value` is unique in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Command {
    Set { key: u64, value: u64, delay_ms: u64 },
    Cancel { key: u64 },
    Fire { key: u64, value: u64 },
    Send { value: u64 },
    FollowUp(Claim),
}

/// An applied command, and the id and the value of its effect. Each is also an event.
pub(super) type Entry = (Command, Option<(EffectId, u64)>);

#[derive(Default)]
pub(super) struct Application {
    pub(super) journal: Map<usize, Entry>,
    timers: Timers<u64, Command>,
    events: Events<Entry>,
    outbox: Outbox<u64>,
}

impl Machine for Application {
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = (usize, Cursor);

    fn introduced_in(_: &Command) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add("journal", &mut self.journal);
        maps.add_timers("timers", &mut self.timers);
        maps.add_events("events", &mut self.events);
        maps.add_outbox("outbox", &mut self.outbox);
    }

    fn apply(&mut self, command: Command, _: &Context) {
        if self.journal.is_empty() {
            self.events.set_limit(EVENT_LIMIT as u64);
            self.outbox.set_limit(OUTBOX_LIMIT as u64);
        }
        let effect = match command {
            Command::Send { value } | Command::Fire { key: FIRST_SENDING_KEY.., value } => Some((self.outbox.push(value), value)),
            _ => None,
        };
        self.journal.insert(self.journal.len(), (command, effect));
        self.events.push((command, effect));

        match command {
            Command::Set { key, value, delay_ms } => self.timers.set(key, Duration::from_millis(delay_ms), Command::Fire { key, value }),
            Command::Cancel { key } => _ = self.timers.cancel(&key),
            Command::Fire { key: PANICKING_KEY, .. } => std::panic::resume_unwind(Box::new("this timer always panics")),
            _ => {}
        }
    }

    fn query(&self, (): ()) -> (usize, Cursor) {
        (self.journal.len(), self.events.cursor())
    }
}
