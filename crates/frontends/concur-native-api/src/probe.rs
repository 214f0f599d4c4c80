//! A *probe* is a `Locate` call with which a client measures its round trip to a member. It succeeds only at a member that is fit to
//! serve the namespace, and contacts no other node. Like `Locate`, it needs no user.

use crate::NativeFrontend;
use concur_base::{ErrorCause, Wire};
use concur_directory::alarms::{DIVERGED_METADATA_KEY, INCONSISTENT_ALARM, INCONSISTENT_METADATA_KEY};
use concur_directory::{ClusterIdentity, PRIMARY_ALIAS};
use concur_node::handle::MemberState;
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::v1 as pb;
use std::time::Duration;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Response, Status};

/// The header that marks a probe.
const PROBE_HEADER: &str = "concur-probe";
/// The response's header with the member's region.
const REGION_HEADER: &str = "concur-probe-bin";
/// A node's name: in a response its sender, and in a request the only node that may serve it.
const NODE_HEADER: &str = "concur-node";
const ADDRESS_HEADER: &str = "concur-node-address";
/// The round trip to this node's farthest peer, by which clients stretch their timeouts.
const PEER_ROUND_TRIP_HEADER: &str = "concur-peer-round-trip-ms";
/// The name of the node that has refused a request for another.
const OTHER_NODE_HEADER: &str = "concur-other-node";
/// The most decisions that a member may know of without having applied them.
const LAG_MAX: u64 = 1024;
/// How long a stalled group may delay a new connection. Without the address, the client only assumes a load balancer.
const ADDRESS_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a probe waits for a replica that is about to serve.
const START_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn is_probe(metadata: &MetadataMap) -> bool {
    metadata.contains_key(PROBE_HEADER)
}

impl NativeFrontend {
    /// Responds with only the cluster's identity and this node's name, address and distance, if the call asks for that.
    pub(crate) async fn respond_with_identity(&self, metadata: &MetadataMap) -> Option<Response<pb::LocateReply>> {
        metadata.get_bin(ClusterIdentity::METADATA_KEY)?;
        let (mut response, identity) = (Response::new(pb::LocateReply::default()), self.shared.directory.cluster_identity());
        response.metadata_mut().insert_bin(ClusterIdentity::METADATA_KEY, MetadataValue::from_bytes(&identity.to_bytes()));
        response.metadata_mut().insert(PEER_ROUND_TRIP_HEADER, (self.shared.surveyor.farthest_round_trip().as_millis() as u64).into());
        for (header, text) in [(NODE_HEADER, Some(self.shared.name.clone())), (ADDRESS_HEADER, self.own_address().await)] {
            if let Some(value) = text.and_then(|text| text.parse().ok()) {
                response.metadata_mut().insert(header, value);
            }
        }
        Some(response)
    }

    /// The client address that the cluster names for this node. One that another node has too is a load balancer's, and does not count.
    async fn own_address(&self) -> Option<String> {
        let mut addresses = Vec::new();
        if let Some(directory) = self.shared.directory.local_copy() {
            addresses.extend(directory.nodes.iter().map(|(name, node)| (name.clone(), node.client.clone())));
        } else {
            let namespaces = &self.shared.access.namespaces;
            let group = namespaces.primary().or_else(|| namespaces.groups.all().pop())?;
            let group_status = tokio::time::timeout(ADDRESS_TIMEOUT, group.any_handle().status()).await;
            for status in group_status.ok()?.ok()?.members {
                let address = concur_tls::address(status.client_urls.first().unwrap_or(&status.member.client));
                addresses.push((status.member.name, address));
            }
        }

        let own_index = addresses.iter().position(|(name, _)| *name == self.shared.name)?;
        let (_, own_address) = addresses.swap_remove(own_index);
        addresses.iter().all(|(_, address)| *address != own_address).then_some(own_address)
    }

    pub(crate) fn refuse_if_misdirected(&self, headers: &http::HeaderMap) -> Option<Status> {
        let name = &self.shared.name;
        headers.get(NODE_HEADER).filter(|addressee| addressee.as_bytes() != name.as_bytes())?;

        let mut status = Status::unavailable(format!("the request is for another node, but has reached {name}"));
        status.metadata_mut().insert(concur_proto::metadata::NOT_APPLIED, MetadataValue::from_static("true"));
        status.metadata_mut().insert(OTHER_NODE_HEADER, name.parse().unwrap_or(MetadataValue::from_static("")));
        Some(status)
    }

    /// Marks a response, so that a client that sends each call only once chooses another member.
    pub(crate) fn mark_if_diverged(&self, name: &str, metadata: &mut MetadataMap) {
        let namespaces = &self.shared.access.namespaces;
        let group = if name == PRIMARY_ALIAS { namespaces.primary() } else { namespaces.groups.get(name) };
        if group.and_then(|group| group.views()).is_some_and(|views| views.borrow().is_diverged) {
            metadata.insert(DIVERGED_METADATA_KEY, MetadataValue::from_static("true"));
        }
    }

    /// The directory reports a created or restored namespace as ready a moment before its voters serve it.
    async fn await_new_replica(&self, name: &str) {
        let groups = &self.shared.access.namespaces.groups;
        let mut changes = groups.subscribe();
        let is_voter = || {
            let directory = self.shared.directory.local_copy()?;
            let (_, namespace) = directory.namespace(name).filter(|(_, namespace)| namespace.is_live())?;
            Some(namespace.configuration.member_by_name(&self.shared.name)?.role.votes())
        };
        if groups.get(name).is_none() && is_voter() == Some(true) {
            let start = async { while changes.changed().await.is_ok() && groups.get(name).is_none() {} };
            let _ = tokio::time::timeout(START_TIMEOUT, start).await;
        }
    }

    /// Responds with this member's region, and with the members if the cluster has a directory.
    pub(crate) async fn respond_to_probe(&self, namespace: &str) -> Result<Response<pb::LocateReply>, Status> {
        self.await_new_replica(namespace).await;
        let status = self.find_group(namespace).await?.any_handle().status().await.map_err(crate::rejection_status)?;
        if status.is_diverged {
            return Err(Status::unavailable(concur_kv_service::StoreRequestError::Diverged.to_string()));
        }
        let is_member = matches!(status.state, MemberState::Voter | MemberState::Observer | MemberState::ChangingEpoch);
        if !is_member || status.leader == 0 || status.behind > LAG_MAX {
            return Err(ErrorCause::NoQuorum.attach(Status::unavailable("this member has no quorum, or is not caught up")));
        }
        let directory = self.shared.directory.local_copy();
        let members = directory.map(|directory| crate::directory::locations(&directory, &status.configuration)).unwrap_or_default();
        let mut response = Response::new(pb::LocateReply { members });
        response.metadata_mut().insert_bin(REGION_HEADER, MetadataValue::from_bytes(self.shared.region.as_bytes()));
        if status.alarms.contains(&INCONSISTENT_ALARM) {
            response.metadata_mut().insert(INCONSISTENT_METADATA_KEY, MetadataValue::from_static("true"));
        }
        Ok(response)
    }
}
