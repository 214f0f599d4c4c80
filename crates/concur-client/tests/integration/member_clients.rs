//! A member's own clients follow a namespace between the nodes of a list.

use crate::started::wait_for_member;
use concur::directory::{DirectoryRequest, NamespaceUpdate, NewNamespace, Placement, RegionRule};
use concur::{Member, Namespace, NodeList, RunningMember, Security, ServeOptions, System, TlsOptions};
use concur_client::typed::{Context, Effect, Machine, Maps, Outbox, TypedClient, TypedError};
use concur_client::{Login, MemberClients, Options, Store};
use concur_testkit::{POLL_INTERVAL, TIMEOUT, TempDir, free_address};
use std::path::Path;
use tokio::sync::mpsc;

/// Each command becomes an effect, and its reply is the caller.
#[derive(Default)]
struct Mailer(Outbox<u32>);

impl Machine for Mailer {
    type Command = u32;
    type Reply = Option<String>;
    type Query = ();
    type Answer = ();

    fn introduced_in(_: &u32) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add_outbox("mail", &mut self.0);
    }

    fn apply(&mut self, letter: u32, context: &Context) -> Option<String> {
        self.0.push(letter);
        context.caller().map(String::from)
    }

    fn query(&self, (): ()) {}
}

/// Starts n1 and n2 in Paris, and n3 in Ohio. They require client certificates and a login.
async fn start_protected_nodes(directory: &TempDir) -> [RunningMember; 3] {
    let certificates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/system/certificates");
    let tls = TlsOptions {
        cert_file: certificates.join("server.crt"),
        key_file: certificates.join("server.key"),
        trusted_ca_file: certificates.join("ca.pem"),
        client_cert_auth: true,
        ..TlsOptions::default()
    };
    let address = || format!("https://{}", free_address());
    let member = |(name, region): (&str, &str)| Member { region: region.into(), ..Member::new(name, address(), address()) };
    let system = System {
        node_list: true,
        members: [("n1", "paris"), ("n2", "paris"), ("n3", "ohio")].map(member).into(),
        security: Security { client: tls.clone(), peer: TlsOptions { allowed_names: vec!["server".into()], ..tls }, ..Security::default() },
        data_dir: directory.to_path_buf(),
        ..System::default()
    };

    let password_file = directory.join("password");
    std::fs::write(&password_file, "secret").unwrap();
    let node_list = NodeList { root_password_file: Some(password_file), ..NodeList::default() };
    let options = ServeOptions { node_list: Some(node_list), segment_bytes: Some(4 << 20), ..ServeOptions::default() };
    let start = |name| system.member(name).options(options.clone()).machine::<Mailer>("mailer").start();
    let members: [_; 3] = tokio::try_join!(start("n1"), start("n2"), start("n3")).unwrap().into();

    for member in &members {
        wait_for_member(member, Options { login: Some(Login::new("root", "secret")), ..member.client_options("") }).await;
    }
    members
}

pub(crate) async fn wait_until(what: &str, mut is_done: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !is_done().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.expect(what);
}

/// Repeats a request while the directory is not ready for it.
async fn change_directory(member: &RunningMember, request: DirectoryRequest) {
    let send = async || member.directory().send(request.clone()).await.inspect_err(|error| eprintln!("{error}")).is_ok();
    wait_until("the directory accepts the request", send).await;
}

async fn move_namespace(from: &RunningMember, to: &RunningMember) {
    let mut update = NamespaceUpdate::default();
    update.members = Some(vec![to.name().into()]);
    change_directory(from, DirectoryRequest::update_namespace("mail", update)).await;
    wait_until("the namespace moves", async || from.observe("mail").is_none() && to.observe("mail").is_some()).await;
}

fn open_as_root(member: &RunningMember) -> TypedClient<Mailer> {
    TypedClient::open(Options { login: Some(Login::new("root", "secret")), timeout: TIMEOUT, ..member.client_options("mail") }).unwrap()
}

#[tokio::test]
async fn client_and_deliverer_follow_a_protected_namespace_within_its_regions() {
    let directory = TempDir::new("mailer");
    let [first, second, abroad] = &start_protected_nodes(&directory).await;
    let mut namespace = NewNamespace::new("mail");
    namespace.kind = "mailer".into();
    namespace.placement = Placement::Pinned;
    namespace.members = vec![first.name().into()];
    change_directory(first, DirectoryRequest::create_namespace(namespace)).await;

    let client = open_as_root(first);
    let foreign_client = open_as_root(abroad);
    for client in [&client, &foreign_client] {
        wait_until("the namespace serves", async || client.query(concur::Level::Strong, &()).await.is_ok()).await;
    }

    let mut update = NamespaceUpdate::default();
    update.regions = Some(RegionRule::Regions(vec!["paris".into()]));
    change_directory(first, DirectoryRequest::update_namespace("mail", update)).await;
    wait_until("the rule applies", async || foreign_client.query(concur::Level::Strong, &()).await.is_err()).await;
    for client in [foreign_client, open_as_root(abroad)] {
        let error = client.execute(&0).await.unwrap_err().to_string();
        assert!(error.contains("n3 is outside the regions of the namespace `mail`"), "{error}");
    }

    let (sender, mut letters) = mpsc::unbounded_channel();
    let handler = move |effect: Effect<u32>| std::future::ready(sender.send(effect.value).map(|()| None).map_err(Into::into));
    let deliverer = open_as_root(first);
    tokio::spawn(async move { deliverer.deliver("mail", TIMEOUT / 8, handler).await });

    for (letter, from, to) in [(1, first, second), (2, second, first)] {
        move_namespace(from, to).await;
        let reply = client.execute(&letter).await.unwrap();
        assert_eq!(reply.stamp.name, to.name());
        assert_eq!(reply.value.as_deref(), Some("root"));
        wait_until("the effect is delivered", async || letters.recv().await == Some(letter)).await;
    }

    // The second member's certificate admits its client to the first, but names no user.
    let anonymous = TypedClient::<Mailer>::open(Options { timeout: TIMEOUT, ..second.client_options("mail") }).unwrap();
    let error = anonymous.execute(&3).await.unwrap_err();
    assert!(matches!(&error, TypedError::Client(error) if error.is_unauthenticated()), "{error}");
}

#[tokio::test]
#[ignore = "cargo xtask full matrix"]
async fn matrix_five_members_keep_their_clients_when_the_planner_keeps_three_replicas() {
    let directory = TempDir::new("mailer");
    let hosts = [1, 2, 3, 4, 5].map(|number| Member::new(format!("n{number}"), free_address(), free_address()));
    let list = NodeList { nodes: hosts.iter().map(|host| (host.name.clone(), host.peer.clone())).collect(), ..NodeList::default() };
    let starts = hosts.map(|host| {
        let name = host.name.clone();
        let namespaces = vec![Namespace::machine("mail", "mailer"), Namespace::new("orders")];
        let system = System { quorum_size: 1, members: vec![host], namespaces, data_dir: directory.to_path_buf(), ..System::default() };
        let options = ServeOptions { node_list: Some(list.clone()), ..ServeOptions::default() };
        tokio::spawn(system.member(&name).options(options).machine::<Mailer>("mailer").start())
    });
    let mut members = Vec::new();
    for start in starts {
        members.push(start.await.unwrap().unwrap());
    }

    let use_every_member = async || {
        for member in &members {
            let options = |namespace| Options { timeout: TIMEOUT, ..member.client_options(namespace) };
            TypedClient::<Mailer>::open(options("mail")).unwrap().execute(&1).await.unwrap();
            Store::open(options("orders")).unwrap().put("key", "value").await.unwrap();
        }
    };
    let host_count = |namespace| members.iter().filter(|member| member.observe(namespace).is_some()).count();
    wait_until("the planner removes two replicas of each namespace", async || {
        use_every_member().await;
        host_count("mail") == 3 && host_count("orders") == 3
    })
    .await;
    use_every_member().await;
}
