//! Sends the calls that the table names, and describes their results.

use super::Cell;
use super::fixture::{Fixture, Stateless};
use crate::namespaces::Caller;
use crate::test_server::{put, range};
use bytes::Bytes;
use concur::directory::DirectoryRequest;
use concur::typed::{encode_command, encode_query};
use concur_base::{ErrorCause, ReplicaId, Wire};
use concur_directory::RequestInternals;
use concur_kv::{Command, Query};
use concur_kv_service::auth::SignedToken;
use concur_peers::Change;
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::admin::v1 as admin;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::v1 as native;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::directory_client::DirectoryClient;
use concur_proto::etcdserverpb as etcd;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::metadata::{MEMBERS, NOT_APPLIED, REASON};
use concur_tree::native::encode_request;
use concur_tree::{Operation, Read, Write};
use tonic::Status;
use tonic::transport::Channel;

/// A node reads a request's read token only after it has admitted the caller.
const DAMAGED_READ_TOKEN: Bytes = Bytes::from_static(b"\xff");

impl Fixture {
    /// Makes a call, and describes its result without addresses and without the name of its namespace.
    pub(super) async fn call(&self, cell: Cell) -> String {
        let token = self.tokens.get(cell.caller).map_or("", String::as_str);
        let caller = Caller { namespace: cell.namespace.trim_matches('-'), token };
        let result = send(self.channel(cell.node, cell.caller), caller, cell).await;

        let mut description = result.unwrap_or_else(|status| describe_status(&status));
        for member in &self.system.members {
            description = description.replace(&format!("http://{}", member.client), &member.name);
        }
        description.replace(&format!("`{}", cell.namespace), "`NAMESPACE")
    }
}

async fn send(channel: Channel, caller: Caller<'_>, cell: Cell) -> Result<String, Status> {
    let namespace = caller.namespace.to_owned();
    let mut admin = AdminClient::new(channel.clone());
    let mut native = ConcurClient::new(channel.clone());

    match cell.call {
        "status" => return list_visible_namespaces(native, caller).await,
        "login" => return log_in(admin, namespace, cell.caller).await,
        "dry-run" => return plan(channel, caller, DirectoryRequest::add_region("basement", Vec::new())).await,
        "recover" => return plan(channel, caller, DirectoryRequest::recover_namespace(namespace, None)).await,
        "view" => {
            admin.list_operators(caller.request(admin::ListOperatorsRequest {})).await?;
        }
        "cluster" => {
            admin.set_strict_access(caller.request(admin::SetStrictAccessRequest { grace_seconds: None })).await?;
        }
        "recovery" => {
            admin.resume_directory(caller.request(admin::ResumeDirectoryRequest {})).await?;
        }
        "backup" => {
            admin.confirm_backup(caller.request(admin::ConfirmBackupRequest { namespace, is_stale: true, ..Default::default() })).await?;
        }
        "data" => {
            admin.hash_password(caller.request(admin::HashPasswordRequest { namespace, password: "long".repeat(20) })).await?;
        }
        "consensus" => {
            let change = Change::Lead { id: ReplicaId(9) }.to_bytes();
            native.change(caller.request(native::ChangeRequest { namespace, change, ..Default::default() })).await?;
        }
        "node" => {
            native.change(caller.request(native::ChangeRequest { namespace, ..Default::default() })).await?;
        }
        "session" => {
            native.open_session(caller.request(native::OpenSessionRequest { namespace, ..Default::default() })).await?;
        }
        "query" => {
            let query = query_for(&namespace);
            native.read(caller.request(native::ReadRequest { namespace, query, token: DAMAGED_READ_TOKEN, ..Default::default() })).await?;
        }
        "command" => {
            let command = command_for(&namespace);
            let request = native::ExecuteRequest { namespace, command, token: DAMAGED_READ_TOKEN, ..Default::default() };
            native.execute(caller.request(request)).await?;
        }
        "get" => {
            KvClient::new(channel).range(caller.request(etcd::RangeRequest { serializable: true, ..range("k") })).await?;
        }
        "put" => {
            KvClient::new(channel).put(caller.request(put("k", "v"))).await?;
        }
        "enable" => {
            AuthClient::new(channel).auth_enable(caller.request(etcd::AuthEnableRequest {})).await?;
        }
        "disable" => {
            AuthClient::new(channel).auth_disable(caller.request(etcd::AuthDisableRequest {})).await?;
        }
        call => panic!("there is no call `{call}`"),
    }
    Ok("ok".into())
}

async fn list_visible_namespaces(mut native: ConcurClient<Channel>, caller: Caller<'_>) -> Result<String, Status> {
    let reply = native.status(caller.request(native::StatusRequest::default())).await?.into_inner();
    let mut names = Vec::from_iter(reply.groups.into_iter().map(|group| group.namespace));
    names.sort();
    Ok(format!("sees [{}]", names.join(" ")))
}

async fn log_in(mut admin: AdminClient<Channel>, namespace: String, caller: &str) -> Result<String, Status> {
    let (name, password) = match caller {
        "viewer" | "backup" => (caller, "default"),
        "admin" => ("root", "default"),
        "user" => ("app", "default"),
        "store-root" => ("root", "store"),
        "store-user" => ("app", "store"),
        "cert-viewer" => ("client", ""),
        _ => (caller, "wrong"),
    };
    let grant = admin.login(admin::LoginRequest { name: name.into(), password: password.into(), namespace }).await?.into_inner();

    let kind = match grant.token.as_str() {
        "" => "no token",
        token if token.starts_with(SignedToken::PREFIX) => "signed token",
        _ => "simple token",
    };
    Ok(format!("{kind}, role {:?}", grant.role()))
}

/// Sends a dry run to the directory.
async fn plan(channel: Channel, caller: Caller<'_>, request: DirectoryRequest) -> Result<String, Status> {
    let (request, _) = request.into_parts(1);
    let request = caller.request(native::AdministerRequest { request: request.to_bytes(), dry_run: true });
    let reply = DirectoryClient::new(channel).administer(request).await?.into_inner();
    Ok(if reply.rejection.is_empty() { "ok" } else { "rejected by the directory" }.into())
}

fn query_for(namespace: &str) -> Bytes {
    match namespace {
        "tree" => encode_request(&Operation::Read(Read::Exists { path: "/".into() })),
        "typed" | "bytes" => encode_query::<Stateless>(&0),
        _ => Query::Txn(Default::default()).to_bytes(),
    }
}

fn command_for(namespace: &str) -> Bytes {
    match namespace {
        "tree" => encode_request(&Operation::Write(Write::Check { path: "/".into(), version: 0 })),
        "typed" | "bytes" => encode_command::<Stateless>(&0),
        _ => Command::Put(Default::default()).to_bytes(),
    }
}

fn describe_status(status: &Status) -> String {
    let mut words = vec![format!("{:?}", status.code())];
    if let Some(cause) = ErrorCause::attached_to(status) {
        words.push(format!("cause={}", cause.name()));
    }
    for header in [NOT_APPLIED, REASON, MEMBERS] {
        if let Some(value) = status.metadata().get(header) {
            words.push(format!("{}={}", header.trim_start_matches("concur-"), value.to_str().unwrap()));
        }
    }
    format!("{}: {}", words.join(" "), status.message())
}
