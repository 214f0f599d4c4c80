//! `Scope` is the set of nodes that may receive a client's keys and credentials.
//!
//! An address does not identify a node: an endpoint may be a member's proxy, and the only address that the client can reach. The client
//! therefore asks the node itself, anonymously and over the connection that would carry them.

use crate::ClientError;
use crate::connection::address::is_same_address;
use crate::error::is_grpc_response;
use crate::error::texts::{Cause, DecodeCause};
use concur_directory::PRIMARY_ALIAS;
use concur_directory::alarms::{DIVERGED_METADATA_KEY, INCONSISTENT_METADATA_KEY};
use concur_directory::recovery::STARTING_KEY;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::directory_client::DirectoryClient;
use concur_proto::concur::v1::{LocateRequest, MemberLocation, ReadRequest};
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use std::error::Error as _;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Scope {
    /// All nodes, for an operator.
    Cluster,
    /// The members of the primary namespace, or any server that has only etcd's API.
    Primary,
    /// The members of this namespace.
    Namespace(String),
}

/// The response of a node within a scope.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    /// Whether the member has a quorum and is caught up, if it reports that.
    pub(crate) has_quorum: Option<bool>,
    /// Whether the member's copy has diverged, so that it rejects reads and writes.
    pub(crate) is_diverged: bool,
    /// Whether the member reports that its copy differs from another, and that no majority agrees.
    pub(crate) is_disputed: bool,
    /// The namespace's members, if it reports them.
    pub(crate) members: Vec<MemberLocation>,
}

impl Scope {
    /// The scope of [`Options::namespace`](crate::Options::namespace).
    pub(crate) fn of(namespace: &str) -> Self {
        match namespace {
            PRIMARY_ALIAS => Self::Primary,
            "" => Self::Namespace("default".into()),
            name => Self::Namespace(name.into()),
        }
    }

    pub(crate) fn namespace(&self) -> Option<&str> {
        if let Self::Namespace(name) = self { Some(name) } else { None }
    }

    /// The value of the metadata that selects the namespace.
    pub(crate) fn header(&self) -> Result<Option<AsciiMetadataValue>, ClientError> {
        let parse = |name: &str| name.parse().map_err(|_| ClientError::Options(format!("{name:?} is not a namespace's name")));
        self.namespace().map(parse).transpose()
    }

    /// Checks that a node responds and is within the scope. Any other node responds with `FailedPrecondition` or `NotFound`.
    pub(crate) async fn probe(&self, channel: &Channel, address: &str) -> Result<Probe, Status> {
        match self {
            // Every server rejects this at once: Concur for its level, and etcd for its method.
            Self::Cluster => match ConcurClient::new(channel.clone()).read(ReadRequest { level: -1, ..ReadRequest::default() }).await {
                Err(status) if is_unreachable(&status) => Err(status),
                _ => Ok(Probe::default()),
            },
            Self::Primary => probe_primary(channel, address).await,
            Self::Namespace(name) => probe_namespace(channel, name).await,
        }
    }
}

/// Asks a node's copy of the directory for a namespace's members.
pub(crate) async fn locate(channel: &Channel, namespace: &str) -> Result<Vec<MemberLocation>, Status> {
    Ok(DirectoryClient::new(channel.clone()).locate(LocateRequest { namespace: namespace.into() }).await?.into_inner().members)
}

/// A `Locate` call that succeeds only at a member that has a quorum and is caught up.
pub(crate) fn probe_request(namespace: &str) -> Request<LocateRequest> {
    let mut request = Request::new(LocateRequest { namespace: namespace.into() });
    request.metadata_mut().insert("concur-probe", AsciiMetadataValue::from_static("true"));
    request
}

pub(crate) async fn probe_namespace(channel: &Channel, name: &str) -> Result<Probe, Status> {
    match DirectoryClient::new(channel.clone()).locate(probe_request(name)).await {
        Ok(reply) => Ok(Probe {
            has_quorum: Some(true),
            is_diverged: false,
            is_disputed: reply.metadata().contains_key(INCONSISTENT_METADATA_KEY),
            members: reply.into_inner().members,
        }),
        Err(status) if status.metadata().contains_key(DIVERGED_METADATA_KEY) => Ok(Probe { is_diverged: true, ..Probe::default() }),
        Err(status) if Cause::of(&status) == Cause::NoQuorum => Ok(Probe { has_quorum: Some(false), ..Probe::default() }),
        // etcd, or a namespace's own port.
        Err(status) if status.code() == Code::Unimplemented => Ok(Probe::default()),
        Err(status) => Err(status),
    }
}

/// Whether a node has a quorum of the namespace `default`; `None` if it is not a member, or cannot tell.
///
/// That is normally the primary namespace. A probe accepts no alias, and resolving one would wait for the directory's quorum.
pub(crate) async fn probe_default_quorum(channel: &Channel) -> Option<bool> {
    probe_namespace(channel, "default").await.ok()?.has_quorum
}

async fn probe_primary(channel: &Channel, address: &str) -> Result<Probe, Status> {
    let result = DirectoryClient::new(channel.clone()).locate(LocateRequest { namespace: PRIMARY_ALIAS.into() }).await;
    let is_diverged = result.as_ref().map_or_else(Status::metadata, Response::metadata).contains_key(DIVERGED_METADATA_KEY);
    let members = match result {
        Ok(response) => response.into_inner().members,
        Err(status) if is_unreachable(&status) => return Err(status),
        // Only a directory places the primary namespace elsewhere.
        Err(_) => return Ok(Probe { is_diverged, ..Probe::default() }),
    };
    // An address that several members advertise is a load balancer's.
    let advertiser_count = members.iter().filter(|member| is_same_address(&concur_tls::address(&member.client_url), address)).count();
    if advertiser_count == 1 || lists_itself(channel).await {
        return Ok(Probe { is_diverged, members, ..Probe::default() });
    }
    Err(Status::failed_precondition("this node is not a member of the primary namespace"))
}

/// Whether a call has reached no server that has started and has room for the connection. A proxy reports a missing one with an HTTP error.
fn is_unreachable(status: &Status) -> bool {
    let is_starting = status.metadata().contains_key(STARTING_KEY);
    let is_full = status.metadata().get("concur-cause").is_some_and(|cause| cause == "connections");
    is_starting || is_full || status.source().is_some() || (status.code() == Code::Unavailable && !is_grpc_response(status))
}

/// Whether a node is in its own list of the primary namespace's members. Only a member asks for credentials instead.
async fn lists_itself(channel: &Channel) -> bool {
    match ClusterClient::new(channel.clone()).member_list(MemberListRequest { linearizable: false }).await {
        Ok(response) => {
            let MemberListResponse { header, members } = response.into_inner();
            header.is_some_and(|header| members.iter().any(|member| member.id == header.member_id))
        }
        Err(status) => status.code() != Code::Unavailable && status.source().is_none(),
    }
}
