//! `concur member …` and `concur strategy switch`: reconfigurations while clients run.
//!
//! The command sends the change to the member that it reaches, which proposes a reconfiguration entry. The entry ends one epoch and begins the
//! next. The command prints the new epoch, and how long that member paused between the two. A new member is a learner at first. The voters
//! promote it in a second epoch once it has caught up, and the command waits for that.
//!
//! Each namespace has its own members. Without `--namespace`, a command about a member covers several of them (`coverage.rs`).

mod coverage;

use crate::exit::{Exit, Failure, Outcome, Tone, say};
use crate::output::Output;
use crate::reach::{Asked, Link, Reach, client, duration, endpoint, wait};
use clap::{Args, Subcommand};
use concur_core::Wire;
use concur_peers::{Change, ChangeError, Configuration, Newcomer, Outcome as Decided, Role};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{ChangeRequest, GroupStatus, StatusRequest};
use coverage::{Coverage, Step};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The interval at which a member is asked for its status.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// Tenths of the timeout that the server gets, so that it answers before the client gives up.
const SERVERS_SHARE: u32 = 9;

/// Add, remove and change members, while clients run
#[derive(Debug, Subcommand)]
pub(crate) enum Member {
    /// Add a member; it votes once it has caught up
    Add(Add),
    /// Remove a member
    Remove(Remove),
    /// Replace a member by a new one; without a new name, rebuild a member whose disk is lost or damaged
    Replace(Replace),
    /// Promote a learner (observer) to a voter
    Promote(Promote),
    /// Set the weight of a member's vote
    Weigh(Weigh),
    /// Transfer the leadership to a member
    MoveLeader(MoveLeader),
    /// Change the addresses of a member
    Move(Move),
}

/// Change the strategy (consensus protocol) of a cluster
#[derive(Debug, Subcommand)]
pub(crate) enum Strategy {
    /// Switch to another strategy, while clients run
    Switch(Switch),
}

/// The flags of every change.
#[derive(Debug, Args)]
struct Common {
    /// Change only this namespace [default: all of the member's; `default` for weights, leaders and strategies]
    #[arg(long, env = "CONCUR_NAMESPACE", default_value = "", hide_default_value = true, value_name = "NAME")]
    namespace: String,
    #[command(flatten)]
    reach: Reach,
    #[command(flatten)]
    output: Output,
}

/// Whether to wait until a new member votes.
#[derive(Debug, Args)]
struct Waiting {
    /// Wait until the new member votes
    #[arg(long, env = "CONCUR_WAIT", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    wait: bool,
    /// How long to wait for that, in seconds or with a unit [default: no limit]
    #[arg(long, env = "CONCUR_WAIT_TIME", value_parser = duration, value_name = "DURATION")]
    wait_time: Option<Duration>,
}

/// The client address and the region of a new member.
#[derive(Debug, Args)]
struct Where {
    /// Its client address
    #[arg(long, env = "CONCUR_CLIENT_URL", value_parser = endpoint, value_name = "URL")]
    client_url: Option<String>,
    /// Its region
    #[arg(long, env = "CONCUR_REGION", default_value = "", hide_default_value = true, value_name = "REGION")]
    region: String,
}

#[derive(Debug, Args)]
pub(crate) struct Add {
    /// Its name
    name: String,
    /// Its peer address
    #[arg(value_parser = endpoint)]
    peer_url: String,
    #[command(flatten)]
    place: Where,
    /// Add it as a learner (observer), which has no vote
    #[arg(long, env = "CONCUR_OBSERVER")]
    observer: bool,
    #[command(flatten)]
    waiting: Waiting,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// The member's name
    name: String,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct Replace {
    /// The member to replace or rebuild
    name: String,
    /// The new member's name
    #[arg(requires = "peer_url")]
    new_name: Option<String>,
    /// The new member's peer address
    #[arg(value_parser = endpoint)]
    peer_url: Option<String>,
    #[command(flatten)]
    place: Where,
    #[command(flatten)]
    waiting: Waiting,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct Promote {
    /// The member's name
    name: String,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct Weigh {
    /// The member's name
    name: String,
    /// The weight of its vote; members have 1 by default
    weight: u64,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct MoveLeader {
    /// The new leader's name
    name: String,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct Move {
    /// The member's name
    name: String,
    /// Its peer address
    #[arg(value_parser = endpoint)]
    peer_url: String,
    /// Its client address [default: unchanged]
    #[arg(long, env = "CONCUR_CLIENT_URL", value_parser = endpoint, value_name = "URL")]
    client_url: Option<String>,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct Switch {
    /// The strategy, one of those that `concur strategies` lists
    name: String,
    #[command(flatten)]
    common: Common,
}

impl Member {
    pub(crate) fn run(self) -> Outcome {
        match self {
            Self::Add(add) => add.run(),
            Self::Remove(Remove { name, common }) => common.change(
                Coverage::Removal(&name),
                |now| Ok(Change::Remove { id: now.find(&name)?.id }),
                format!("{name} is removed"),
                None,
            ),
            Self::Replace(replace) => replace.run(),
            Self::Promote(Promote { name, common }) => {
                let change = |now: &Now| Ok(Change::Promote { id: now.find(&name)?.id, incarnation: 0 });
                common.change(Coverage::Learner(&name), change, format!("{name} votes"), None)
            }
            Self::Weigh(Weigh { name, weight, common }) => {
                let change = |now: &Now| Ok(Change::Weigh { id: now.find(&name)?.id, weight });
                common.change(Coverage::One, change, format!("the vote of {name} has the weight {weight}"), None)
            }
            Self::MoveLeader(MoveLeader { name, common }) => {
                common.change(Coverage::One, |now| Ok(Change::Lead { id: now.find(&name)?.id }), format!("{name} leads"), None)
            }
            Self::Move(Move { name, peer_url, client_url, common }) => {
                let done = format!("{name} is reached at {peer_url}");
                let change = |now: &Now| {
                    let member = now.find(&name)?;
                    let client = client_url.clone().unwrap_or_else(|| member.client.clone());
                    Ok(Change::Move { id: member.id, peer: peer_url.clone(), client })
                };
                common.change(Coverage::Member(&name), change, done, None)
            }
        }
    }
}

impl Strategy {
    pub(crate) fn run(self) -> Outcome {
        match self {
            Self::Switch(Switch { name, common }) => {
                // The cluster may know strategies that this program does not.
                let name = crate::strategies::find(&name).map_or(name, |strategy| strategy.traits.name.to_owned());
                let done = format!("the strategy is {name}");
                common.change(Coverage::One, |_| Ok(Change::Switch { strategy: name.clone() }), done, None)
            }
        }
    }
}

impl Add {
    fn run(self) -> Outcome {
        let Self { name, peer_url, place, observer, waiting, common } = self;
        let newcomer = place.newcomer(&name, peer_url);
        let awaited = (waiting.wait && !observer).then(|| Awaited { name: name.clone(), gone: None, time_max: waiting.wait_time });
        let change = |_: &Now| Ok(Change::Add { newcomer: newcomer.clone(), votes: !observer });
        let done = match (observer, awaited.is_some()) {
            (true, _) => format!("{name} is a learner (observer)"),
            (false, true) => format!("{name} votes"),
            (false, false) => format!("{name} is a member, and votes once it has caught up"),
        };
        common.change(Coverage::Addition { newcomer: &newcomer, votes: !observer }, change, done, awaited)
    }
}

impl Replace {
    fn run(self) -> Outcome {
        let Self { name, new_name, peer_url, place, waiting, common } = self;
        let newcomer = new_name.zip(peer_url).map(|(new_name, peer_url)| place.newcomer(&new_name, peer_url));
        let who = newcomer.as_ref().map_or(&name, |newcomer| &newcomer.name).clone();
        let gone = newcomer.is_some().then(|| name.clone());
        let done = match (&gone, waiting.wait) {
            (Some(_), true) => format!("{who} has replaced {name}"),
            (Some(_), false) => format!("{who} is a member, and replaces {name} once it has caught up"),
            (None, true) => format!("{name} is rebuilt and votes"),
            (None, false) => format!("{name} votes again once it is rebuilt"),
        };
        let awaited = waiting.wait.then_some(Awaited { name: who, gone, time_max: waiting.wait_time });
        let change = |now: &Now| {
            let id = now.find(&name)?.id;
            Ok(match newcomer.clone() {
                Some(newcomer) => Change::Replace { id, newcomer },
                None => Change::Rebuild { id },
            })
        };
        let coverage = newcomer.as_ref().map_or(Coverage::Member(&name), |newcomer| Coverage::Replacement(&name, newcomer));
        common.change(coverage, change, done, awaited)
    }
}

impl Where {
    fn newcomer(self, name: &str, peer: String) -> Newcomer {
        Newcomer { name: name.into(), peer, client: self.client_url.unwrap_or_default(), region: self.region }
    }
}

/// A new member that will vote once it has caught up.
struct Awaited {
    name: String,
    /// The member that it replaces, which is removed by then.
    gone: Option<String>,
    time_max: Option<Duration>,
}

/// The status of a group, from one member.
struct Now {
    group: GroupStatus,
    configuration: Configuration,
}

impl Now {
    fn of(group: GroupStatus) -> Outcome<Self> {
        let configuration = Configuration::from_bytes(&group.configuration);
        let configuration =
            configuration.map_err(|_| Failure::new(Exit::Failure, "the member does not report its membership: upgrade it"))?;
        Ok(Self { group, configuration })
    }

    fn find(&self, name: &str) -> Outcome<&concur_peers::Member> {
        let by_id = || {
            let status = self.group.members.iter().find(|member| format!("{:x}", member.node) == name)?;
            self.configuration.named(&status.name)
        };
        let by_address = || self.configuration.members.iter().find(|member| member.peer == name);
        self.configuration
            .named(name)
            .or_else(by_id)
            .or_else(by_address)
            .ok_or_else(|| refused(&ChangeError::NoMember { who: name.into() }))
    }

    /// How long this member paused before the epoch, if it has reached it.
    fn pause(&self, epoch: u64) -> Option<Duration> {
        let there = self.group.epoch >= epoch && self.group.role != "sealed";
        there.then(|| Duration::from_micros(self.group.passage_us))
    }

    /// Whether another change has removed the member or made it a learner.
    fn gave_up(&self, name: &str) -> bool {
        self.configuration.named(name).is_none_or(|member| member.role == Role::Observer)
    }

    fn is_done(&self, awaited: &Awaited) -> bool {
        let votes = self.configuration.named(&awaited.name).is_some_and(|member| member.role == Role::Voter);
        votes && awaited.gone.as_ref().is_none_or(|gone| self.configuration.named(gone).is_none())
    }
}

/// One namespace, and the members to ask about it.
struct Target {
    namespace: String,
    reach: Reach,
}

/// The result of a change in one namespace.
struct Changed {
    target: Target,
    link: Link,
    decided: Configuration,
    pause: Option<Duration>,
}

impl Common {
    /// Proposes a change in every namespace that it covers, and prints the results.
    fn change(self, coverage: Coverage<'_>, change: impl Fn(&Now) -> Outcome<Change>, done: String, awaited: Option<Awaited>) -> Outcome {
        wait(async move {
            let steps = match self.namespace.as_str() {
                "" => coverage.plan(&self.reach, &change).await?,
                namespace => {
                    let target = Target { namespace: namespace.into(), reach: self.reach.clone() };
                    // A script may follow a command without `--namespace` by one for each further namespace.
                    let is_made = namespace != "default" && coverage.is_made(&target.participant().await?.1);
                    vec![(target, if is_made { Step::Await } else { Step::Propose })]
                }
            };
            // All changes come before any waiting: a node joins only once no namespace counts on its old disk.
            let mut all: Vec<Changed> = Vec::new();
            for (target, step) in steps {
                let namespace = target.namespace.clone();
                all.push(target.propose(step, &change).await.inspect_err(|_| note_unfinished(&all, &namespace))?);
            }
            if let Some(awaited) = &awaited {
                note_waiting(&all, &awaited.name);
                let (began, mut told) = (Instant::now(), String::new());
                for Changed { target, link, decided, pause } in &mut all {
                    (*decided, *pause, *link) = target.awaited(link.clone(), decided, awaited, began, &mut told).await?;
                }
            }
            let mut value = all.last().map_or(Value::Null, |last| last.value(&done));
            value["namespaces"] = all.iter().map(|changed| changed.value(&done)).collect();
            self.output.show(&value, |wide| all.iter().map(|changed| changed.text(&done, all.len() > 1, wide)).collect())
        })
    }
}

fn note_unfinished(changed: &[Changed], failed: &str) {
    if !changed.is_empty() {
        let changed: Vec<&str> = changed.iter().map(|changed| changed.target.namespace.as_str()).collect();
        say(Tone::Note, &format!("changed in {}, but not in {failed}: run the command again to finish", changed.join(", ")));
    }
}

fn note_waiting(all: &[Changed], name: &str) {
    let epoch = all.last().map_or(0, |last| last.decided.epoch.0);
    let has_default = all.iter().any(|changed| changed.target.namespace == "default");
    let restart = if has_default { "" } else { " If it runs without this namespace, restart it." };
    let note = format!(
        "epoch {epoch}: {name} is a member and does not vote yet. If it does not run, start it (concur serve --name {name} \
         --initial-cluster-state existing …).{restart} Waiting until it has caught up; Ctrl-C stops the waiting, not the change"
    );
    say(Tone::Note, &note);
}

impl Changed {
    fn value(&self, done: &str) -> Value {
        json!({
            "namespace": self.target.namespace,
            "done": done,
            "epoch": self.decided.epoch.0,
            "pause_ms": self.pause.map(|pause| pause.as_secs_f64() * 1e3),
            "asked": self.link.endpoint,
            "strategy": self.decided.strategy,
            "members": self.decided.members.iter().map(member_value).collect::<Vec<_>>(),
        })
    }

    fn text(&self, done: &str, is_one_of_several: bool, wide: bool) -> String {
        let Self { target: Target { namespace, .. }, decided, pause, .. } = self;
        let pause = pause.map_or("pause not measured".into(), |pause| format!("{:.1} ms pause", pause.as_secs_f64() * 1e3));
        let namespace = if is_one_of_several || namespace != "default" { format!("   namespace {namespace}") } else { String::new() };
        let mut text = format!("{done}   epoch {}   {pause}{namespace}\n", decided.epoch.0);
        if wide {
            let members: Vec<String> = decided.members.iter().map(|member| format!("{} ({})", member.name, member.role.word())).collect();
            text += &format!("{}: {}\n", decided.strategy, members.join(", "));
        }
        text
    }
}

impl Target {
    async fn propose(self, step: Step, change: &impl Fn(&Now) -> Outcome<Change>) -> Outcome<Changed> {
        let (link, before) = self.participant().await?;
        let decided = match step {
            Step::Propose => decide(&link, &self.namespace, change(&before)?).await?,
            Step::Await => before.configuration,
        };
        let (pause, link) = self.settled(link, decided.epoch.0).await;
        Ok(Changed { target: self, link, decided, pause })
    }

    /// Waits until the member that proposed the change reaches the epoch; returns how long it paused.
    async fn settled(&self, link: Link, epoch: u64) -> (Option<Duration>, Link) {
        let until = Instant::now() + self.reach.timeout;
        while Instant::now() < until {
            if let Ok(now) = now(&link, &self.namespace).await
                && let Some(pause) = now.pause(epoch)
            {
                return (Some(pause), link);
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        (None, link)
    }

    /// Waits until a new member votes. If the member that is asked leaves meanwhile, the command asks another.
    async fn awaited(
        &self,
        mut link: Link,
        decided: &Configuration,
        awaited: &Awaited,
        began: Instant,
        told: &mut String,
    ) -> Outcome<(Configuration, Option<Duration>, Link)> {
        let Awaited { name, time_max, .. } = awaited;
        let mut known: Vec<String> = self.reach.endpoints();
        loop {
            match now(&link, &self.namespace).await {
                Ok(now) if now.is_done(awaited) && now.group.role != "sealed" => {
                    let pause = now.pause(now.configuration.epoch.0);
                    return Ok((now.configuration, pause, link));
                }
                Ok(now) if takes_part(&now) && now.configuration.epoch >= decided.epoch && now.gave_up(name) => {
                    let why = format!("{name} will not vote: another change removed it or made it a learner (observer)");
                    return Err(Failure::new(Exit::Failure, why));
                }
                Ok(now) => {
                    // A removed member learns nothing new.
                    let stuck = !takes_part(&now);
                    known.extend(now.group.members.iter().map(|member| member.client.clone()).filter(|client| !client.is_empty()));
                    tell(&now, name, told);
                    if stuck {
                        link = self.another(&known).await.unwrap_or(link);
                    }
                }
                Err(_) => link = self.another(&known).await.unwrap_or(link),
            }
            if time_max.is_some_and(|time_max| began.elapsed() > time_max) {
                return Err(Failure::new(
                    Exit::Unreachable,
                    format!(
                        "{name} does not vote yet. The change goes on, and it votes once it has caught up: see `concur members --namespace {}`",
                        self.namespace
                    ),
                ));
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// A connection to a voter with its status; to any member that answers, if no voter does.
    async fn participant(&self) -> Outcome<(Link, Now)> {
        let first = self.reach.connect().await?;
        match now(&first, &self.namespace).await {
            Ok(now) if takes_part(&now) => return Ok((first, now)),
            Err(failure) if self.reach.endpoints().len() == 1 => return Err(failure),
            _ => {}
        }
        let link = self.another(&self.reach.endpoints()).await.unwrap_or(first);
        let now = now(&link, &self.namespace).await?;
        Ok((link, now))
    }

    /// A connection to another voter.
    async fn another(&self, known: &[String]) -> Option<Link> {
        for endpoint in known {
            let Ok(link) = self.reach.connect_to(endpoint).await else { continue };
            if now(&link, &self.namespace).await.is_ok_and(|now| takes_part(&now)) {
                return Some(link);
            }
        }
        None
    }
}

/// Prints the progress of a new member when it changes.
fn tell(now: &Now, name: &str, told: &mut String) {
    let Some(status) = now.group.members.iter().find(|member| member.name == name && member.heard) else { return };
    let said = match status.lag {
        Some(_) => format!("{name} is catching up"),
        None => format!("{name} is connected"),
    };
    if *told != said {
        say(Tone::Note, &said);
        *told = said;
    }
}

/// Whether a member votes, so that it knows the current configuration and can propose a change.
fn takes_part(now: &Now) -> bool {
    now.group.role == "voter" || now.group.role == "sealed"
}

/// The status of a namespace, from this member.
async fn now(link: &Link, namespace: &str) -> Outcome<Now> {
    let mut client = client!(ConcurClient, link);
    let reply = link.answer(Asked::Read, client.status(StatusRequest {})).await?;
    let node = reply.name;
    let group = reply.groups.into_iter().find(|group| group.namespace == namespace);
    let group = group.ok_or_else(|| {
        Failure::new(Exit::Invalid, format!("{node} has no namespace `{namespace}`: name a member that has it with --endpoints"))
    })?;
    Now::of(group)
}

async fn decide(link: &Link, namespace: &str, change: Change) -> Outcome<Configuration> {
    let deadline_ms = u32::try_from((link.timeout * SERVERS_SHARE / 10).as_millis()).unwrap_or(u32::MAX);
    let request = ChangeRequest { namespace: namespace.into(), change: change.to_bytes(), deadline_ms };
    let mut client = client!(ConcurClient, link);
    let reply = link.answer(Asked::Write, client.change(request)).await?;
    match Decided::from_bytes(&reply.outcome) {
        Ok(Decided::Done(configuration)) => Ok(configuration),
        Ok(Decided::Refused(error)) => Err(refused(&error)),
        Err(_) => Err(Failure::new(Exit::Failure, "this program cannot read the member's answer: upgrade the older of the two")),
    }
}

fn refused(error: &ChangeError) -> Failure {
    let exit = match error {
        ChangeError::NoQuorum { .. } => Exit::NoQuorum,
        ChangeError::NoMember { .. }
        | ChangeError::BadText { .. }
        | ChangeError::BadWeight { .. }
        | ChangeError::NoStrategy { .. }
        | ChangeError::Weights { .. } => Exit::Invalid,
        _ => Exit::Failure,
    };
    Failure::new(exit, error.to_string())
}

fn member_value(member: &concur_peers::Member) -> Value {
    json!({
        "name": member.name,
        "role": member.role.word(),
        "weight": member.weight,
        "peer": member.peer,
        "client": member.client,
        "region": member.region,
    })
}
