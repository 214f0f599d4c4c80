//! `concur role`: manages the roles of a namespace, and their permissions.

use super::{Change, TargetArgs, call_auth};
use crate::connection::block_on;
use crate::exit::{CliResult, ExitStatus, Failure};
use crate::output::{escape_bytes, insert_bytes};
use crate::store::KeyRangeArgs;
use clap::{Args, Subcommand, ValueEnum};
use concur_client::admin::KeyspaceAdmin;
use concur_client::admin::etcd::RequestKind;
use concur_client::kv;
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
            if let Some(keyspace) = self.target().open_keyspace().await? {
                return self.run_on_shards(&keyspace).await;
            }
            let (RoleArgs { role, target }, outcome) = match self {
                Self::List(target) => {
                    let connection = target.connect().await?;
                    return target.print_names("roles", &call_auth!(connection, Read, role_list(pb::AuthRoleListRequest {}))?.roles);
                }
                Self::Get(RoleArgs { role, target }) => {
                    let connection = target.connect().await?;
                    let permissions = call_auth!(connection, Read, role_get(pb::AuthRoleGetRequest { role }))?.perm;
                    return print_permissions(&target, &permissions);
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
                    let (connection, perm) = (args.target.connect().await?, Some(to_proto(access.to_permission(&range))));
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

    fn target(&self) -> &TargetArgs {
        match self {
            Self::List(target) => target,
            Self::Add(args) | Self::Remove(args) | Self::Get(args) => &args.target,
            Self::GrantPermission { role_args, .. } | Self::RevokePermission { role_args, .. } => &role_args.target,
        }
    }

    async fn run_on_shards(&self, keyspace: &KeyspaceAdmin) -> CliResult {
        let (role, change, outcome) = match self {
            Self::List(target) => {
                let users = keyspace.users().await?;
                target.print_names("roles", &users.role_names())?;
                return Ok(users.check()?);
            }
            Self::Get(RoleArgs { role, target }) => {
                let users = keyspace.users().await?;
                let printed =
                    users.permissions_of(role).map(|list| print_permissions(target, &Vec::from_iter(list.into_iter().map(to_proto))));
                users.check()?;
                return printed.ok_or_else(|| Failure::new(ExitStatus::Failure, format!("no shard has the role {role}")))?;
            }
            Self::Add(RoleArgs { role, .. }) => (role, Change::RoleAdd { name: role.clone() }, "is added"),
            Self::Remove(RoleArgs { role, .. }) => (role, Change::RoleDelete { name: role.clone() }, "is removed"),
            Self::GrantPermission { role_args: RoleArgs { role, .. }, access, range } => (
                role,
                Change::RoleGrantPermission { name: role.clone(), permission: Some(access.to_permission(range)) },
                "has the permission",
            ),
            Self::RevokePermission { role_args: RoleArgs { role, .. }, range } => {
                let (key, range_end) = range.to_etcd_range();
                (role, Change::RoleRevokePermission { name: role.clone(), key, range_end }, "no longer has the permission")
            }
        };
        self.target().change_shards(keyspace, change, json!({ "role": role }), &format!("role {role} {outcome}")).await
    }
}

impl Access {
    fn to_permission(self, range: &KeyRangeArgs) -> kv::Permission {
        let (key, range_end) = range.to_etcd_range();
        let access = match self {
            Self::Read => kv::Access::Read,
            Self::Write => kv::Access::Write,
            Self::Readwrite => kv::Access::ReadWrite,
        };
        kv::Permission { access, key, range_end }
    }
}

fn to_proto(kv::Permission { access, key, range_end }: kv::Permission) -> Permission {
    let perm_type = match access {
        kv::Access::Read => Type::Read,
        kv::Access::Write => Type::Write,
        kv::Access::ReadWrite => Type::Readwrite,
    };
    Permission { perm_type: perm_type as i32, key, range_end }
}

fn print_permissions(target: &TargetArgs, permissions: &[Permission]) -> CliResult {
    let value = json!({ "permissions": permissions.iter().map(permission_json).collect::<Vec<_>>() });
    target.output.print(&value, |_| permissions.iter().map(permission_line).collect())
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
