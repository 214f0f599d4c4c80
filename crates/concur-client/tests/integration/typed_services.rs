//! Subscriptions, deliveries, callers and faults of typed machines.

use crate::started::wait_until_started;
use concur::{Cluster, Member, Namespace, Network, Region, RunningMember, System};
use concur_client::admin::{Admin, BackupOptions, Credential, OperatorRole, RestoreOptions, SavedBackup};
use concur_client::typed::{Context, Cursor, Effect, Events, Machine, Maps, Outbox, Rejection, Timers, TypedClient, TypedError};
use concur_client::{ClientError, Level, Login, Options};
use concur_proto::etcdserverpb::{self as pb, auth_client::AuthClient};
use concur_testkit::{TIMEOUT, TempDir, free_address};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tonic::transport::Channel;

#[derive(Serialize, Deserialize)]
enum Command {
    Publish(u32),
    Mail(u32),
    Later(Box<Command>),
    Overflow,
    Stall,
    Panic,
}

#[derive(Default)]
struct Office {
    timers: Timers<(), Command>,
    events: Events<u32>,
    mail: Outbox<u32>,
}

impl Machine for Office {
    type Command = Command;
    type Reply = (u32, Option<String>);
    type Query = ();
    type Answer = Cursor;
    const VERSION: u32 = 2;

    fn introduced_in(_: &Command) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add_timers("timers", &mut self.timers);
        maps.add_events("events", &mut self.events);
        maps.add_outbox("mail", &mut self.mail);
    }

    fn permission(command: &Command) -> &str {
        if matches!(command, Command::Publish(_)) { "publish" } else { "other" }
    }

    fn user_store(namespace: &str) -> Option<String> {
        namespace.strip_prefix("for-").map(String::from)
    }

    fn apply(&mut self, command: Command, context: &Context) -> Self::Reply {
        match command {
            Command::Publish(event) => self.events.push(event),
            Command::Mail(effect) => _ = self.mail.push(effect),
            Command::Later(command) => self.timers.set((), Duration::ZERO, *command),
            Command::Overflow => {
                self.mail.set_limit(1);
                self.mail.push(3);
                self.mail.push(4);
            }
            Command::Stall => std::thread::sleep(concur_typed::SLOW_CALLBACK_TIME),
            Command::Panic => panic!("requested"),
        }
        (context.version, context.caller().map(String::from))
    }

    fn query(&self, (): ()) -> Cursor {
        self.events.cursor()
    }
}

fn system(directory: &TempDir, member_count: usize) -> System {
    let members = (1..=member_count).map(|number| Member::new(format!("n{number}"), free_address(), free_address())).collect();
    let namespaces = vec![Namespace::machine("office", "office")];
    let mut system = System { members, namespaces, quorum_size: member_count, data_dir: directory.to_path_buf(), ..System::default() };
    system.timeouts.request = TIMEOUT;
    system
}

/// Starts the members without waiting for them.
async fn spawn(system: &System) -> Cluster {
    system.cluster().machine::<Office>("office").start().await.unwrap()
}

async fn start(system: &System) -> Cluster {
    let cluster = spawn(system).await;
    wait_until_started(&cluster).await;
    cluster
}

fn options(member: &RunningMember) -> Options {
    Options { timeout: TIMEOUT, namespace: "office".into(), ..Options::in_process(member.endpoint()) }
}

fn open(options: Options) -> TypedClient<Office> {
    TypedClient::open(options).unwrap()
}

fn client_error<T: std::fmt::Debug>(result: Result<T, TypedError>) -> ClientError {
    let Err(TypedError::Client(error)) = result else { panic!("{result:?}") };
    error
}

#[tokio::test]
async fn subscription_resumes_at_another_member_and_reports_a_lost_quorum() {
    let directory = TempDir::new("office");
    let system = system(&directory, 3);
    let mut cluster = spawn(&system).await;
    let endpoints = Options::new(system.members.iter().map(|member| member.client.clone()));
    let client = open(Options { timeout: TIMEOUT, namespace: "office".into(), ..endpoints });
    // Even a command that arrives during the start runs in the newest version.
    assert_eq!(client.execute(&Command::Publish(0)).await.unwrap().value, (2, None));
    wait_until_started(&cluster).await;

    let answer = client.query(Level::Strong, &()).await.unwrap();
    client.execute(&Command::Publish(1)).await.unwrap();
    let mut subscription = client.subscribe::<u32>("events", Some(answer.value)).await.unwrap();
    assert_eq!(subscription.next().await, Ok(1));
    let fail_and_publish = async {
        cluster.stop_member(&answer.stamp.name).await.unwrap();
        client.execute(&Command::Publish(2)).await.unwrap();
    };
    assert_eq!(tokio::join!(subscription.next(), fail_and_publish).0, Ok(2));

    let survivors = Vec::from_iter(["n1", "n2", "n3"].into_iter().filter(|name| *name != answer.stamp.name));
    // On a busy machine, a short timeout may not suffice to subscribe.
    let mut timeout = Duration::from_millis(300);
    let mut subscription = loop {
        let impatient = open(Options { timeout, ..options(cluster.node(survivors[0]).unwrap()) });
        match impatient.subscribe::<u32>("events", Some(subscription.cursor())).await {
            Err(TypedError::Client(error)) if error.is_transient() && timeout < TIMEOUT / 4 => timeout *= 2,
            result => break result.unwrap(),
        }
    };
    cluster.stop_member(survivors[1]).await.unwrap();
    assert!(client_error(tokio::time::timeout(TIMEOUT, subscription.next()).await.unwrap()).is_transient());
}

#[tokio::test]
async fn effect_outlasts_a_panic_a_hang_and_a_rejected_follow_up() {
    let cluster = System { network: Network::InProcess, ..System::default() }.cluster().machine::<Office>("custom").start().await.unwrap();
    wait_until_started(&cluster).await;
    let client = open(Options { timeout: TIMEOUT, ..Options::in_process(cluster.members()[0].endpoint()) });
    let mut subscription = client.subscribe::<u32>("events", None).await.unwrap();
    for effect in 0..3 {
        client.execute(&Command::Mail(effect)).await.unwrap();
    }

    let handler = |effect: Effect<u32>| async move {
        match (effect.attempt, effect.value) {
            (1, 0) => panic!("requested"),
            (1, 1) => std::future::pending().await,
            (1, _) => Ok(Some(Command::Panic)),
            (_, 2) => Ok(Some(Command::Overflow)),
            (_, value) => Ok(Some(Command::Publish(value))),
        }
    };
    assert_eq!(client.deliver("typo", TIMEOUT, handler).await, Rejection::Malformed.into());
    tokio::spawn(async move { client.deliver("mail", Duration::from_millis(500), handler).await });

    let mut events = std::collections::BTreeSet::new();
    while events.len() < 4 {
        assert!(events.insert(tokio::time::timeout(TIMEOUT, subscription.next()).await.unwrap().unwrap()));
    }
}

#[tokio::test]
async fn metrics_and_status_show_a_parked_timer_and_a_slow_callback() {
    let directory = TempDir::new("office");
    let system = system(&directory, 1);
    let cluster = start(&system).await;
    let client = open(options(&cluster.members()[0]));
    client.execute(&Command::Stall).await.unwrap();
    client.execute(&Command::Later(Command::Panic.into())).await.unwrap();

    let (admin, deadline) =
        (Admin::open(Options { timeout: TIMEOUT, ..Options::new([&system.members[0].client]) }).unwrap(), Instant::now() + TIMEOUT);
    let has_finding = async |text: &str| admin.health().await.unwrap().findings.iter().any(|finding| finding.message.contains(text));
    while !(has_finding("of office is parked").await && has_finding("took over 100ms").await) {
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let metrics = concur_testkit::http::get(&system.members[0].client, "/metrics");
    assert!(metrics.contains("cause=\"machine_failing\"") && metrics.contains("\nconcur_machine_slow_callbacks{"), "{metrics}");
}

#[tokio::test]
async fn client_without_a_namespace_learns_that_it_has_reached_a_store() {
    let directory = TempDir::new("office");
    let cluster = start(&system(&directory, 1)).await;
    let client = open(Options { namespace: String::new(), ..options(&cluster.members()[0]) });

    let results = [
        client.execute(&Command::Publish(1)).await.map(drop),
        client.query(Level::Strong, &()).await.map(drop),
        client.subscribe::<u32>("events", None).await.map(drop),
    ];
    for error in results.map(client_error) {
        assert!(matches!(&error, ClientError::Refused(reason) if reason.to_string().contains("key-value store")), "{error}");
    }
}

/// Protects a store of the first member, in which alice may read and write `key`.
pub(crate) async fn enable_auth(system: &System, store: &str, key: &'static str) {
    let channel = Channel::from_shared(format!("http://{}", system.members[0].client)).unwrap().connect().await.unwrap();
    let token = if store == "default" { None } else { Some(crate::auth::authenticate(&channel, "root").await) };
    let mut auth = AuthClient::with_interceptor(channel, |mut request: tonic::Request<()>| {
        if let Some(token) = &token {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        request.metadata_mut().insert("concur-namespace", store.parse().unwrap());
        Ok(request)
    });

    let perm = Some(concur_proto::authpb::Permission { perm_type: 2, key: key.into(), range_end: "".into() });
    auth.role_add(pb::AuthRoleAddRequest { name: "alice".into() }).await.unwrap();
    auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: "alice".into(), perm }).await.unwrap();
    for name in ["root", "alice"] {
        auth.user_add(pb::AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() }).await.unwrap();
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await.unwrap();
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

#[tokio::test]
async fn caller_needs_each_permission_and_cannot_be_forged() {
    let directory = TempDir::new("office");
    let mut system = system(&directory, 1);
    system.members[0].region = "paris".into();
    system.regions.insert("paris".into(), Region { jurisdiction: "eu".into(), ..Region::default() });
    system.namespaces.push(Namespace { jurisdiction: "eu".into(), ..Namespace::new("tenant") });
    system.namespaces.push(Namespace::new("open"));
    system.namespaces.extend(["for-tenant", "for-absent", "for-open"].map(|name| Namespace::machine(name, "office")));
    let cluster = start(&system).await;

    enable_auth(&system, "default", "office/publish").await;
    enable_auth(&system, "tenant", "for-tenant/publish").await;

    let (anonymous, publish) = (options(&cluster.members()[0]), Command::Publish(1));
    let log_in =
        |user, namespace: &str| open(Options { login: Some(Login::new(user, "secret")), namespace: namespace.into(), ..anonymous.clone() });
    let alice = log_in("alice", "office");
    assert_eq!(alice.execute(&publish).await.unwrap().value.1.unwrap(), "alice");
    assert_eq!(log_in("root", "office").execute(&Command::Mail(1)).await.unwrap().value.1.unwrap(), "root");
    assert!(client_error(open(anonymous.clone()).execute(&publish).await).is_unauthenticated());

    let as_root = Options { login: Some(Login::new("root", "secret")), timeout: TIMEOUT, ..Options::new([&system.members[0].client]) };
    let admin = Admin::open(as_root).unwrap();
    admin.add_operator("viewer", OperatorRole::Viewer, Credential::Password("secret")).await.unwrap();
    let denied = [
        log_in("viewer", "office").execute(&publish).await.map(drop),
        alice.execute(&Command::Mail(1)).await.map(drop),
        alice.query(Level::Strong, &()).await.map(drop),
        alice.subscribe::<u32>("events", None).await.map(drop),
        Err(alice.deliver("mail", TIMEOUT, |_: Effect<u32>| async { Ok(None) }).await),
    ];
    assert_eq!(denied.map(|result| client_error(result).is_permission_denied()), [true; 5]);
    let forged = concur_typed::with_caller("root", &concur_typed::encode_command::<Office>(&publish)).unwrap();
    assert!(alice.client().execute(forged).await.unwrap_err().to_string().contains("name its caller"));

    let stranger = open(Options { namespace: "for-absent".into(), retries_max: 1, ..anonymous.clone() });
    for (client, reason) in [(log_in("alice", "for-tenant"), "restrict it to the regions"), (stranger, "the store `absent`")] {
        let error = client_error(client.execute(&publish).await).to_string();
        assert!(error.contains(reason), "{error}");
    }

    let guest = open(Options { namespace: "for-open".into(), ..anonymous.clone() });
    assert!(client_error(guest.execute(&publish).await).is_permission_denied());
    for client in [alice, log_in("root", "for-open")] {
        client.execute(&publish).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "cargo xtask full matrix"]
async fn matrix_new_group_agrees_on_a_version_without_a_member_that_has_never_run() {
    let directory = TempDir::new("office");
    let system = system(&directory, 3);
    let start = |name| system.member(name).machine::<Office>("office").start();
    let (first, _second) = tokio::try_join!(start("n1"), start("n2")).unwrap();
    assert_eq!(open(options(&first)).execute(&Command::Publish(0)).await.unwrap().value.0, 2);
}

/// Pushes an effect, and returns its first attempt.
async fn deliver_new_effect(client: &TypedClient<Office>) -> Effect<u32> {
    client.execute(&Command::Mail(1)).await.unwrap();
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let handler = move |effect| std::future::ready(sender.send(effect).map(|()| None).map_err(Into::into));
    tokio::select! {
        error = client.deliver("mail", TIMEOUT, handler) => panic!("{error}"),
        effect = receiver.recv() => effect.unwrap(),
    }
}

#[tokio::test]
#[ignore = "cargo xtask full matrix"]
async fn matrix_each_restore_of_one_backup_has_new_ids_cursors_and_higher_tokens() {
    let directory = TempDir::new("office");
    let (system, backup) = (system(&directory, 1), directory.join("backup"));
    let builder = system.member("n1").machine::<Office>("office");
    let mut member = builder.clone().start().await.unwrap();
    let admin = || Admin::open(Options { timeout: TIMEOUT, ..Options::new([&system.members[0].client]) }).unwrap();
    let mut cursor = open(options(&member)).query(Level::Strong, &()).await.unwrap().value;
    admin().save_backup(&backup, &BackupOptions::default()).await.unwrap();
    let mut effects = vec![deliver_new_effect(&open(options(&member))).await];

    for is_online in [true, true, false, false] {
        if is_online {
            let options = RestoreOptions { replace: true, ..RestoreOptions::default() };
            assert!(admin().restore(&[SavedBackup::open(&backup).unwrap()], &options).await.unwrap().failed.is_empty());
        } else {
            member.stop().await.unwrap();
            std::fs::remove_dir_all(directory.join("n1")).unwrap();
            builder.restore(&backup).unwrap();
            member = builder.clone().start().await.unwrap();
        }

        let client = open(options(&member));
        let effect = deliver_new_effect(&client).await;
        assert!(effects.iter().all(|earlier| earlier.id != effect.id && earlier.token < effect.token), "{effects:?} {effect:?}");
        effects.push(effect);
        assert_eq!(client.subscribe::<u32>("events", Some(cursor)).await.unwrap().next().await, Err(Rejection::HistoryMismatch.into()));
        cursor = client.query(Level::Strong, &()).await.unwrap().value;
    }
}
