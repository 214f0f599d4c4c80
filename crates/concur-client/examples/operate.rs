//! Operates a protected cluster without the command line: logs in, adds a member, saves a snapshot and gets advice.
//!
//! cargo run -p concur-client --example operate
//!
//! Your own program needs `concur-client` with the feature `admin`, and `concur-lab` for the advice.

use concur::{Fanout, Member, Network, PeerManagement, System, Transport};
use concur_client::admin::{Admin, Newcomer, Reconfiguration, ReconfigureOptions, SnapshotOptions};
use concur_client::{Login, Options};
use concur_lab::advice::{Scope, advise};
use std::net::TcpListener;
use std::time::Duration;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    // A cluster to operate. It has one member, which runs in this process.
    let (directory, [n1, n2]) = (tempfile::tempdir()?, members_on_free_ports()?);
    let system = System {
        quorum_size: 1,
        members: vec![n1.clone()],
        network: Network::Stream { protocol: Transport::Tcp, volume: Fanout::Broadcast },
        peer_management: PeerManagement::Dynamic,
        data_dir: directory.path().into(),
        ..System::default()
    };
    let cluster = system.concur().await?;
    cluster.ready().await?;
    let options = Options { timeout: Duration::from_secs(30), ..Options::new([&n1.client]) };
    protect(&Admin::open(options.clone())?).await?;

    // Log in.
    let admin = Admin::open(Options { login: Some(Login::new("root", "secret")), ..options })?;
    let revision = admin.store("default").await?.put("greeting", "hello").await?.revision;

    // Add a learner, and start it. `AddVoter` would wait until the new member runs and has caught up.
    let newcomer = Newcomer { name: n2.name.clone(), peer: n2.peer.clone(), client: n2.client.clone(), ..Newcomer::default() };
    admin.reconfigure(&Reconfiguration::AddLearner(newcomer), &ReconfigureOptions::default()).await?;
    let learner = System { members: vec![n1, n2], ..system }.join("n2").await?;
    let members = admin.members("default").await?.members;
    members.iter().for_each(|member| println!("{}: {}", member.name, member.role));
    assert_eq!(members.len(), 2);

    // Save a snapshot.
    let saved = admin.save_snapshot(directory.path().join("default.snapshot"), &SnapshotOptions::default()).await?;
    println!("saved {} bytes", saved.size_bytes);
    assert_eq!(saved.info.revision(), revision.0);

    // Get advice. A cluster needs more traffic than this before a change is recommended.
    let measurements = admin.measure(Duration::from_secs(60), Some("default")).await?;
    println!("{}", advise(&measurements, Scope::default()).namespaces.first().ok_or("no member has responded")?.summary);

    learner.stop().await?;
    Ok(cluster.stop().await?)
}

/// Adds `root` to the primary namespace, and enables authentication.
async fn protect(admin: &Admin) -> Result {
    let users = admin.users(None);
    users.add_user("root", Some("secret")).await?;
    users.grant_role("root", "root").await?;
    users.enable_auth().await?;
    Ok(())
}

fn members_on_free_ports() -> Result<[Member; 2]> {
    let listeners = (0..4).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<std::io::Result<Vec<_>>>()?;
    let address = |index: usize| listeners[index].local_addr().map(|address| address.to_string());
    Ok([Member::new("n1", address(0)?, address(1)?), Member::new("n2", address(2)?, address(3)?)])
}
