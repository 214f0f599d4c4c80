//! The second release of the example scheduler. It embeds one member until SIGTERM or the member's removal, or acts as a client.

use concur::System;
use concur::typed::{Context, Machine, Maps};
use concur_client::tls::{Dialer, TlsOptions};
use concur_client::typed::TypedClient;
use concur_client::{Level, Login, MemberClients, Options};
use scheduler::{Command, Job, Result, Scheduler, call_webhook};
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Trims new tasks, once every member does.
#[derive(Default)]
struct TrimmingScheduler(Scheduler);

impl Machine for TrimmingScheduler {
    type Command = Command;
    type Reply = Option<Job>;
    type Query = ();
    type Answer = <Scheduler as Machine>::Answer;
    const VERSION: u32 = 2;

    fn introduced_in(command: &Command) -> u32 {
        Scheduler::introduced_in(command)
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        self.0.maps(maps);
    }

    fn apply(&mut self, command: Command, context: &Context) -> Option<Job> {
        match command {
            Command::Submit { task } if context.version >= 2 => self.0.apply(Command::Submit { task: task.trim().into() }, context),
            command => self.0.apply(command, context),
        }
    }

    fn query(&self, (): ()) -> Self::Answer {
        self.0.query(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    ExitCode::FAILURE
}

async fn run() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["submit", task] => drop(client()?.execute(&Command::Submit { task: task.into() }).await?),
        ["list"] => {
            let (jobs, cursor) = client()?.query(Level::Strong, &()).await?.value;
            println!("{}", serde_json::json!({ "jobs": jobs, "cursor": cursor }));
        }
        [directory, name, ref flags @ ..] => serve(directory, name, flags).await?,
        _ => return Err("usage: embedded-member DIRECTORY NAME [--join | --webhook ADDRESS] | submit TASK | list".into()),
    }
    Ok(())
}

/// Reads the same variables as `concur`.
fn client() -> Result<TypedClient<Scheduler>> {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let mut options = Options { namespace: "jobs".into(), ..Options::new(variable("CONCUR_ENDPOINTS").split(',')) };
    options.login = variable("CONCUR_USER").split_once(':').map(|(name, password)| Login::new(name, password));
    if let Ok(file) = std::env::var("CONCUR_CACERT") {
        options.dialer = Dialer::new(TlsOptions { trusted_ca_file: file.into(), ..TlsOptions::default() }, Default::default(), false)?;
        options.endpoints.iter_mut().for_each(|endpoint| endpoint.insert_str(0, "https://"));
    }
    Ok(TypedClient::open(options)?)
}

async fn serve(directory: &str, name: &str, flags: &[&str]) -> Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    std::env::set_current_dir(directory)?;
    let system = System::from_toml(&std::fs::read_to_string("cluster.toml")?)?;

    let builder = system.member(name).machine::<TrimmingScheduler>("scheduler");
    let member = match flags {
        [] | ["--webhook", _] => builder.start().await?,
        ["--join"] => builder.join().start().await?,
        _ => return Err(format!("unknown flags: {flags:?}").into()),
    };

    let jobs = member.client::<Scheduler>("jobs")?;
    let delivery = async {
        let webhook = flags.get(1)?.to_string();
        Some(jobs.deliver("results", Duration::from_secs(5), move |effect| call_webhook(webhook.clone(), effect)).await)
    };
    let mut termination = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = termination.recv() => {}
        reason = member.stopped() => eprintln!("{reason}"),
        Some(error) = delivery => return Err(error.into()),
    }
    Ok(member.stop().await?)
}
