use super::{announce, apply};
use crate::*;
use concur_base::{ApplyContext, Epoch, EpochContext, GroupId, StateMachine};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Serialize, Deserialize)]
enum Command {
    Set(u64, u64, Box<Command>),
    SetMany(u64),
    Cancel(u64),
    Publish(u64),
    Mail(u64),
    MailMany(u64),
    Limit(u64),
    PanicInFirstVersion,
    ReplaceEvents,
    RejectAfter(Vec<Command>),
}
use Command::*;

#[derive(Default)]
struct Service {
    timers: Timers<u64, Command>,
    events: Events<u64>,
    mail: Outbox<u64>,
}

impl Machine for Service {
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = ();
    const VERSION: u32 = 2;

    fn introduced_in(_: &Command) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add_timers("timers", &mut self.timers);
        maps.add_events("events", &mut self.events);
        maps.add_outbox("mail", &mut self.mail);
    }

    fn apply(&mut self, command: Command, context: &Context) {
        match command {
            Set(key, delay_ms, command) => self.timers.set(key, Duration::from_millis(delay_ms), *command),
            SetMany(count) => (1..=count).for_each(|key| self.timers.set(key, Duration::from_secs(60), Publish(key))),
            Cancel(key) => assert!(self.timers.cancel(&key)),
            Publish(event) => self.events.push(event),
            Mail(effect) => _ = self.mail.push(effect),
            MailMany(count) => (0..count).for_each(|effect| _ = self.mail.push(effect)),
            Limit(limit) => {
                self.events.set_limit(limit);
                self.mail.set_limit(limit);
            }
            ReplaceEvents => self.events = Events::default(),
            RejectAfter(commands) => {
                for command in commands {
                    self.apply(command, context);
                }
                context.reject(())
            }
            PanicInFirstVersion => {
                self.events.push(99);
                assert!(context.version > 1);
            }
        }
    }

    fn query(&self, (): ()) {}
}

fn service(commands: &[Command]) -> Typed<Service> {
    let mut machine = Typed::default();
    commands.iter().for_each(|command| machine.execute(command, 0).unwrap());
    machine
}

fn restore(machine: &Typed<Service>, history: u64) -> Typed<Service> {
    let mut copy = Typed::default();
    copy.set_epoch_context(EpochContext::new(GroupId(0), Epoch(history), CALLER_LEVEL));
    copy.load(&mut machine.image()).unwrap();
    assert_eq!(copy.digest(), machine.digest());
    copy
}

fn events(machine: &Typed<Service>, sequence: u64) -> Result<Vec<u64>, Rejection> {
    let query = CollectionQuery::Events("events".into(), Some(Cursor { group: 0, history: 0, sequence }));
    Ok(decode_reply::<EventPage>(&machine.query(&query.to_query())).unwrap()?.map(|event| event.decode().unwrap()).collect())
}

fn claim(machine: &mut Typed<Service>) -> Option<Claim> {
    let reply = machine.apply(&OutboxCommand::Claim { count_max: 1, lease_ms: 1000 }.to_command("mail"), &ApplyContext { time_ms: 0 });
    decode_reply::<Vec<ClaimedEffect>>(&reply).unwrap().unwrap().pop().map(|(claim, _)| claim)
}

fn complete(machine: &mut Typed<Service>, claim: Claim, follow_up: Command) -> Result<(), Rejection> {
    apply(machine, OutboxCommand::Complete(claim, Some(Encoded(encode_command::<Service>(&follow_up)))).to_command("mail"))
}

#[test]
fn timers_fire_once_in_order_after_the_tolerance() {
    let mut machine = service(&[(3, 0), (2, 1000), (1, 1000), (3, 1000)].map(|(key, delay_ms)| Set(key, delay_ms, Publish(key).into())));
    machine.elapse(1499);
    machine.set_deadline_tolerance_ms(900);
    assert_eq!(events(&machine, 0), Ok(vec![]));

    let mut machine = restore(&machine, 0);
    machine.elapse(1);
    assert_eq!((events(&machine, 0), machine.awaits_time()), (Ok(vec![2, 1, 3]), false));
    machine.execute(&Set(1, 1000, Publish(1).into()), 0).unwrap();
    machine.elapse(0);
    assert_eq!(machine.skippable_time_ms(), 1900);
}

#[test]
fn skipped_time_counts_only_for_deadlines_from_before_the_last_tick() {
    let mut machine = service(&[Set(1, 60_000, Publish(1).into()), Mail(1)]);
    machine.elapse(500);
    claim(&mut machine).unwrap();
    assert_eq!(machine.skippable_time_ms(), 0);
    machine.execute(&Set(2, 1000, Publish(2).into()), 0).unwrap();

    let mut machine = restore(&machine, 0);
    machine.skip_time(7000);
    machine.elapse(1499);
    assert_eq!((events(&machine, 0), claim(&mut machine)), (Ok(vec![]), None));
    machine.elapse(1);
    assert_eq!((events(&machine, 0), machine.skippable_time_ms()), (Ok(vec![2]), 51_500));
}

#[test]
fn unused_collections_store_nothing_and_need_total_order() {
    let mut machine = service(&[]);
    machine.elapse(400);
    assert_eq!(apply(&mut machine, OutboxCommand::Claim { count_max: 1, lease_ms: 1 }.to_command("mail")), Err(Rejection::Malformed));
    assert_eq!((machine.image().count(), machine.deadline_tolerance_ms()), (0, None));
    assert!(Typed::<Service>::validate(true).unwrap_err().contains("total order"));
}

#[test]
fn failed_timer_is_parked_until_it_is_cancelled_or_the_version_rises() {
    let mut machine =
        service(&[Set(1, 0, PanicInFirstVersion.into()), Set(2, 0, PanicInFirstVersion.into()), Set(3, 0, Publish(3).into())]);
    machine.elapse(500);
    assert_eq!((events(&machine, 0), machine.awaits_time()), (Ok(vec![3]), false));
    assert!(machine.state().timers.parked().eq([1, 2]));

    machine.execute(&Cancel(1), 0).unwrap();
    announce(&mut machine, "a", 2, &["a"]);
    assert!(machine.awaits_time());
    machine.elapse(1);
    assert_eq!((events(&machine, 0), machine.overview().parked_timers), (Ok(vec![3, 99]), 0));
}

#[test]
fn tick_rebuilds_the_state_for_at_most_one_timer() {
    let mut machine = service(&[Publish(7), Set(1, 0, ReplaceEvents.into()), Set(2, 0, ReplaceEvents.into())]);
    for parked_count in [1, 2] {
        machine.elapse(500);
        assert_eq!((events(&machine, 0), machine.overview().parked_timers), (Ok(vec![7]), parked_count));
    }
}

fn check_cost_of_ticks(pending_count: u64) {
    let [(_, few), (mut machine, many)] = [1, pending_count].map(|count| {
        let mut machine = service(&[SetMany(count), Set(0, 0, Publish(0).into())]);
        machine.elapse(0);
        machine.changes();
        encoding::DECODE_COUNT.set(0);
        (0..3).for_each(|_| machine.elapse(400));
        let cost = (encoding::DECODE_COUNT.get(), machine.changes().len());
        (machine, cost)
    });
    assert_eq!(few, many);
    machine.elapse(60_000);
    assert_eq!(machine.overview().pending_timers, pending_count - 1000);
}

#[test]
fn cost_of_a_tick_depends_only_on_the_due_timers() {
    check_cost_of_ticks(2000);
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_cost_of_a_tick_is_the_same_with_100_000_timers() {
    check_cost_of_ticks(100_000);
}

#[test]
fn cursor_is_refused_after_compaction_or_a_restore() {
    let machine = service(&[Limit(2), Publish(0), Publish(1), Publish(2)]);
    let expected = [Err(Rejection::Compacted), Ok(vec![1, 2]), Ok(vec![]), Err(Rejection::HistoryMismatch)];
    assert_eq!([0, 1, 3, 4].map(|sequence| events(&machine, sequence)), expected);
    assert_eq!(events(&restore(&machine, 7), 1), Err(Rejection::HistoryMismatch));
}

#[test]
fn only_the_last_claim_completes_an_effect_and_frees_its_place() {
    let mut machine = service(&[Limit(1), Mail(1), Set(0, 0, Mail(2).into())]);
    assert_eq!(machine.execute(&Mail(3), 0), Err(Rejection::OutboxFull { outbox: "mail".into(), limit: 1 }));
    let first = claim(&mut machine).unwrap();
    machine.elapse(1499);
    assert_eq!(claim(&mut machine), None);

    machine.elapse(1);
    let second = claim(&mut machine).unwrap();
    assert!(second.id == first.id && second.token > first.token);
    assert_eq!(complete(&mut machine, first, Publish(1)), Err(Rejection::ClaimLost));
    assert_eq!(complete(&mut machine, second, PanicInFirstVersion), Err(Rejection::Panicked));
    assert_eq!([2, 3].map(|event| complete(&mut machine, second, Publish(event))), [Ok(()), Err(Rejection::ClaimLost)]);

    machine.elapse(1000);
    assert_eq!((events(&machine, 0), machine.state().mail.iter().collect()), (Ok(vec![2]), vec![2]));
}

#[test]
fn restore_keeps_old_ids_repeats_none_and_raises_tokens() {
    let backup = service(&[Mail(1)]);
    let [lost, restored] = [0, 7].map(|history| {
        let mut machine = restore(&backup, history);
        machine.execute(&Mail(2), 0).unwrap();
        [(); 2].map(|()| claim(&mut machine).unwrap())
    });
    assert!(restored[0].id == lost[0].id && restored[1].id != lost[1].id && restored[0].token > lost[1].token);
}

#[test]
fn follow_ups_fill_an_outbox_to_twice_its_limit() {
    let mut machine = service(&[Limit(2), Mail(1)]);
    let claim = claim(&mut machine).unwrap();
    assert!(matches!(complete(&mut machine, claim, MailMany(5)), Err(Rejection::OutboxFull { .. })));
    assert_eq!(complete(&mut machine, claim, MailMany(4)), Ok(()));
}

#[test]
fn rejected_command_changes_nothing_and_keeps_its_reply() {
    let mut machine = service(&[Limit(2), Set(1, 0, Publish(1).into())]);
    let image = Vec::from_iter(machine.image());

    // The effects exceed the outbox's limit, which must not replace the reply.
    let command = RejectAfter(vec![Cancel(1), Set(2, 0, Publish(2).into()), Publish(3), MailMany(3)]);
    assert_eq!(machine.execute(&command, 0), Ok(()));
    assert_eq!(Vec::from_iter(machine.image()), image);

    machine.elapse(500);
    assert_eq!(events(&machine, 0), Ok(vec![1]));
    assert_eq!(claim(&mut machine), None);
}

#[test]
fn timer_whose_command_is_rejected_has_fired() {
    let mut machine = service(&[Set(1, 0, RejectAfter(vec![Publish(1)]).into()), Set(2, 0, Publish(2).into())]);
    machine.elapse(500);

    assert_eq!(events(&machine, 0), Ok(vec![2]));
    assert_eq!(machine.overview().parked_timers, 0);
    assert!(!machine.awaits_time());
}

#[test]
fn effect_whose_follow_up_is_rejected_is_complete() {
    let mut machine = service(&[Mail(1)]);
    let first_claim = claim(&mut machine).unwrap();
    assert_eq!(complete(&mut machine, first_claim, RejectAfter(vec![Publish(1)])), Ok(()));

    assert_eq!(events(&machine, 0), Ok(vec![]));
    assert_eq!(complete(&mut machine, first_claim, Publish(2)), Err(Rejection::ClaimLost));
}
