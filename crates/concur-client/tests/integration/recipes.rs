//! The rules of each recipe, and its cancellation at each await. `cargo xtask full recipes` adds faults, on real processes.

use crate::started::wait_until_started;
use concur::membership::Change;
use concur::{Cluster, Namespace, Optimistic, Order, System};
use concur_client::kv::{Command, LeaseId};
use concur_client::recipes::{BarrierError, DocumentVersion, View};
use concur_client::{ClientError, LockMode, LockOptions, Options, Store};
use concur_testkit::{POLL_INTERVAL, TIMEOUT};
use std::num::NonZeroU32;
use std::task::Poll;
use std::time::Duration;

/// Longer than any wait, so that an expiry cannot hide a missing revocation.
const TTL: Duration = Duration::from_secs(3600);
const ONE: NonZeroU32 = NonZeroU32::MIN;
const TWO: NonZeroU32 = NonZeroU32::new(2).unwrap();

/// Runs a test on one member, with clients of a totally ordered namespace and of one that is ordered per key.
async fn run(test: impl AsyncFnOnce(&Cluster, Store, Store)) {
    let per_key = Namespace { order: Order::PerKey, decision_making: Some(Optimistic::EPaxos.into()), ..Namespace::new("per-key") };
    let cluster = System { quorum_size: 1, namespaces: vec![per_key], ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let options = Options { timeout: TIMEOUT, ..Options::new([cluster.members()[0].client_addresses()[0].to_string()]) };
    let per_key = Store::open(Options { namespace: "per-key".into(), ..options.clone() }).unwrap();
    tokio::time::timeout(TIMEOUT, Box::pin(test(&cluster, Store::open(options).unwrap(), per_key))).await.expect("the test is blocked");
    cluster.stop().await.unwrap();
}

/// The leases of the keys with a prefix.
async fn leases(store: &Store, prefix: &str) -> Vec<LeaseId> {
    store.get_prefix(prefix).await.unwrap().into_iter().map(|entry| entry.lease).filter(|&id| id != LeaseId::NONE).collect()
}

async fn wait_for_leases(store: &Store, prefix: &str, count: usize) -> Vec<LeaseId> {
    loop {
        match leases(store, prefix).await {
            leases if leases.len() == count => return leases,
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Ends the lease of the only key with a prefix, as its expiry would.
async fn expire(store: &Store, prefix: &str) {
    store.execute(Command::LeaseRevoke { id: wait_for_leases(store, prefix, 1).await[0] }).await.unwrap();
}

async fn compact(store: &Store) {
    let revision = store.put("other", "").await.unwrap().revision;
    store.execute(Command::Compact { revision }).await.unwrap();
}

/// Runs `during` while `waiting` must not complete.
async fn while_blocked<T>(waiting: impl Future, during: impl Future<Output = T>) -> T {
    tokio::select! {
        _ = waiting => panic!("the call did not wait"),
        output = during => output,
    }
}

/// Polls an operation 0, 1, 2, … times and drops it, until it completes. Calls `check` after each.
async fn cancel_at_each_await(operation: impl AsyncFn(), mut check: impl AsyncFnMut()) {
    for polls_max in 0.. {
        let (mut future, mut poll_count) = (Box::pin(operation()), 0);
        let is_complete = std::future::poll_fn(|context| {
            poll_count += 1;
            let is_complete = polls_max > 0 && future.as_mut().poll(context).is_ready();
            if is_complete || poll_count >= polls_max { Poll::Ready(is_complete) } else { Poll::Pending }
        })
        .await;
        drop(future);
        check().await;
        if is_complete {
            return assert!(polls_max > 1, "the operation never waited");
        }
    }
}

#[tokio::test]
async fn cancellation_at_each_await_leaves_nothing_that_blocks() {
    run(async |_, store, _| {
        for mode in [Some(LockMode::Exclusive), Some(LockMode::Shared), Some(LockMode::Counted(TWO)), None] {
            let use_lock = async || {
                let lock = match mode {
                    Some(mode) => store.acquire("lock", LockOptions::new(TTL).with_mode(mode)).await,
                    None => store.campaign("lock", "value", LockOptions::new(TTL)).await,
                };
                lock.unwrap().release().await.unwrap();
            };
            cancel_at_each_await(use_lock, async || store.lock("lock", TTL).await.unwrap().release().await.unwrap()).await;
        }

        let service = store.service("s");
        let use_service = async || {
            let registration = service.register("a", "", TTL).await.unwrap();
            let discovery = service.discover(TTL).await.unwrap();
            registration.deregister().await.unwrap();
            while !discovery.instances().is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        cancel_at_each_await(use_service, async || drop(wait_for_leases(&store, "s#", 0).await)).await;

        let (group, mut number) = (store.group("g"), 0);
        let use_group = async || {
            let membership = group.join("a", "", TTL).await.unwrap();
            let view = group.view().await.unwrap();
            membership.leave().await.unwrap();
            group.changed(&view).await.unwrap();
        };
        cancel_at_each_await(use_group, async || {
            let (_membership, view) = (group.join("a", "next", TTL).await.unwrap(), group.view().await.unwrap());
            assert!(view.number > number && view.number % 2 == 1 && view.members["a"] == "next", "{view:?}");
            number = view.number;
        })
        .await;

        let (document, attempt) = (store.document("d"), std::cell::Cell::new(0u8));
        let append = async || {
            attempt.set(attempt.get() + 1);
            document.update(|old| Some([old.unwrap_or_default(), &[attempt.get()]].concat().into())).await.unwrap();
        };
        cancel_at_each_await(append, async || {
            let version = document.read().await.unwrap();
            assert!(version.value().unwrap_or_default().is_sorted_by(|a, b| a < b), "{version:?}");
        })
        .await;

        // Repeating the cancelled calls passes their generation exactly once.
        let (barrier, generation) = (store.barrier("b", TWO), std::cell::Cell::new(0));
        let wait = async |id| barrier.wait(id, generation.get(), TTL).await.unwrap();
        cancel_at_each_await(
            async || ((), ()) = tokio::join!(wait("a"), wait("b")),
            async || {
                tokio::join!(wait("a"), wait("b"));
                generation.set(generation.get() + 1);
                assert_eq!(barrier.generation().await.unwrap(), generation.get());
            },
        )
        .await;

        let double = store.double_barrier("b", ONE);
        let enter_and_leave = async || {
            // A cancelled call may still start its generation.
            loop {
                match double.enter("a", double.generation().await.unwrap(), TTL).await {
                    Err(BarrierError::MissedGeneration { .. }) => {}
                    inside => return inside.unwrap().leave().await.unwrap(),
                }
            }
        };
        cancel_at_each_await(&enter_and_leave, &enter_and_leave).await;
        wait_for_leases(&store, "b#", 0).await;
    })
    .await;
}

#[tokio::test]
async fn registration_returns_and_discovery_keeps_the_last_good_set() {
    run(async |cluster, store, per_key| {
        let mut handles = Vec::new();
        for store in [&store, &per_key] {
            let service = store.service("s");
            let discovery = service.discover(Duration::from_secs(1)).await.unwrap();
            let _neighbour = store.service("s#service/x").register("y", "", TTL).await.unwrap();
            let registration = service.register("a", "old", TTL).await.unwrap();
            let old_instances = discovery.changed(&Default::default()).await;
            assert_eq!(*old_instances, [("a".into(), "old".into())].into());

            let replacement = service.register("a", "new", TTL).await.unwrap();
            assert_eq!(discovery.changed(&old_instances).await["a"], "new");
            replacement.deregister().await.unwrap();
            expire(store, "s#").await;
            wait_for_leases(store, "s#", 1).await;
            while discovery.instances() != old_instances || discovery.is_stale() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            handles.push((registration, discovery));
        }
        let mut before_stop = Vec::new();
        for store in [&store, &per_key] {
            before_stop.push(store.service("s").discover(Duration::from_millis(600)).await.unwrap());
        }
        let address = cluster.members()[0].client_addresses()[0].to_string();
        let impatient = Store::open(Options { retries_max: 0, timeout: TIMEOUT, ..Options::new([address]) }).unwrap();
        let failing = impatient.service("s").discover(Duration::from_millis(600)).await.unwrap();
        assert_eq!(failing.last_error(), None);
        cluster.members()[0].request_stop();
        while failing.last_error().is_none() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        for discovery in before_stop {
            while !discovery.is_stale() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            assert_eq!(discovery.instances()["a"], "old");
        }
    })
    .await;
}

#[tokio::test]
async fn view_number_counts_joins_and_departures_across_a_compaction() {
    run(async |_, store, per_key| {
        let group = store.group("g");
        let _neighbours = (store.group("g/a").join("b", "", TTL).await, store.group("g#group/").join("", "", TTL).await);
        assert_eq!(group.view().await.unwrap().number, 0);
        let _first = group.join("a", "first", TTL).await.unwrap();
        let mut second = Box::pin(group.join("a", "second", TTL));
        while_blocked(&mut second, async { group.join("b", "", TTL).await.unwrap().leave().await.unwrap() }).await;
        let view = group.changed(&View::default()).await.unwrap();
        assert_eq!((view.number, &view.members), (3, &[("a".into(), "first".into())].into()));
        expire(&store, "g#").await;
        compact(&store).await;
        let second = second.await.unwrap();
        let view = group.changed(&view).await.unwrap();
        assert!(view.number == 5 && view.members["a"] == "second", "{view:?}");
        let (next_view, _) = tokio::join!(group.changed(&view), second.leave());
        compact(&store).await;
        assert_eq!((next_view.unwrap().number, group.view().await.unwrap().number), (6, 6));

        let refusals = [
            per_key.group("g").join("a", "", TTL).await.unwrap_err().to_string(),
            per_key.group("g").view().await.unwrap_err().to_string(),
            per_key.barrier("b", ONE).wait("a", 0, TTL).await.unwrap_err().to_string(),
            per_key.double_barrier("b", ONE).enter("a", 0, TTL).await.unwrap_err().to_string(),
        ];
        assert!(refusals.iter().all(|message| message.contains("ordered per key")), "{refusals:?}");
    })
    .await;
}

#[tokio::test]
async fn changed_returns_the_same_members_in_a_new_epoch() {
    run(async |cluster, store, _| {
        let group = store.group("g");
        let _membership = group.join("a", "", TTL).await.unwrap();
        let old_view = group.view().await.unwrap();
        let switch = Change::Switch { strategy: "multipaxos".into() };
        cluster.members()[0].handle("default").unwrap().reconfigure(switch, TIMEOUT).await.unwrap();
        let view = group.changed(&old_view).await.unwrap();
        assert!(view.epoch > old_view.epoch && view.number == old_view.number, "{view:?}");
    })
    .await;
}

#[tokio::test]
async fn document_rejects_a_version_from_before_its_deletion_and_loses_no_update() {
    run(async |_, store, per_key| {
        for (store, purge) in [(store, None), (per_key, Some(Command::Forget))] {
            let (document, absent) = (store.document("d"), DocumentVersion::default());
            let first = document.compare_and_set(&absent, Some("x".into())).await.unwrap().unwrap();
            assert_eq!(document.compare_and_set(&absent, None).await, Ok(Err(first.clone())));
            let (deleted, _) = tokio::join!(document.changed(&first), document.compare_and_set(&first, None));
            assert_eq!(deleted.as_ref(), Ok(&absent));
            match purge {
                Some(purge) => drop(store.execute(purge).await.unwrap()),
                None => compact(&store).await,
            }
            let second = document.update(|_| Some("x".into())).await.unwrap();
            assert_eq!(document.compare_and_set(&first, Some("y".into())).await, Ok(Err(second.clone())));
            assert_eq!(document.changed(&first).await, Ok(second));

            let append = || document.update(|old| Some([old.unwrap(), b"x"].concat().into()));
            tokio::try_join!(append(), append(), append()).unwrap();
            assert_eq!(document.read().await.unwrap().value(), Some(&b"xxxx"[..]));
            assert!(matches!(store.document("").read().await, Err(ClientError::Store(_))));
        }
    })
    .await;
}

#[tokio::test]
async fn barriers_count_each_live_participant_once_per_generation() {
    run(async |_, store, _| {
        let barrier = store.barrier("b", TWO);
        let assert_generation = async |expected| assert_eq!(barrier.generation().await, Ok(expected));
        while_blocked(async { tokio::try_join!(barrier.wait("a", 0, TTL), barrier.wait("a", 0, TTL)) }, async {
            wait_for_leases(&store, "b#", 1).await;
            assert_eq!(store.barrier("b", ONE).wait("c", 0, TTL).await, Err(BarrierError::SizeConflict(TWO)));
            assert_eq!(barrier.wait("c", 1, TTL).await, Err(BarrierError::FutureGeneration { requested: 1, current: 0 }));
            store.barrier("b/0", ONE).wait("c", 0, TTL).await.unwrap();
            assert_generation(0).await;
        })
        .await;
        // The withdrawn arrival does not count, and a waiter whose lease has ended arrives again.
        wait_for_leases(&store, "b#", 0).await;
        let mut slow = Box::pin(barrier.wait("slow", 0, TTL));
        while_blocked(&mut slow, async {
            expire(&store, "b#").await;
            wait_for_leases(&store, "b#", 1).await;
        })
        .await;
        barrier.wait("fast", 0, TTL).await.unwrap();
        let mut fast = Box::pin(barrier.wait("fast", 1, TTL));
        while_blocked(&mut fast, wait_for_leases(&store, "b#barrier/1/", 1)).await;
        compact(&store).await;
        assert_generation(1).await;
        slow.await.unwrap();
        tokio::try_join!(fast, barrier.wait("slow", 1, TTL)).unwrap();
        barrier.wait("late", 0, TTL).await.unwrap();
        assert_generation(2).await;

        let double = store.double_barrier("d", TWO);
        let (mut a, b) = tokio::try_join!(double.enter("a", 0, TTL), double.enter("b", 0, TTL)).unwrap();
        assert_eq!(double.enter("c", 0, TTL).await.unwrap_err(), BarrierError::MissedGeneration { requested: 0, current: 1 });
        let mut next = Box::pin(async { tokio::try_join!(double.enter("c", 1, TTL), double.enter("d", 1, TTL)) });
        let inside = async {
            wait_for_leases(&store, "d#double-barrier/0/", 1).await;
            wait_for_leases(&store, "d#double-barrier/1/", 2).await;
            compact(&store).await;
            assert_eq!(double.generation().await, Ok(1));
        };
        while_blocked(&mut next, while_blocked(a.leave(), inside)).await;
        assert!(!a.is_held() && b.is_held());
        expire(&store, "d#double-barrier/0/").await;
        a.leave().await.unwrap();
        next.await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn repeated_leave_revokes_the_lease_that_the_first_call_left() {
    run(async |_, store, _| {
        let mut inside = store.double_barrier("d", ONE).enter("a", 0, TTL).await.unwrap();
        let mut first_call = Box::pin(inside.leave());
        assert!(std::future::poll_fn(|context| Poll::Ready(first_call.as_mut().poll(context).is_pending())).await);
        // Outside the runtime, nothing is revoked in the background, as during an outage.
        std::thread::scope(|scope| drop(scope.spawn(move || drop(first_call))));
        inside.leave().await.unwrap();
        assert_eq!(leases(&store, "d#").await, []);
    })
    .await;
}

#[test]
fn page_quotes_the_examples() {
    let unindent = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let sources = [include_str!("../../examples/recipes.rs"), include_str!("../../../concur/examples/own_state_machine.rs")].map(unindent);
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/build/recipes.md")).unwrap();
    let blocks: Vec<&str> = page.split("```rust\n").skip(1).collect();
    assert_eq!(blocks.len(), 10);
    for block in blocks {
        let code = block.split("```").next().unwrap();
        assert!(sources.iter().any(|source| source.contains(&unindent(code))), "no example contains:\n{code}");
    }
}
