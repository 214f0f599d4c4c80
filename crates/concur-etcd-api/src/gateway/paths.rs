//! Maps gateway paths to gRPC methods, as etcd does. The paths of `RangeStream` and of Concur's lock service are Concur's own.

use prost_reflect::{DescriptorPool, MessageDescriptor};
use std::sync::LazyLock;

/// The descriptors of all services.
static DESCRIPTOR_POOL: LazyLock<Option<DescriptorPool>> = LazyLock::new(|| DescriptorPool::decode(concur_proto::DESCRIPTORS).ok());

/// A gRPC method's path and message types.
pub(super) struct Route {
    pub(super) path: String,
    pub(super) input: MessageDescriptor,
    pub(super) output: MessageDescriptor,
    pub(super) is_client_streaming: bool,
    pub(super) is_server_streaming: bool,
}

/// Looks up the method for a gateway path.
pub(super) fn find_route(path: &str) -> Option<Route> {
    let path = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))?;
    let (_, service, method) = PATHS.iter().find(|(candidate, ..)| *candidate == path)?;
    let descriptor = DESCRIPTOR_POOL.as_ref()?.get_service_by_name(service)?.methods().find(|descriptor| descriptor.name() == *method)?;
    Some(Route {
        path: format!("/{service}/{method}"),
        input: descriptor.input(),
        output: descriptor.output(),
        is_client_streaming: descriptor.is_client_streaming(),
        is_server_streaming: descriptor.is_server_streaming(),
    })
}

const KV: &str = "etcdserverpb.KV";
const LEASE: &str = "etcdserverpb.Lease";
const CLUSTER: &str = "etcdserverpb.Cluster";
const MAINTENANCE: &str = "etcdserverpb.Maintenance";
const AUTH: &str = "etcdserverpb.Auth";
const LOCK: &str = "v3lockpb.Lock";
const LOCKS: &str = "concur.lock.v1.Locks";
const ELECTION: &str = "v3electionpb.Election";

const PATHS: &[(&str, &str, &str)] = &[
    ("kv/range", KV, "Range"),
    ("kv/range/stream", KV, "RangeStream"),
    ("kv/put", KV, "Put"),
    ("kv/deleterange", KV, "DeleteRange"),
    ("kv/txn", KV, "Txn"),
    ("kv/compaction", KV, "Compact"),
    ("watch", "etcdserverpb.Watch", "Watch"),
    ("lease/grant", LEASE, "LeaseGrant"),
    ("lease/revoke", LEASE, "LeaseRevoke"),
    ("kv/lease/revoke", LEASE, "LeaseRevoke"),
    ("lease/keepalive", LEASE, "LeaseKeepAlive"),
    ("lease/timetolive", LEASE, "LeaseTimeToLive"),
    ("kv/lease/timetolive", LEASE, "LeaseTimeToLive"),
    ("lease/leases", LEASE, "LeaseLeases"),
    ("kv/lease/leases", LEASE, "LeaseLeases"),
    ("cluster/member/add", CLUSTER, "MemberAdd"),
    ("cluster/member/remove", CLUSTER, "MemberRemove"),
    ("cluster/member/update", CLUSTER, "MemberUpdate"),
    ("cluster/member/list", CLUSTER, "MemberList"),
    ("cluster/member/promote", CLUSTER, "MemberPromote"),
    ("maintenance/alarm", MAINTENANCE, "Alarm"),
    ("maintenance/status", MAINTENANCE, "Status"),
    ("maintenance/defragment", MAINTENANCE, "Defragment"),
    ("maintenance/hash", MAINTENANCE, "Hash"),
    ("maintenance/hashkv", MAINTENANCE, "HashKV"),
    ("maintenance/snapshot", MAINTENANCE, "Snapshot"),
    ("maintenance/transfer-leadership", MAINTENANCE, "MoveLeader"),
    ("maintenance/downgrade", MAINTENANCE, "Downgrade"),
    ("auth/enable", AUTH, "AuthEnable"),
    ("auth/disable", AUTH, "AuthDisable"),
    ("auth/status", AUTH, "AuthStatus"),
    ("auth/authenticate", AUTH, "Authenticate"),
    ("auth/user/add", AUTH, "UserAdd"),
    ("auth/user/get", AUTH, "UserGet"),
    ("auth/user/list", AUTH, "UserList"),
    ("auth/user/delete", AUTH, "UserDelete"),
    ("auth/user/changepw", AUTH, "UserChangePassword"),
    ("auth/user/grant", AUTH, "UserGrantRole"),
    ("auth/user/revoke", AUTH, "UserRevokeRole"),
    ("auth/role/add", AUTH, "RoleAdd"),
    ("auth/role/get", AUTH, "RoleGet"),
    ("auth/role/list", AUTH, "RoleList"),
    ("auth/role/delete", AUTH, "RoleDelete"),
    ("auth/role/grant", AUTH, "RoleGrantPermission"),
    ("auth/role/revoke", AUTH, "RoleRevokePermission"),
    ("lock/lock", LOCK, "Lock"),
    ("lock/unlock", LOCK, "Unlock"),
    ("election/campaign", ELECTION, "Campaign"),
    ("election/proclaim", ELECTION, "Proclaim"),
    ("election/leader", ELECTION, "Leader"),
    ("election/observe", ELECTION, "Observe"),
    ("election/resign", ELECTION, "Resign"),
    ("concur/locks/session/open", LOCKS, "OpenSession"),
    ("concur/locks/session/keepalive", LOCKS, "KeepAlive"),
    ("concur/locks/session/close", LOCKS, "CloseSession"),
    ("concur/locks/acquire", LOCKS, "Acquire"),
    ("concur/locks/release", LOCKS, "Release"),
    ("concur/locks/check", LOCKS, "Check"),
    ("concur/locks/campaign", LOCKS, "Campaign"),
    ("concur/locks/proclaim", LOCKS, "Proclaim"),
    ("concur/locks/resign", LOCKS, "Resign"),
    ("concur/locks/leader", LOCKS, "Leader"),
    ("concur/locks/observe", LOCKS, "Observe"),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_call_has_a_path_and_every_path_a_call() {
        for (path, service, method) in PATHS {
            assert!(find_route(&format!("/v3/{path}")).is_some_and(|route| route.path == format!("/{service}/{method}")), "{path}");
        }
        let routed_methods: BTreeSet<String> = PATHS.iter().map(|(_, service, method)| format!("{service}/{method}")).collect();
        let services = [KV, LEASE, CLUSTER, MAINTENANCE, AUTH, LOCK, LOCKS, ELECTION, "etcdserverpb.Watch"];
        for service in services {
            let service = DESCRIPTOR_POOL.as_ref().unwrap().get_service_by_name(service).unwrap();
            for method in service.methods() {
                let name = format!("{}/{}", service.full_name(), method.name());
                assert!(routed_methods.contains(&name), "{name}");
            }
        }
        assert!(find_route("/v3/kv/nothing").is_none() && find_route("/v2/keys").is_none());
    }
}
