//! A [`QuorumOrder`] is a change of a namespace's quorums that the directory decides, and that the namespace's leader then proposes.
//!
//! A namespace's fault tolerance depends on its voters and on its quorums together. The directory decides the voters. If one `apply`
//! changed the quorums only in the namespace, a second could meanwhile order voters that it has planned for the previous quorums. An order
//! prevents that: it changes the intent id, and the namespace takes no conditional request until it has reported its next epoch.

use crate::{AdminRequest, Command, Directory, DirectoryError, Environment, QuorumChoice, QuorumOrder, keyspace_of_shard};
use concur_base::{Epoch, GroupId};
use concur_peers::{APPLY_LEVEL, Change};

impl Directory {
    pub(crate) fn prepare_quorum_order(
        &self,
        name: &str,
        order: QuorumOrder,
        environment: &Environment,
    ) -> Result<Option<Command>, DirectoryError> {
        if environment.feature_level < APPLY_LEVEL {
            let reason = format!("an order of quorums needs feature level {APPLY_LEVEL}; upgrade and start every node");
            return Err(DirectoryError::NotReady(reason.into()));
        }
        let (id, namespace) = self.require_namespace(name)?;
        self.check_no_succession(name)?;
        self.check_no_quorum_order(name)?;
        if namespace.configuration.epoch != order.epoch {
            return Err(DirectoryError::Conflict);
        }
        if QuorumChoice::of(&namespace.configuration) == order.quorums {
            return Ok(None);
        }
        if crate::tie_break::wants_tie_break(namespace) && order.quorums != QuorumChoice::Majority {
            let reason = format!("{name} has `survive = \"either-region\"`, whose tie-break needs majorities; change `survive` first");
            return Err(DirectoryError::Impossible(reason.into()));
        }

        let next = namespace.configuration.next(&order.quorums.change(), environment.find_strategy);
        next.map_err(|error| DirectoryError::Impossible(error.to_string().into()))?;
        Ok(Some(Command::OrderQuorums { id, order }))
    }

    /// Refuses a request that was planned for quorums which are about to change.
    pub(crate) fn check_quorums_are_settled(&self, request: &AdminRequest) -> Result<(), DirectoryError> {
        match request {
            AdminRequest::UpdateNamespace { name, .. }
            | AdminRequest::ChangeNamespace { name, .. }
            | AdminRequest::SetVoters { name, .. } => self.check_no_quorum_order(name),
            AdminRequest::ChangeKeyspace { name, .. } => {
                let ordered_names = self.quorum_orders.keys().filter_map(|id| Some(&self.namespaces.get(id)?.name));
                ordered_names.filter(|shard| keyspace_of_shard(shard) == Some(name)).try_for_each(|shard| self.check_no_quorum_order(shard))
            }
            _ => Ok(()),
        }
    }

    fn check_no_quorum_order(&self, name: &str) -> Result<(), DirectoryError> {
        match self.namespace(name).and_then(|(id, _)| self.quorum_orders.get(&id)) {
            Some(order) => {
                Err(DirectoryError::NotReady(format!("{name} is changing its quorums ({}); retry in a moment", order.quorums).into()))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn order_quorums(&mut self, id: GroupId, order: QuorumOrder) -> Result<(), DirectoryError> {
        if !self.is_in_epoch(id, order.epoch) || self.quorum_orders.get(&id).is_some_and(|pending| *pending != order) {
            return Err(DirectoryError::Conflict);
        }
        self.quorum_orders.insert(id, order);
        Ok(())
    }

    /// Forgets the orders whose epochs have ended, whether or not they were carried out.
    pub(crate) fn drop_ended_quorum_orders(&mut self) {
        let mut orders = std::mem::take(&mut self.quorum_orders);
        orders.retain(|id, order| self.is_in_epoch(*id, order.epoch));
        self.quorum_orders = orders;
    }

    /// The change with which a namespace's leader ends the epoch of an order.
    ///
    /// A namespace refuses quorums that need an absent or lagging voter. An overdue order must lapse, or it would block that voter's
    /// replacement, and take effect long after its operator has given up.
    pub(crate) fn ordered_change(&self, id: GroupId, epoch: Epoch, is_overdue: bool) -> Option<Change> {
        let order = self.quorum_orders.get(&id).filter(|order| order.epoch == epoch)?;
        Some(if is_overdue { Change::Confirm } else { order.quorums.change() })
    }

    fn is_in_epoch(&self, id: GroupId, epoch: Epoch) -> bool {
        self.namespaces.get(&id).is_some_and(|namespace| namespace.is_live() && namespace.configuration.epoch == epoch)
    }
}
