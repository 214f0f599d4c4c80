//! Runs a member on the calling thread, from its plan to its final shutdown.

use crate::owner::{NodeHandles, Owner};
use crate::plan::ServerPlan;
use concur_node::{Node, NodeError};
use std::pin::Pin;
#[cfg(feature = "serve")]
use {
    crate::assembly::{AssembledNode, NodeParts, assemble_node},
    crate::start::{ServerError, StartPolicy},
    concur_node::start::{Clearance, EnrolmentRecord, EnrolmentStage, InitialData},
    std::path::Path,
};

/// Runs a member whose peers run elsewhere, until its owner stops it or its cluster removes it.
///
/// A node that must set its data aside, or repeat its checks, stops and starts again. A node consumes its listeners, so `make_plan` is
/// called before every start.
///
/// # Errors
///
/// Fails if `make_plan` or the initial data does, or if the node cannot start or fails while running.
#[cfg(feature = "serve")]
pub fn run<D: InitialData, E: From<D::Error>>(
    mut make_plan: impl FnMut() -> Result<(ServerPlan, StartPolicy<D>), E>,
    owner: &mut Owner,
) -> Result<(), ServerError<E>> {
    loop {
        let (plan, policy) = make_plan().map_err(ServerError::Caller)?;
        let data_dir = plan.node.data_dir.clone();
        let name = &plan.node.members[usize::from(plan.node.me.0)].name;
        let has_list = matches!(&policy, StartPolicy::Enrol(_));
        let is_listed = matches!(&policy, StartPolicy::Enrol(enrolment) if enrolment.nodes.contains_key(name));

        let mut parts = NodeParts::new(plan, owner.endpoint.as_ref())?;
        let Clearance::Granted(waiting_room) = policy.wait::<E>(&mut parts, &mut owner.stop)? else { return Ok(()) };
        let node = assemble_node(parts)?;
        // Opening may take long, and the room answers the probes meanwhile.
        drop(waiting_room);
        let must_restart = serve(node, owner)?;

        if owner.stop.is_set() {
            return Ok(());
        }
        if must_restart || (has_list && concur_node::set_aside::is_requested(&data_dir)) {
            continue;
        }
        if is_listed && has_retired(&data_dir) {
            // It has learned of its removal only after its start. A failure makes its supervisor restart it.
            return Err(NodeError::Join { why: "the cluster has removed it after its retirement. Start it again".into() }.into());
        }
        return Ok(());
    }
}

/// Runs a member whose peers all run in this process, until it stops. It has nobody to ask before its start, and never restarts.
///
/// # Errors
///
/// Fails if the node cannot start, or fails while running.
pub fn run_local(plan: ServerPlan, owner: &mut Owner) -> Result<(), NodeError> {
    #[cfg(feature = "serve")]
    {
        let parts = NodeParts::new(plan, owner.endpoint.as_ref())?;
        serve(assemble_node(parts)?, owner).map(drop)
    }
    #[cfg(not(feature = "serve"))]
    {
        let node = Node::open(plan.node, plan.kinds, plan.listeners.peers)?;
        (owner.on_open)(NodeHandles { groups: node.groups().clone(), directory: node.directory(), readiness: node.ready_sender() });
        run_until(node, owner, Box::pin(crate::owner::wait_for_stop(owner.stop.clone())))
    }
}

/// Runs a node until it stops. Returns whether it has asked for a restart.
#[cfg(feature = "serve")]
fn serve(assembled: AssembledNode, owner: &mut Owner) -> Result<bool, NodeError> {
    let AssembledNode { node, client_addresses, must_restart } = assembled;
    let groups = node.groups().clone();
    (owner.on_open)(NodeHandles { groups, directory: node.directory(), client_addresses, readiness: node.ready_sender() });

    let stop_signal = owner.stop.wait();
    let mut restart_signal = must_restart.subscribe();
    let end = async move {
        tokio::select! {
            () = stop_signal => {}
            _ = restart_signal.changed() => {}
        }
    };
    run_until(node, owner, Box::pin(end))?;
    Ok(*must_restart.borrow())
}

fn run_until(node: Node, owner: &Owner, end: Pin<Box<dyn Future<Output = ()>>>) -> Result<(), NodeError> {
    let on_first_ready = owner.on_first_ready.clone();
    let on_ready = move || {
        if let Some(callback) = on_first_ready.take() {
            callback();
        }
    };
    node.run_until(Box::new(on_ready), end)
}

#[cfg(feature = "serve")]
fn has_retired(data_dir: &Path) -> bool {
    matches!(EnrolmentRecord::read(data_dir), Ok(Some(record)) if record.stage == EnrolmentStage::Retired)
}
