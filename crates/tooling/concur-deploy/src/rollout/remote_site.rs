//! [`RemoteSite`] performs a rollout's I/O: it reaches the machines through ssh, and the cluster through the deployment's client profile.

use super::RolloutOptions;
use super::consent::{Consent, Risk};
use super::executor::Site;
use super::faults::{Fault, find_faults};
use super::outages::explain_loss;
use super::ssh::{LockSession, Output, Ssh};
use super::survey::{ClusterState, DepartedMachine, Machine, Survey, ssh_host};
use crate::certificates::NodeIdentity;
use crate::error::Evidence;
use crate::protected_system::host_of;
use crate::rotation::readiness::find_stale_files;
use crate::{Bundle, BundleKind, Deployment, Error, ErrorKind, InstallReport, files};
use concur::apply::{self, Plan};
use concur_client::admin::{self, Admin, ApplyOptions, Notice};
use concur_client::directory::{DirectoryRequest, NodeState, NodeView};
use concur_directory::RequestInternals;
use concur_proto::concur::admin::v1::Certificate;
use concur_tls::{ConnectCause, ConnectFailure};
use futures_util::{StreamExt, stream};
use std::cell::RefCell;
use std::time::{Duration, Instant, SystemTime};

const PREVIEW: &[&str] = &["concur", "bundle", "install", "-", "--dry-run", "-o", "json"];
const INSTALL: &[&str] = &["concur", "bundle", "install", "-", "-o", "json"];
const START: &[&str] = &["concur", "bundle", "install", "-", "--start", "-o", "json"];
const STOP: &[&str] = &["systemctl", "disable", "--now", "concur"];

/// The exit codes of the installer.
const INVALID_INPUT: i32 = 3;
const NOT_READY: i32 = 5;

/// A jump host's sshd begins to drop connections once ten are logging in.
const SURVEY_CONNECTIONS_MAX: usize = 8;
/// The default time for a wait that moves no data.
const SHORT_WAIT: Duration = Duration::from_secs(120);
const LONG_WAIT: Duration = Duration::from_secs(600);
/// How long a voter may take to catch up before a restart counts as an outage.
const CATCH_UP_WAIT: Duration = Duration::from_secs(20);
/// The same in election timeouts, for a namespace that must elect a leader before it serves again.
const ELECTION_TIMEOUTS_MAX: u32 = 5;
/// A wait is mentioned once it has lasted this long, and again at this interval.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct RemoteSite<'a> {
    pub(super) deployment: &'a Deployment,
    ssh: Ssh,
    wait_time: Option<Duration>,
    listener: fn(Notice<'_>),
    locks: RefCell<Vec<LockSession>>,
    /// The endpoints that members had at the last survey, and will leave at their next start. The profile may lack them already.
    former_endpoints: RefCell<Vec<String>>,
}

/// Releases the machines' locks when it is dropped.
pub(super) struct MachineLocks<'a>(&'a RefCell<Vec<LockSession>>);

impl Site for RemoteSite<'_> {
    async fn survey(&self) -> Result<Survey, Error> {
        let survey = self.survey_once().await?;
        let former_endpoints = Vec::from_iter(survey.members.iter().filter_map(|machine| machine.report.former_endpoint.clone()));
        let has_news = former_endpoints.iter().any(|endpoint| !self.former_endpoints.borrow().contains(endpoint));
        self.former_endpoints.replace(former_endpoints);
        if has_news && survey.cluster.is_err() { self.survey_once().await } else { Ok(survey) }
    }

    fn prepare_directory(&self) -> Result<(), Error> {
        if let Some(warning) = self.deployment.restore_ca_file()? {
            (self.listener)(Notice::Warning(&warning));
        }
        self.deployment.add_profile_certificate()
    }

    fn move_endpoint(&self, node: &NodeIdentity, former_endpoint: Option<&str>) -> Result<(), Error> {
        self.deployment.move_endpoint(&node.name, former_endpoint)
    }

    fn update_directory(&self, survey: &Survey) -> Result<(), Error> {
        let Ok(cluster) = &survey.cluster else { return Ok(()) };
        self.deployment.update_profile()?;
        for node in self.deployment.former_nodes()? {
            if cluster.view.node(&node.name).is_none_or(|listed| listed.state == NodeState::Leaving) {
                self.deployment.forget_node(&node)?;
            }
        }
        Ok(())
    }

    async fn install(&self, node: &NodeIdentity) -> Result<(), Error> {
        self.check_locks()?;
        let bundle = self.derive_bundle(node, &BundleKind::Join)?;
        read_report(node, self.send(node, &bundle, INSTALL, self.deadline(SHORT_WAIT)).await?).map(drop)
    }

    async fn start(&self, node: &NodeIdentity, kind: &BundleKind) -> Result<(), Error> {
        let bundle = self.derive_bundle(node, kind)?;
        let deadline = self.deadline(LONG_WAIT);
        let advice = format!("`concur status` and `journalctl -u concur` on {} show what the node waits for", ssh_host(node));
        loop {
            self.check_locks()?;

            // The installer gives up after two minutes. Repeating it restarts nothing, and waits again.
            let output = self.send(node, &bundle, START, deadline).await.map_err(|error| error.with_advice(&advice))?;
            if output.code != NOT_READY {
                return read_report(node, output).map(drop);
            }
            if Instant::now() + POLL_INTERVAL >= deadline {
                return Err(Error::unreachable(format!("{} is not ready in time. {advice}", node.name)));
            }
            self.note(&format!("{} is not ready yet; {advice}", node.name));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn stop(&self, node: &NodeIdentity) -> Result<(), Error> {
        self.check_locks()?;
        let output = self.ssh.run(ssh_host(node), STOP, Vec::new(), self.deadline(SHORT_WAIT)).await?;
        if output.code == 0 { Ok(()) } else { Err(Error::failed(format!("cannot stop {}: {}", node.name, output.reason))) }
    }

    /// The cluster would remove the stopped node by itself, but only after a minute.
    async fn remove(&self, node: &NodeIdentity) -> Result<(), Error> {
        let name = &node.name;
        self.poll(SHORT_WAIT, async || {
            let admin = self.admin()?;
            let view = admin.list().await.map_err(classify)?;
            match view.node(name) {
                None => return Ok(()),
                Some(listed) if listed.state == NodeState::Leaving => {}
                // It still observes the primary namespace, so the request needs force.
                Some(_) if view.has_handed_over(name) => {
                    drop(admin.send(DirectoryRequest::remove_node(name, true).reviewed()).await.map_err(classify)?)
                }
                Some(_) => return Err(Error::unreachable(format!("{name} has not handed over its votes and namespaces"))),
            }
            Err(Error::unreachable(format!("the cluster has not removed {name} yet")))
        })
        .await?;
        self.deployment.forget_node(node)
    }

    async fn await_nodes(&self, names: &[String]) -> Result<(), Error> {
        let check = async || {
            let view = self.observe().await?.view;
            let is_up = |name: &str| view.node(name).is_some_and(|node| node.has_joined && node.is_reachable);
            match names.iter().find(|name| !is_up(name)) {
                Some(name) => Err(Error::unreachable(format!("{name} has not joined the cluster; its log says why"))),
                None => Ok(()),
            }
        };
        self.poll(if names.is_empty() { SHORT_WAIT } else { LONG_WAIT }, check).await
    }

    async fn await_certificates(&self, survey: &Survey) -> Result<(), Error> {
        self.poll(SHORT_WAIT, async || {
            let nodes = self.admin()?.certificates().await.map_err(classify)?;
            // A machine that still differs is part of the verdict, and is not worth a wait.
            for Machine { node, report } in survey.members.iter().filter(|machine| !machine.report.changed) {
                let name = &node.name;
                let Some(loaded) = nodes.iter().find(|loaded| loaded.name == *name && loaded.has_reported) else {
                    return Err(Error::unreachable(format!("{name} has not reported its certificates")));
                };
                let is_installed = |certificate: &Certificate| certificate.fingerprint == report.certificate_fingerprint;
                if let Some(reason) = find_stale_files(self.deployment, loaded, is_installed)? {
                    return Err(Error::unreachable(format!("{name} has not loaded its bundle: {reason}")));
                }
            }
            Ok(())
        })
        .await
    }

    async fn find_outages(&self, name: &str, allowed: &[Consent]) -> Result<Vec<Risk>, Error> {
        let brief_deadline = self.deadline(CATCH_UP_WAIT).min(Instant::now() + CATCH_UP_WAIT);
        let promotion_deadline = self.deadline(LONG_WAIT);
        let mut next_note = Instant::now();
        loop {
            let observe = async || {
                let admin = self.admin()?;
                Ok((admin.list().await.map_err(classify)?, admin.quorum_losses(name).await.map_err(classify)?))
            };
            let (view, losses) = self.poll(SHORT_WAIT, observe).await?;
            let mut outages = Vec::from_iter(losses.into_iter().map(|loss| explain_loss(loss, &view)));
            outages.retain(|outage| !allowed.contains(&outage.risk.consent));

            // A voter that has returned may be held down for minutes, and then gets its vote without an operator.
            let deadline = if outages.iter().all(|outage| outage.awaits_promotion) { promotion_deadline } else { brief_deadline };
            if outages.is_empty() || Instant::now() >= deadline {
                return Ok(outages.into_iter().map(|outage| outage.risk).collect());
            }
            if Instant::now() >= next_note {
                self.note(&format!("waiting before {name} restarts: {}", outages[0].risk.reason));
                next_note = Instant::now() + NOTE_INTERVAL;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn find_faults(&self, is_tolerated: impl Fn(&Fault) -> bool) -> Result<Vec<Fault>, Error> {
        let wait = CATCH_UP_WAIT.max(self.deployment.system().timeouts.election * ELECTION_TIMEOUTS_MAX);
        let deadline = self.deadline(wait).min(Instant::now() + wait);
        let mut next_note = Instant::now() + NOTE_INTERVAL;
        loop {
            let status = self.poll(SHORT_WAIT, async || self.admin()?.status().await.map_err(classify)).await?;
            let faults = find_faults(&status.health.findings, |node| self.deployment.is_member(node));
            let Some(fault) = faults.iter().find(|fault| !is_tolerated(fault)).filter(|_| Instant::now() < deadline) else {
                return Ok(faults);
            };
            if Instant::now() >= next_note {
                self.note(&format!("waiting: {}", fault.text));
                next_note = Instant::now() + NOTE_INTERVAL;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn plan_apply(&self) -> Result<Plan, Error> {
        let system = self.deployment.system();
        let observed = self.admin()?.with_listener(self.listener).observe_when_ready(system, self.wait_time).await?;
        Ok(concur::apply::plan(system, &observed).map_err(admin::Error::from)?)
    }

    async fn apply(&self, plan: &Plan, allow: Vec<apply::Consent>) -> Result<(), Error> {
        self.check_locks()?;
        let options = ApplyOptions { allow, wait_time: Some(self.wait_time.unwrap_or(LONG_WAIT)) };
        self.admin()?.with_listener(self.listener).apply_plan(plan, &options).await?;
        Ok(())
    }

    fn note(&self, message: &str) {
        (self.listener)(Notice::Note(message));
    }
}

impl<'a> RemoteSite<'a> {
    pub(super) fn new(deployment: &'a Deployment, options: &RolloutOptions, listener: fn(Notice<'_>)) -> Result<Self, Error> {
        let ssh = Ssh::new(&options.ssh_command, &options.ssh_user)?;
        Ok(Self {
            deployment,
            ssh,
            wait_time: options.wait_time,
            listener,
            locks: RefCell::default(),
            former_endpoints: RefCell::default(),
        })
    }

    /// Locks every member's machine. They are taken in the order of their names, so that one of two rollouts gets them all.
    pub(super) async fn lock_machines(&self) -> Result<MachineLocks<'_>, Error> {
        let mut members = self.deployment.nodes();
        members.sort_by(|first, second| first.name.cmp(&second.name));

        let mut sessions = Vec::new();
        for node in &members {
            let session = self.ssh.hold_lock(ssh_host(node), &sessions, self.deadline(SHORT_WAIT)).await;
            sessions.push(session.map_err(advise_on_unreachable_machine)?);
        }
        self.locks.replace(sessions);
        Ok(MachineLocks(&self.locks))
    }

    fn check_locks(&self) -> Result<(), Error> {
        self.locks.borrow_mut().iter_mut().try_for_each(|session| session.check(SystemTime::now()))
    }

    async fn survey_once(&self) -> Result<Survey, Error> {
        let cluster = match self.observe().await {
            Err(error) if error.kind() != ErrorKind::Unreachable => return Err(error),
            cluster => cluster,
        };

        let members = self.deployment.nodes();
        let is_departed = |listed: &&NodeView| listed.state != NodeState::Leaving && members.iter().all(|node| node.name != listed.name);
        let departed = Vec::from_iter(cluster.iter().flat_map(|cluster| &cluster.view.nodes).filter(is_departed).map(identity_of));

        let previews = stream::iter(members.iter().chain(&departed)).map(|node| self.preview(node));
        let mut reports: Vec<_> = previews.buffered(SURVEY_CONNECTIONS_MAX).collect().await;
        let departed_reports = reports.split_off(members.len());
        let reports = Error::collect(reports).map_err(advise_on_unreachable_machine)?;

        Ok(Survey {
            members: members.into_iter().zip(reports).map(|(node, report)| Machine { node, report }).collect(),
            departed: departed.into_iter().zip(departed_reports).map(|(node, report)| DepartedMachine { node, report }).collect(),
            cluster,
        })
    }

    /// A new client, because an earlier one may be tied to a node that has restarted.
    fn admin(&self) -> Result<Admin, Error> {
        let mut options = self.deployment.client_options()?;
        for endpoint in self.former_endpoints.borrow().iter() {
            if !options.endpoints.contains(endpoint) {
                options.endpoints.push(endpoint.clone());
            }
        }
        Ok(Admin::open(options)?)
    }

    /// Warns if this stores a member's certificate. A pipeline that discards it would issue another one in every run.
    fn derive_bundle(&self, node: &NodeIdentity, kind: &BundleKind) -> Result<Bundle, Error> {
        let path = self.deployment.certificates().node_path(node)?;
        let stored = files::read_bounded(&path).ok();
        let bundle = self.deployment.derive_bundle(node, kind)?;

        if self.deployment.is_member(&node.name) && files::read_bounded(&path).ok() != stored {
            (self.listener)(Notice::Warning(&format!(
                "{} is new, so back up `secrets` again. A checkout without that file would give {} yet another certificate",
                path.display(),
                node.name
            )));
        }
        Ok(bundle)
    }

    /// Its error is [`ErrorKind::Unreachable`] if starting nodes, installing certificates or waiting may help.
    async fn observe(&self) -> Result<ClusterState, Error> {
        let observed = Box::pin(self.admin()?.observe()).await.map_err(classify)?;
        if let Some(reason) = observed.view.directory_outage() {
            return Err(Error::unreachable(reason).with_evidence(Evidence::Outage));
        }

        match concur::apply::plan(self.deployment.system(), &observed) {
            Ok(apply) => Ok(ClusterState { view: observed.view, used_bytes: observed.used_bytes, apply }),
            Err(apply::Error::NotReady(reason)) => Err(Error::unreachable(reason)),
            Err(error) => Err(Error::from(admin::Error::from(error)).with_context("the file cannot be applied to this cluster")),
        }
    }

    async fn preview(&self, node: &NodeIdentity) -> Result<InstallReport, Error> {
        let bundle = self.deployment.preview_bundle(node, &BundleKind::Join)?;
        let mut report = read_report(node, self.send(node, &bundle, PREVIEW, self.deadline(SHORT_WAIT)).await?)?;
        if self.deployment.is_member(&node.name) && !self.deployment.certificates().has_usable_certificate(node) {
            report.warnings.push(format!("{} gets a new certificate, because this copy of `secrets` has no usable one", node.name));
        }
        Ok(report)
    }

    async fn send(&self, node: &NodeIdentity, bundle: &Bundle, words: &[&'static str], deadline: Instant) -> Result<Output, Error> {
        let bytes = bundle.encode().map_err(|error| Error::failed(format!("cannot encode the bundle of {}: {error}", node.name)))?;
        self.ssh.run(ssh_host(node), words, bytes, deadline).await
    }

    fn deadline(&self, default: Duration) -> Instant {
        // An instant cannot hold every duration.
        Instant::now() + self.wait_time.unwrap_or(default).min(Duration::from_secs(u32::MAX.into()))
    }

    /// Repeats a check while its error is [`ErrorKind::Unreachable`].
    async fn poll<T>(&self, default_wait: Duration, check: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
        let deadline = self.deadline(default_wait);
        let mut next_note = Instant::now() + NOTE_INTERVAL;
        loop {
            let error = match Box::pin(check()).await {
                Err(error) if error.kind() == ErrorKind::Unreachable => error,
                result => return result,
            };
            if Instant::now() >= deadline {
                return Err(error.with_context("--wait-time has passed"));
            }
            if Instant::now() >= next_note {
                self.note(&format!("waiting: {error}"));
                next_note = Instant::now() + NOTE_INTERVAL;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for MachineLocks<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().clear();
    }
}

fn advise_on_unreachable_machine(error: Error) -> Error {
    if error.kind() != ErrorKind::Unreachable {
        return error;
    }
    error.with_advice(
        "A rollout needs ssh to every member, without a prompt. If a machine is lost, replace it, or remove it with `concur recover` and \
         from the file. To change only the other nodes, use `concur bundle create`",
    )
}

/// Reads the installer's answer.
pub(super) fn read_report(node: &NodeIdentity, output: Output) -> Result<InstallReport, Error> {
    let name = &node.name;
    let host = ssh_host(node);
    match output.code {
        0 => {}
        INVALID_INPUT => return Err(Error::invalid(format!("{host} refuses the bundle of {name}: {}", output.reason))),
        _ => return Err(Error::failed(format!("the installer has failed on {host}: {}", output.reason))),
    }

    // A login script may print before and after the installer, even on the same line.
    let read_at = |start: usize| serde_json::Deserializer::from_str(&output.stdout[start..]).into_iter::<InstallReport>().next()?.ok();
    let mut reports = output.stdout.rmatch_indices('{').filter_map(|(start, _)| read_at(start));
    reports.find(|report| report.node == *name).ok_or_else(|| {
        Error::failed(format!("{host} has sent no report about {name}: {}", output.reason))
            .with_advice("Check that --ssh passes on the command's output, and that the login runs the command")
    })
}

/// Treats the faults that a rollout can outlast or repair, such as expired certificates, as an unreachable cluster.
fn classify(error: admin::Error) -> Error {
    if !error.is_transient() && !error.has_found_tls_fault() {
        return error.into();
    }

    let evidence = match error.downcast_ref::<ConnectFailure>().map(|failure| failure.cause) {
        Some(ConnectCause::Starting) => Evidence::Outage,
        _ if error.kind() == admin::ErrorKind::NoQuorum => Evidence::Outage,
        _ if error.has_found_tls_fault() => Evidence::Unknown,
        Some(_) => Evidence::NoAnswer,
        None => Evidence::Unknown,
    };
    Error::unreachable(error.to_string()).with_evidence(evidence)
}

fn identity_of(listed: &NodeView) -> NodeIdentity {
    let addresses = [&listed.peer, &listed.client].into_iter().filter(|address| !address.is_empty());
    let mut hosts = Vec::from_iter(addresses.map(|address| host_of(address).trim_end_matches('.').to_owned()));
    hosts.dedup();
    NodeIdentity { name: listed.name.clone(), hosts }
}
