//! An older client meets the replies, answers, events and effects of a newer machine.

use crate::started::wait_until_started;
use concur::{Cluster, Namespace, Network, System};
use concur_client::typed::{Context, Effect, Events, Machine, Maps, Outbox, TypedClient, TypedError, ValueKind};
use concur_client::{Level, MemberClients, Options};
use concur_testkit::TIMEOUT;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum OldNotice {
    Sold,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Notice {
    Sold,
    Refunded,
}

/// Repeats each command as its reply, an event and an effect, and each query as its answer. `N` is the type that a release expects.
struct Shop<N> {
    events: Events<Notice>,
    mail: Outbox<Notice>,
    release: std::marker::PhantomData<N>,
}

impl<N> Default for Shop<N> {
    fn default() -> Self {
        Self { events: Events::default(), mail: Outbox::default(), release: std::marker::PhantomData }
    }
}

impl From<Notice> for OldNotice {
    fn from(_: Notice) -> Self {
        Self::Sold
    }
}

impl<N: From<Notice> + Serialize + DeserializeOwned + 'static> Machine for Shop<N> {
    type Command = Notice;
    type Reply = N;
    type Query = Notice;
    type Answer = N;

    fn introduced_in(_: &Notice) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add_events("events", &mut self.events);
        maps.add_outbox("mail", &mut self.mail);
    }

    fn apply(&mut self, notice: Notice, _: &Context) -> N {
        self.events.push(notice.clone());
        self.mail.push(notice.clone());
        notice.into()
    }

    fn query(&self, notice: Notice) -> N {
        notice.into()
    }
}

async fn start() -> (Cluster, TypedClient<Shop<OldNotice>>) {
    let namespaces = vec![Namespace::machine("shop", "shop")];
    let system = System { quorum_size: 1, network: Network::InProcess, namespaces, ..System::default() };
    let cluster = system.cluster().machine::<Shop<Notice>>("shop").start().await.unwrap();
    wait_until_started(&cluster).await;
    let client = TypedClient::open(Options { timeout: TIMEOUT, ..cluster.members()[0].client_options("shop") }).unwrap();
    (cluster, client)
}

#[track_caller]
fn assert_undecodable(error: TypedError, kind: ValueKind) {
    assert!(matches!(&error, TypedError::Undecodable(value) if value.kind == kind && value.reason.contains("Refunded")), "{error}");
    assert_eq!(format!("{error:?}"), error.to_string(), "`main` prints the error's `Debug`");
}

#[tokio::test]
async fn unknown_reply_answer_and_event_are_typed_errors_and_only_skip_passes_an_event() {
    let (_cluster, client) = start().await;
    let mut events = client.subscribe::<OldNotice>("events", None).await.unwrap();

    assert_undecodable(client.execute(&Notice::Refunded).await.unwrap_err(), ValueKind::Reply);
    assert_undecodable(client.query(Level::Strong, &Notice::Refunded).await.unwrap_err(), ValueKind::Answer);
    client.execute(&Notice::Sold).await.unwrap();

    for _ in 0..2 {
        assert_undecodable(events.next().await.unwrap_err(), ValueKind::Event);
        assert_eq!(events.cursor().sequence, 0);
    }
    assert!(events.skip());
    assert!(!events.skip(), "a known event must not be skipped");
    assert_eq!(events.cursor().sequence, 1);
    assert_eq!(events.next().await, Ok(OldNotice::Sold));
}

/// Delivers effects until the handler has got one.
async fn deliver_one<E: DeserializeOwned + Send + Sync + 'static>(client: &TypedClient<Shop<OldNotice>>) -> Effect<E> {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let handler = move |effect| std::future::ready(sender.send(effect).map(|()| None).map_err(Into::into));
    let client = client.clone();
    tokio::spawn(async move { client.deliver("mail", TIMEOUT / 8, handler).await });
    tokio::time::timeout(TIMEOUT, receiver.recv()).await.unwrap().unwrap()
}

#[tokio::test]
async fn unknown_effect_waits_for_an_upgraded_deliverer() {
    let (_cluster, client) = start().await;
    assert_undecodable(client.execute(&Notice::Refunded).await.unwrap_err(), ValueKind::Reply);

    let acknowledge = |_: Effect<OldNotice>| async { Ok(None) };
    assert_undecodable(client.deliver_until_undecodable("mail", TIMEOUT, acknowledge).await, ValueKind::Effect);

    let effect = deliver_one::<Notice>(&client).await;
    assert_eq!(effect.value, Notice::Refunded);
    assert_eq!(effect.attempt, 2);
}

#[tokio::test]
async fn unknown_effect_does_not_stop_the_delivery_of_known_ones() {
    let (_cluster, client) = start().await;
    assert_undecodable(client.execute(&Notice::Refunded).await.unwrap_err(), ValueKind::Reply);
    client.execute(&Notice::Sold).await.unwrap();

    assert_eq!(deliver_one::<OldNotice>(&client).await.value, OldNotice::Sold);
}
