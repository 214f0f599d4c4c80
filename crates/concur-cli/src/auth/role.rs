//! `concur role`: manages the roles of a namespace, and their permissions.

use super::{TargetArgs, call_auth};
use crate::connection::block_on;
use crate::exit::CliResult;
use crate::output::{escape_bytes, insert_bytes};
use crate::store::KeyRangeArgs;
use clap::{Args, Subcommand, ValueEnum};
use concur_client::admin::etcd::RequestKind;
use concur_proto::authpb::Permission;
use concur_proto::authpb::permission::Type;
use concur_proto::etcdserverpb as pb;
use serde_json::{Map, Value, json};

/// Manage the roles of a namespace
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role
    Add(RoleArgs),
    /// Remove a role
    #[command(alias = "delete")]
    Remove(RoleArgs),
    /// List the roles
    List(TargetArgs),
    /// List a role's permissions
    Get(RoleArgs),
    /// Grant a role access to a key or a range
    GrantPermission {
        #[command(flatten)]
        role_args: RoleArgs,
        /// Kind of access
        access: Access,
        #[command(flatten)]
        range: KeyRangeArgs,
    },
    /// Revoke a role's permission for exactly this key or range
    RevokePermission {
        #[command(flatten)]
        role_args: RoleArgs,
        #[command(flatten)]
        range: KeyRangeArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RoleArgs {
    /// Role name
    role: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Access {
    Read,
    Write,
    Readwrite,
}

impl RoleCommand {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let (RoleArgs { role, target }, outcome) = match self {
                Self::List(target) => {
                    let connection = target.connect().await?;
                    return target.print_names("roles", &call_auth!(connection, Read, role_list(pb::AuthRoleListRequest {}))?.roles);
                }
                Self::Get(RoleArgs { role, target }) => {
                    let connection = target.connect().await?;
                    let permissions = call_auth!(connection, Read, role_get(pb::AuthRoleGetRequest { role }))?.perm;
                    let value = json!({ "permissions": permissions.iter().map(permission_json).collect::<Vec<_>>() });
                    return target.output.print(&value, |_| permissions.iter().map(permission_line).collect());
                }
                Self::Add(args) => {
                    let connection = args.target.connect().await?;
                    call_auth!(connection, Write, role_add(pb::AuthRoleAddRequest { name: args.role.clone() }))?;
                    (args, "is added")
                }
                Self::Remove(args) => {
                    let connection = args.target.connect().await?;
                    call_auth!(connection, Write, role_delete(pb::AuthRoleDeleteRequest { role: args.role.clone() }))?;
                    (args, "is removed")
                }
                Self::GrantPermission { role_args: args, access, range } => {
                    let (connection, (key, range_end)) = (args.target.connect().await?, range.to_etcd_range());
                    let perm = Some(Permission { perm_type: access.to_proto() as i32, key, range_end });
                    call_auth!(
                        connection,
                        Write,
                        role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: args.role.clone(), perm })
                    )?;
                    (args, "has the permission")
                }
                Self::RevokePermission { role_args: args, range } => {
                    let (connection, (key, range_end)) = (args.target.connect().await?, range.to_etcd_range());
                    let request = pb::AuthRoleRevokePermissionRequest { role: args.role.clone(), key, range_end };
                    call_auth!(connection, Write, role_revoke_permission(request))?;
                    (args, "no longer has the permission")
                }
            };
            target.output.print(&json!({ "role": role }), |_| format!("role {role} {outcome}\n"))
        })
    }
}

impl Access {
    fn to_proto(self) -> Type {
        match self {
            Self::Read => Type::Read,
            Self::Write => Type::Write,
            Self::Readwrite => Type::Readwrite,
        }
    }
}

fn access_name(permission: &Permission) -> String {
    permission.perm_type().as_str_name().to_lowercase()
}

fn permission_json(permission: &Permission) -> Value {
    let mut fields = Map::from_iter([("access".to_owned(), access_name(permission).into())]);
    insert_bytes(&mut fields, "key", &permission.key);
    insert_bytes(&mut fields, "range_end", &permission.range_end);
    Value::Object(fields)
}

fn permission_line(permission: &Permission) -> String {
    let (access, key) = (access_name(permission), escape_bytes(&permission.key));
    match &permission.range_end[..] {
        [] => format!("{access} {key}\n"),
        [0] => format!("{access} from {key}\n"),
        range_end => format!("{access} from {key} to {} (exclusive)\n", escape_bytes(range_end)),
    }
}
