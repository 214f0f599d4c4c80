//! A replicated service with a typed state machine: named counters. `docs/embedding.md` runs, backs up, recovers and upgrades it.
//!
//! cargo run --example counter
//!
//! Without arguments, it runs three members in this process.

use concur::typed::{Context, Machine, Map, Maps};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Add { name: String, amount: u64 },
}

#[derive(Default)]
struct Counter {
    counts: Map<String, u64>,
}

impl Machine for Counter {
    type Command = Command;
    type Reply = u64;
    type Query = String;
    type Answer = u64;

    fn introduced_in(Command::Add { .. }: &Command) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps) {
        maps.add("counts", &mut self.counts);
    }

    fn apply(&mut self, Command::Add { name, amount }: Command, _: &Context) -> u64 {
        let count = self.counts.get(&name).unwrap_or(0).saturating_add(amount);
        self.counts.insert(name, count);
        count
    }

    fn query(&self, name: String) -> u64 {
        self.counts.get(&name).unwrap_or(0)
    }
}

use concur::{Network, RunningMember, System, offline, typed::Typed};
use concur_client::{Level, Options, typed::TypedClient};
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await;
    ExitCode::from(u8::from(result.inspect_err(|error| eprintln!("{error}")).is_err()))
}

async fn run(arguments: &[&str]) -> Result<()> {
    let add = |name: &str, amount| Command::Add { name: name.into(), amount };
    match *arguments {
        ["serve", member] => serve(system()?.node_typed(member).await?).await?,
        ["join", member] => serve(system()?.join_typed(member).await?).await?,
        ["add", name, amount] => println!("{}", client()?.execute(&add(name, amount.parse()?)).await?.value),
        ["get", name] => println!("{}", client()?.query(Level::Strong, &name.into()).await?.value),
        ["recover", member] => {
            let (data_dir, options) = (system()?.data_dir_of(member), offline::RecoveryOptions::default());
            for group in offline::recover_with(&data_dir, concur::find, &options, |_| Typed::<Counter>::default())? {
                println!("recovered from epoch {}, position {}", group.before.epoch.0, group.revision);
            }
        }
        [] => {
            let cluster = System { network: Network::InProcess, ..System::default() }.concur_typed::<Counter>().await?;
            cluster.ready().await?;
            let client = TypedClient::<Counter>::open(Options::in_process(cluster.members()[0].endpoint()))?;
            println!("{}", client.execute(&add("visits", 1)).await?.value);
            cluster.stop().await?;
        }
        _ => return Err("usage: counter [serve MEMBER | join MEMBER | recover MEMBER | add NAME AMOUNT | get NAME]".into()),
    }
    Ok(())
}

fn system() -> Result<System> {
    Ok(System::from_toml(&std::fs::read_to_string("cluster.toml").map_err(|error| format!("cluster.toml: {error}"))?)?)
}

fn client() -> Result<TypedClient<Counter>> {
    Ok(TypedClient::open(Options::new(system()?.members.into_iter().map(|member| member.client)))?)
}

async fn serve(member: RunningMember<Typed<Counter>>) -> Result<()> {
    let mut views = member.observe("default").ok_or("this member does not host `default`")?;
    let mut terminate = signal(SignalKind::terminate())?;
    loop {
        tokio::select! {
            Some(view) = views.next() => println!("{}: {}, leader {:?}", member.name(), view.state, view.leader),
            reason = member.stopped() => return Err(reason.to_string().into()),
            _ = terminate.recv() => return Ok(member.stop().await?),
        }
    }
}

#[test]
fn counter_can_be_replicated() {
    concur_sim::check_state_machine(
        Typed::<Counter>::for_tests,
        |rng| Command::Add { name: rng.below(3).to_string(), amount: rng.below(10) },
        concur::typed::encode_command::<Counter>,
    )
    .unwrap();
}
