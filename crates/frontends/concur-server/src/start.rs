//! [`StartPolicy`] makes a member wait until its peers allow it to start. `concur_node::start` has the rules.
//!
//! The outcome becomes part of the node's configuration: whether the node joins, and the members that it bootstraps with.

use crate::assembly::NodeParts;
use concur_http::Listeners;
use concur_node::start::{Clearance, Enrolment, EnrolmentSecurity, InitialData, StartCheck, StopSignal, WaitingRoom};
use concur_node::{NodeConfig, NodeError, PeerTransport};
use std::collections::BTreeMap;

/// How a member whose peers run elsewhere finds its cluster.
#[derive(Debug)]
pub enum StartPolicy<D> {
    /// It asks the members in its configuration, so that it founds no second cluster beside them.
    CheckMembers,
    /// It bootstraps, joins or retires according to a list of nodes.
    Enrol(EnrolmentPlan<D>),
}

/// The inputs of a start with a list of nodes.
#[derive(Debug)]
pub struct EnrolmentPlan<D> {
    /// The normalised peer address of each node, by name.
    pub nodes: BTreeMap<String, String>,
    /// The first contents of a new cluster.
    pub initial_data: D,
    /// The node's security settings.
    pub security: EnrolmentSecurity,
}

/// Why [`run`](crate::run) failed.
#[derive(Debug)]
pub enum ServerError<E> {
    /// The node failed to start, or failed while running.
    Node(NodeError),
    /// The caller's plan or its initial data failed.
    Caller(E),
}

impl<E> From<NodeError> for ServerError<E> {
    fn from(error: NodeError) -> Self {
        Self::Node(error)
    }
}

impl<D: InitialData> StartPolicy<D> {
    /// Waits until the node may start, or must exit.
    pub(crate) fn wait<E: From<D::Error>>(self, parts: &mut NodeParts, stop: &mut StopSignal) -> Result<Clearance, ServerError<E>> {
        let NodeParts { config, peers, clients, options, .. } = parts;
        let PeerTransport::Streams(peers, _) = &*peers else { return Ok(Clearance::Granted(None)) };
        let probes = [&clients.client_listeners, &clients.admin_listeners];

        match self {
            Self::CheckMembers => {
                let check = StartCheck { config, observers: &options.observers, is_ensemble: options.is_ensemble, peers, probes };
                Ok(check.run(stop)?)
            }
            Self::Enrol(plan) => plan.enrol(config, peers, probes, stop),
        }
    }
}

impl<D: InitialData> EnrolmentPlan<D> {
    fn enrol<E: From<D::Error>>(
        mut self,
        config: &mut NodeConfig,
        peers: &Listeners,
        probes: [&Listeners; 2],
        stop: &mut StopSignal,
    ) -> Result<Clearance, ServerError<E>> {
        // A node that has just met its cluster must not found another.
        config.join_existing |= concur_node::set_aside::finish(&config.data_dir)?;

        let enrolment = Enrolment::open(config, self.nodes, self.security)?;
        let room = WaitingRoom::open(peers, probes, None)?;
        let Some(result) = stop.block_on(enrolment.run(&room, &mut self.initial_data))? else { return Ok(Clearance::Denied) };
        result.map_err(|error| ServerError::Caller(E::from(error)))?;
        Ok(Clearance::Granted(Some(room)))
    }
}
