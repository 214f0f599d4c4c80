//! Measures the write throughput of a cluster that has grown to some number of nodes.

use crate::namespaces::clients::ClientsExt;
use crate::namespaces::convergence::CONVERGENCE_TIMEOUT;
use crate::namespaces::convergence::ConvergenceExt;
use crate::namespaces::host::Host;
use crate::namespaces::operator::OperatorExt;
use crate::namespaces::process::ProcessExt;
use crate::namespaces::run::{LONG_TIMEOUT, new_script};
use crate::namespaces::world::{FOUNDER_COUNT, NamespaceRun, PRIMARY_ID, World};
use concur_base::{Rng, Strategy};
use concur_directory::{AdminRequest, Directory, NODES_MAX};
use concur_simulator::kind::Ordering;
use concur_simulator::load::Cost;
use concur_simulator::{Cluster, Options, Schedule, Violation, catch_panic, node_index};
use easy_ext::ext;
use std::time::Duration;

const CLIENTS_PER_MEMBER: usize = 32;
const WARM_UP_TIME: Duration = Duration::from_millis(100);
const MEASUREMENT_TIME: Duration = Duration::from_millis(400);

/// The acknowledged writes per second of `namespace_count` busy namespaces with three replicas each.
///
/// The namespaces are created on three nodes. The cluster then grows to `node_count` nodes, and the planner balances it. Each member of
/// each namespace gets 32 closed-loop clients. A node has one thread and one disk, whose time `cost` gives; the network adds 0.1 ms.
///
/// # Errors
///
/// A violation of any invariant, or of liveness if the namespaces do not fit on three nodes.
///
/// # Panics
///
/// If `node_count` is not between 3 and 64.
pub fn write_capacity(strategy: Strategy, namespace_count: usize, node_count: usize, cost: Cost) -> Result<f64, Violation> {
    assert!((FOUNDER_COUNT..=NODES_MAX).contains(&node_count), "a cluster has {FOUNDER_COUNT} to {NODES_MAX} nodes, not {node_count}");
    let mut script = new_script(&Options::new(strategy), 0, node_count, &mut Rng::new(0));
    let Schedule { tuning, network, ordering, .. } = &mut script.schedule;
    (network.jitter, *ordering, tuning.absence_max) = (Duration::ZERO, Ordering::Total, Some(LONG_TIMEOUT));
    (tuning.retained_bytes_max, tuning.segment_bytes, tuning.checkpoint_bytes) = (64 << 20, 1 << 20, u64::MAX);
    let hosts = (0..node_count).map(|node| Host::new(node, "")).collect();
    let run = NamespaceRun { hosts, absence_timeout: LONG_TIMEOUT, cost: Some(cost), ..NamespaceRun::default() };
    let mut world = Cluster::with_mode(run, &script.schedule);
    catch_panic(|| world.grow(namespace_count).and_then(|()| world.measure_writes()))?
}

#[ext(CapacityExt)]
pub(super) impl World<'_> {
    fn grow(&mut self, namespace_count: usize) -> Result<(), Violation> {
        self.found_cluster()?;
        for name in (0..namespace_count).map(|index| format!("shard-{index}")) {
            let request = self.creation(&name, 3);
            self.carry_out(&request, |directory| directory.namespace(&name).is_some())?;
        }
        for node in FOUNDER_COUNT..self.nodes.len() {
            let identity = self.run.hosts[node].identity.clone();
            self.carry_out(&AdminRequest::AddNode(identity.clone()), |directory| directory.nodes.contains_key(&identity.name))?;
        }
        self.run_until(CONVERGENCE_TIMEOUT, |world| world.check_converged())
    }

    /// Repeats a request until the directory shows its effect.
    fn carry_out(&mut self, request: &AdminRequest, is_done: impl Fn(&Directory) -> bool) -> Result<(), Violation> {
        self.run_until(CONVERGENCE_TIMEOUT, |world| {
            if is_done(&world.run.ledger.directory) {
                return Ok(());
            }
            world.send_request(request.clone());
            Err(format!("{request:?} has no effect"))
        })
    }

    fn measure_writes(&mut self) -> Result<f64, Violation> {
        for (group, namespace) in self.run.ledger.directory.namespaces.clone().into_iter().filter(|(group, _)| *group != PRIMARY_ID) {
            for name in namespace.voters() {
                (0..CLIENTS_PER_MEMBER).for_each(|_| self.send_write(node_index(&name), group));
            }
        }
        self.run_for(WARM_UP_TIME)?;
        let initial_count = self.run.ledger.acknowledged_count;
        self.run_for(MEASUREMENT_TIME)?;
        Ok((self.run.ledger.acknowledged_count - initial_count) as f64 / MEASUREMENT_TIME.as_secs_f64())
    }
}
