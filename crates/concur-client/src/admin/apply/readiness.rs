//! Waits until a cluster that has just been started, grown or upgraded can take changes.

use super::progress::PollTimer;
use crate::admin::connection::connect_errors::{describe_outage, is_new_reason};
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::directory::{ClusterView, NodeState};
use crate::error::Failure;
use concur::System;
use concur::apply::Observed;
use concur_peers::APPLY_LEVEL;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long a cluster may take to start, unless the caller sets a wait time.
const START_TIMEOUT: Duration = Duration::from_secs(60);

impl Admin {
    /// Like [`observe`](Self::observe), but first waits until the cluster responds, has a quorum, and has raised its feature level. That may
    /// take `wait_time`, or else one minute. For the first half of that time, and at most 30 seconds, it also waits for nodes
    /// that have not joined, and for the end of whatever blocks the plan for `desired`.
    ///
    /// # Errors
    ///
    /// As for [`observe`](Self::observe). [`Unreachable`](crate::admin::ErrorKind::Unreachable) if the time passes.
    pub async fn observe_when_ready(&self, desired: &System, wait_time: Option<Duration>) -> Result<Observed> {
        let wait_time = wait_time.unwrap_or(START_TIMEOUT);
        let patient_until = Instant::now() + wait_time.min(START_TIMEOUT) / 2;
        let mut reason = Failure::from("it has not responded");

        let wait = Box::pin(self.await_readiness(desired, patient_until, &mut reason));
        match tokio::time::timeout(wait_time, wait).await {
            Ok(result) => result,
            Err(_) => {
                Err(Error::unreachable(format!("nothing was changed, because the cluster is not ready after {wait_time:?}: {reason}"))
                    .with_cause(reason.cause()))
            }
        }
    }

    /// Keeps the latest reason for waiting in `last_reason`.
    async fn await_readiness(&self, desired: &System, patient_until: Instant, last_reason: &mut Failure) -> Result<Observed> {
        let mut timer = PollTimer::default();
        loop {
            let is_patient = Instant::now() < patient_until;
            let reason = match self.check_readiness(desired, is_patient).await {
                Ok(Readiness::Ready(observed)) => return Ok(*observed),
                Ok(Readiness::Waiting(reason)) => reason.into(),
                Err(error) if error.is_transient() && !error.has_found_tls_fault() => {
                    Failure::new(error.error_cause(), describe_outage(&error))
                }
                Err(error) => return Err(error),
            };

            if is_new_reason(&reason.to_string(), &last_reason.to_string()) {
                self.connector.note(&format!("waiting for the cluster: {reason}"));
            }
            *last_reason = reason;
            timer.sleep().await;
        }
    }

    async fn check_readiness(&self, desired: &System, is_patient: bool) -> Result<Readiness> {
        // Unlike a listing, this fails at once and with its cause if no node listens.
        let mut search = self.connector.search();
        Box::pin(search.next_responding()).await.ok_or_else(|| self.connector.search_error(&search))?;

        let view = self.list_all_namespaces().await?;
        if let Some(outage) = view.directory_outage() {
            return Ok(Readiness::Waiting(outage));
        }
        if view.feature_level < APPLY_LEVEL {
            return Ok(Readiness::Waiting(describe_low_level(&view)));
        }

        if view.is_node_list_starting() {
            return Ok(Readiness::Waiting("it has not finished its bootstrap".into()));
        }

        let missing_nodes = find_missing_nodes(desired, &view);
        if is_patient && !missing_nodes.is_empty() {
            return Ok(Readiness::Waiting(format!("these nodes have not joined yet: {}", missing_nodes.join(", "))));
        }

        let observed = self.add_reports(view).await?;
        if is_patient && let Some(obstacle) = find_obstacle(desired, &observed) {
            return Ok(Readiness::Waiting(obstacle));
        }
        Ok(Readiness::Ready(Box::new(observed)))
    }
}

enum Readiness {
    Ready(Box<Observed>),
    Waiting(String),
}

fn describe_low_level(view: &ClusterView) -> String {
    let reason = format!("not every node has confirmed feature level {APPLY_LEVEL}");
    let silent_nodes: Vec<&str> = view.nodes.iter().filter(|node| !node.is_reachable).map(|node| node.name.as_str()).collect();
    if silent_nodes.is_empty() { reason } else { format!("{reason}; start or remove {}", silent_nodes.join(", ")) }
}

/// Why an apply cannot begin now, such as a voter that is restarting. Other errors are the caller's to report.
fn find_obstacle(desired: &System, observed: &Observed) -> Option<String> {
    match concur::apply::plan(desired, observed) {
        Ok(plan) => plan.changes.into_iter().find_map(|change| change.obstacle),
        Err(concur::apply::Error::NotReady(reason)) => Some(reason),
        Err(_) => None,
    }
}

/// The nodes of the system or of the directory that have not joined.
fn find_missing_nodes<'a>(desired: &'a System, view: &'a ClusterView) -> Vec<&'a str> {
    let mut names = BTreeSet::new();
    for node in &view.nodes {
        if view.has_directory && node.state == NodeState::Active && !node.has_joined {
            names.insert(node.name.as_str());
        }
    }

    // A system that shares no node with the cluster describes another one, and the planner says so.
    let shares_node = desired.members.iter().any(|member| view.node(&member.name).is_some());
    for member in &desired.members {
        if desired.node_list && shares_node && view.node(&member.name).is_none() {
            names.insert(member.name.as_str());
        }
    }
    names.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::connection::connect_errors::{STARTING_REMEDY, no_connection_error};
    use concur_tls::{ConnectCause, ConnectFailure};

    #[test]
    fn wait_does_not_advise_repeating_the_command() {
        let endpoints = ["a:1".to_owned(), "b:1".to_owned()];
        for other_cause in [ConnectCause::Starting, ConnectCause::Refused] {
            let failures = [ConnectCause::Starting, other_cause].map(|cause| ConnectFailure::new(cause, "no answer"));
            let error = no_connection_error(&endpoints, &endpoints.iter().cloned().zip(failures).collect());
            assert!(error.to_string().contains(STARTING_REMEDY) && describe_outage(&error).ends_with("no answer"), "{error}");
        }
    }

    #[test]
    fn outage_is_reported_once_while_its_endpoints_change() {
        let refused = "cannot connect to any endpoint:\n  db1:2379: connection refused\n  db2:2379: connection refused";
        let starting = "cannot connect to any endpoint:\n  db1:2379: it is starting\n  db2:2379: connection refused";
        assert!(!is_new_reason(starting, refused));
        assert!(is_new_reason("it has not finished its bootstrap", starting));
    }
}
