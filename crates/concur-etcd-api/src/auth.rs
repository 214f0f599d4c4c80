//! The Auth service: users, roles and authentication.
//!
//! The node hashes a password before it proposes the command, and verifies it before it issues a token, so neither passwords nor tokens
//! enter the log. If users or roles change between verification and issuing, the node verifies the password again.

use concur_kv_grpc::auth_status;
use std::time::Instant;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use concur_kv::{Access, Answer, AuthCommand, AuthStatus, Command, KvError, Permission, Query, Reply, Revision};
use concur_proto::authpb::Permission as PbPermission;
use concur_proto::authpb::permission::Type;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::auth_server::Auth;
use tonic::{Request, Response, Status};

use super::{Etcd, RequestContext, errors, kv_error_status, unexpected_reply};
use crate::metrics::Call;
use concur_kv_service::auth::IssuedToken;
use concur_node::handle::Level;

macro_rules! service {
    ($($method:ident $call:ident $request:ident $response:ident $handler:ident;)*) => {
        #[tonic::async_trait]
        impl Auth for Etcd {
            $(async fn $method(&self, request: Request<pb::$request>) -> Result<Response<pb::$response>, Status> {
                self.metrics.record_call(Call::$call, self.$handler(request)).await
            })*
        }
    };
}

service! {
    auth_enable AuthEnable AuthEnableRequest AuthEnableResponse handle_enable;
    auth_disable AuthDisable AuthDisableRequest AuthDisableResponse handle_disable;
    auth_status AuthStatus AuthStatusRequest AuthStatusResponse handle_auth_status;
    authenticate Authenticate AuthenticateRequest AuthenticateResponse handle_authenticate;
    user_add UserAdd AuthUserAddRequest AuthUserAddResponse handle_user_add;
    user_get UserGet AuthUserGetRequest AuthUserGetResponse handle_user_get;
    user_list UserList AuthUserListRequest AuthUserListResponse handle_user_list;
    user_delete UserDelete AuthUserDeleteRequest AuthUserDeleteResponse handle_user_delete;
    user_change_password UserChangePassword AuthUserChangePasswordRequest AuthUserChangePasswordResponse handle_user_change_password;
    user_grant_role UserGrantRole AuthUserGrantRoleRequest AuthUserGrantRoleResponse handle_user_grant_role;
    user_revoke_role UserRevokeRole AuthUserRevokeRoleRequest AuthUserRevokeRoleResponse handle_user_revoke_role;
    role_add RoleAdd AuthRoleAddRequest AuthRoleAddResponse handle_role_add;
    role_get RoleGet AuthRoleGetRequest AuthRoleGetResponse handle_role_get;
    role_list RoleList AuthRoleListRequest AuthRoleListResponse handle_role_list;
    role_delete RoleDelete AuthRoleDeleteRequest AuthRoleDeleteResponse handle_role_delete;
    role_grant_permission RoleGrantPermission AuthRoleGrantPermissionRequest AuthRoleGrantPermissionResponse handle_role_grant;
    role_revoke_permission RoleRevokePermission AuthRoleRevokePermissionRequest AuthRoleRevokePermissionResponse handle_role_revoke;
}

/// Defines the handlers whose request maps to a single command.
macro_rules! command_handlers {
    ($($handler:ident $call:ident $request:ident $response:ident |$message:pat_param| $command:expr;)*) => {
        impl Etcd {
            $(async fn $handler(&self, request: Request<pb::$request>) -> Result<Response<pb::$response>, Status> {
                let context = self.authorize_request(Call::$call, &request).await?;
                let $message = request.into_inner();
                let header = self.execute_auth_command($command, &context).await?;
                Ok(context.response(pb::$response { header }))
            })*
        }
    };
}

command_handlers! {
    handle_enable AuthEnable AuthEnableRequest AuthEnableResponse |_| AuthCommand::Enable;
    handle_disable AuthDisable AuthDisableRequest AuthDisableResponse |_| AuthCommand::Disable;
    handle_user_delete UserDelete AuthUserDeleteRequest AuthUserDeleteResponse |m| AuthCommand::UserDelete { name: m.name };
    handle_user_grant_role UserGrantRole AuthUserGrantRoleRequest AuthUserGrantRoleResponse
        |m| AuthCommand::UserGrantRole { name: m.user, role: m.role };
    handle_user_revoke_role UserRevokeRole AuthUserRevokeRoleRequest AuthUserRevokeRoleResponse
        |m| AuthCommand::UserRevokeRole { name: m.name, role: m.role };
    handle_role_add RoleAdd AuthRoleAddRequest AuthRoleAddResponse |m| AuthCommand::RoleAdd { name: m.name };
    handle_role_delete RoleDelete AuthRoleDeleteRequest AuthRoleDeleteResponse |m| AuthCommand::RoleDelete { name: m.role };
    handle_role_grant RoleGrantPermission AuthRoleGrantPermissionRequest AuthRoleGrantPermissionResponse
        |m| AuthCommand::RoleGrantPermission { name: m.name, permission: m.perm.map(permission_from_proto).transpose()? };
    handle_role_revoke RoleRevokePermission AuthRoleRevokePermissionRequest AuthRoleRevokePermissionResponse
        |m| AuthCommand::RoleRevokePermission { name: m.role, key: m.key, range_end: m.range_end };
}

impl Etcd {
    async fn execute_auth_command(&self, command: AuthCommand, context: &RequestContext) -> Result<Option<pb::ResponseHeader>, Status> {
        match self.execute(Command::Auth(command), context).await? {
            Reply::Done { revision } => Ok(self.header(revision)),
            _ => Err(unexpected_reply()),
        }
    }

    async fn handle_user_add(&self, request: Request<pb::AuthUserAddRequest>) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        let context = self.authorize_request(Call::UserAdd, &request).await?;
        let pb::AuthUserAddRequest { name, password, options, .. } = request.into_inner();
        let no_password = options.is_some_and(|options| options.no_password);
        let password =
            if no_password { Bytes::new() } else { self.authenticator.password_hasher().hash(password).await.map_err(auth_status)? };
        let header = self.execute_auth_command(AuthCommand::UserAdd { name, password, no_password }, &context).await?;
        Ok(context.response(pb::AuthUserAddResponse { header }))
    }

    async fn handle_user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        let context = self.authorize_request(Call::UserChangePassword, &request).await?;
        let pb::AuthUserChangePasswordRequest { name, password, hashed_password } = request.into_inner();
        let password = match password {
            // A hash that the client computed is stored unchanged.
            password if password.is_empty() => decode_password_hash(&hashed_password)?,
            password => self.authenticator.password_hasher().hash(password).await.map_err(auth_status)?,
        };
        let header = self.execute_auth_command(AuthCommand::UserChangePassword { name, password }, &context).await?;
        Ok(context.response(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn handle_authenticate(&self, request: Request<pb::AuthenticateRequest>) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let context = self.authorize_request(Call::Authenticate, &request).await?;
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        loop {
            let user = name.clone();
            let read_password = move |kv: &concur_kv::Kv| (kv.auth().password_of(&user), kv.revision());
            let (stored_hash, mut revision) = self.read(Level::Strong, self.store.metadata_footprint(), &context, read_password).await?;
            let (hash, auth_revision) = stored_hash.map_err(kv_error_status)?;
            if !self.authenticator.password_hasher().verify_password(password.clone(), hash).await.map_err(auth_status)? {
                return Err(errors::AUTH_FAILED.into());
            }
            let IssuedToken { token, token_digest } =
                self.authenticator.issue_token(&name, auth_revision, self.token_scope().group).await.map_err(auth_status)?;
            if let Some(digest) = token_digest {
                let assign_token =
                    AuthCommand::Authenticate { user: name.clone(), token: Bytes::copy_from_slice(&digest), revision: auth_revision };
                match self.execute(Command::Auth(assign_token).by_node(), &context).await {
                    Ok(Reply::Done { revision: auth_revision }) => revision = auth_revision,
                    Ok(_) => return Err(unexpected_reply()),
                    Err(status) if is_stale_auth_revision(&status) && Instant::now() < context.deadline => continue,
                    Err(status) => return Err(status),
                }
            }
            return Ok(Response::new(pb::AuthenticateResponse { header: self.header(revision), token }));
        }
    }

    async fn handle_auth_status(&self, request: Request<pb::AuthStatusRequest>) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let context = self.authorize_request(Call::AuthStatus, &request).await?;
        match self.query(Query::AuthStatus, Level::Strong, &context).await? {
            Answer::Auth(AuthStatus { revision, enabled, auth_revision }) => {
                Ok(Response::new(pb::AuthStatusResponse { header: self.header(revision), enabled, auth_revision: auth_revision.0 }))
            }
            _ => Err(unexpected_reply()),
        }
    }

    async fn handle_user_get(&self, request: Request<pb::AuthUserGetRequest>) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        let context = self.authorize_request(Call::UserGet, &request).await?;
        let (revision, roles) = self.query_names(Query::User { name: request.into_inner().name }, &context).await?;
        Ok(Response::new(pb::AuthUserGetResponse { header: self.header(revision), roles }))
    }

    async fn handle_user_list(&self, request: Request<pb::AuthUserListRequest>) -> Result<Response<pb::AuthUserListResponse>, Status> {
        let context = self.authorize_request(Call::UserList, &request).await?;
        let (revision, users) = self.query_names(Query::Users, &context).await?;
        Ok(Response::new(pb::AuthUserListResponse { header: self.header(revision), users }))
    }

    async fn handle_role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        let context = self.authorize_request(Call::RoleGet, &request).await?;
        match self.query(Query::Role { name: request.into_inner().role }, Level::Strong, &context).await? {
            Answer::Role { revision, permissions } => {
                let perm = permissions.into_iter().map(permission_to_proto).collect();
                Ok(Response::new(pb::AuthRoleGetResponse { header: self.header(revision), perm }))
            }
            _ => Err(unexpected_reply()),
        }
    }

    async fn handle_role_list(&self, request: Request<pb::AuthRoleListRequest>) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        let context = self.authorize_request(Call::RoleList, &request).await?;
        let (revision, roles) = self.query_names(Query::Roles, &context).await?;
        Ok(Response::new(pb::AuthRoleListResponse { header: self.header(revision), roles }))
    }

    async fn query_names(&self, query: Query, context: &RequestContext) -> Result<(Revision, Vec<String>), Status> {
        match self.query(query, Level::Strong, context).await? {
            Answer::Names { revision, names } => Ok((revision, names)),
            _ => Err(unexpected_reply()),
        }
    }
}

fn is_stale_auth_revision(status: &Status) -> bool {
    status.message() == errors::AUTH_OLD_REVISION.text
}

fn decode_password_hash(hash: &str) -> Result<Bytes, Status> {
    STANDARD.decode(hash).map(Bytes::from).map_err(|_| kv_error_status(KvError::NoPasswordUser))
}

#[allow(clippy::result_large_err)]
fn permission_from_proto(permission: PbPermission) -> Result<Permission, Status> {
    let access = match Type::try_from(permission.perm_type) {
        Ok(Type::Read) => Access::Read,
        Ok(Type::Write) => Access::Write,
        Ok(Type::Readwrite) => Access::ReadWrite,
        Err(_) => return Err(errors::INVALID_AUTH_MANAGEMENT.into()),
    };
    Ok(Permission { access, key: permission.key, range_end: permission.range_end })
}

fn permission_to_proto(permission: Permission) -> PbPermission {
    let kind = match permission.access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    PbPermission { perm_type: kind as i32, key: permission.key, range_end: permission.range_end }
}
