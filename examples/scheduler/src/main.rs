//! Runs a member of the scheduler, or sends it a request. Both read `cluster.toml` in the working directory.

use concur::System;
use concur::typed::JsonRoutes;
use concur_client::typed::{TypedClient, TypedError};
use concur_client::{Level, Login, MemberClients, Options};
use scheduler::{Command, Job, Result, Scheduler, call_webhook};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const USAGE: &str = "usage: scheduler serve MEMBER WEBHOOK | submit TASK | claim SECONDS | finish ID CLAIM | watch";

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    if let Err(error) = run(&Vec::from_iter(arguments.iter().map(String::as_str))).await {
        eprintln!("{error}");
        std::process::exit(1);
    }
}

async fn run(arguments: &[&str]) -> Result<()> {
    let system = System::from_toml(&std::fs::read_to_string("cluster.toml").map_err(|error| format!("cluster.toml: {error}"))?)?;
    if let ["serve", name, webhook] = *arguments {
        return serve(&system, name, webhook).await;
    }

    let endpoints = system.members.iter().map(|member| &member.client);
    let options = Options { namespace: "jobs".into(), login: login(), timeout: Duration::from_secs(30), ..Options::new(endpoints) };
    let jobs = TypedClient::<Scheduler>::open(options)?;

    let command = match *arguments {
        ["watch"] => return watch(&jobs).await,
        ["submit", task] => Command::Submit { task: task.into() },
        ["claim", seconds] => Command::Claim { timeout_s: seconds.parse()? },
        ["finish", id, claim] => Command::Finish { id: id.parse()?, claim: claim.into() },
        _ => return Err(USAGE.into()),
    };
    print_job(jobs.execute(&command).await?.value.ok_or("no job is in that state")?);
    Ok(())
}

fn login() -> Option<Login> {
    let user = std::env::var("CONCUR_USER").ok()?;
    user.split_once(':').map(|(name, password)| Login::new(name, password))
}

async fn serve(system: &System, name: &str, webhook: &str) -> Result<()> {
    let routes = JsonRoutes::<Scheduler>::new().events::<Job>("changes");
    let member = system.member(name).machine_with_json("scheduler", routes).start().await?;

    let jobs = TypedClient::<Scheduler>::open(Options { login: login(), ..member.client_options("jobs") })?;
    let delivery = async {
        // A missing permission or namespace must not stop the member.
        loop {
            let webhook = webhook.to_owned();
            let error = jobs.deliver("results", Duration::from_secs(5), move |effect| call_webhook(webhook.clone(), effect)).await;
            eprintln!("cannot deliver results: {error}");
            tokio::time::sleep(Duration::from_secs(5)).await;
        }
    };

    let mut termination = signal(SignalKind::terminate())?;
    tokio::select! {
        never = delivery => never,
        reason = member.stopped() => Err(reason.to_string().into()),
        _ = termination.recv() => Ok(member.stop().await?),
    }
}

async fn watch(jobs: &TypedClient<Scheduler>) -> Result<()> {
    let (current_jobs, cursor) = jobs.query(Level::Strong, &()).await?.value;
    current_jobs.into_iter().for_each(print_job);

    let mut changes = jobs.subscribe("changes", Some(cursor)).await?;
    loop {
        match changes.next().await {
            Err(TypedError::Client(error)) if error.is_transient() => tokio::time::sleep(Duration::from_secs(1)).await,
            change => print_job(change?),
        }
    }
}

fn print_job(Job { id, task, attempt, claim, state }: Job) {
    println!("job {id} attempt {attempt} {state:?} {task} {claim}");
}
