//! `concur role`: manages the roles of a namespace or a keyspace, and their permissions.

use super::TargetArgs;
use crate::connection::block_on;
use crate::data::store::KeyRangeArgs;
use crate::terminal::exit::CliResult;
use crate::terminal::output::{escape_bytes, insert_bytes};
use clap::{Args, Subcommand, ValueEnum};
use concur_client::admin::AuthUpdate;
use concur_client::kv::{self, Permission};
use serde_json::{Map, Value, json};

/// Manage the roles of a namespace
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role
    Add {
        #[command(flatten)]
        role_args: RoleArgs,
        /// Succeed without a change if the role exists
        #[arg(long, env = "CONCUR_EXIST_OK")]
        exist_ok: bool,
    },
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
        /// Change nothing if the role has this permission, and fail if it has another kind of access to the same range
        #[arg(long, env = "CONCUR_EXIST_OK")]
        exist_ok: bool,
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
        if let Self::GrantPermission { range, .. } = &self {
            range.to_explicit_range()?;
        }
        block_on(async {
            let users = self.target().users().await?;
            match &self {
                Self::List(target) => {
                    let report = users.role_names().await?;
                    target.print_names("roles", &report.value)?;
                    Ok(report.check()?)
                }
                Self::Get(RoleArgs { role, target }) => {
                    let report = users.permissions_of(role).await?;
                    let printed = print_permissions(target, &report.value);
                    report.check()?;
                    printed
                }
                Self::Add { role_args, exist_ok: false } => role_args.print_update(&users.add_role(&role_args.role).await?, "is added"),
                Self::Add { role_args, exist_ok: true } => {
                    role_args.print_addition(users.ensure_role(&role_args.role).await?, "is added", "exists already")
                }
                Self::Remove(args) => args.print_update(&users.remove_role(&args.role).await?, "is removed"),
                Self::GrantPermission { role_args, access, range, exist_ok: true } => {
                    let update = users.ensure_permission(&role_args.role, access.to_permission(range)).await?;
                    role_args.print_addition(update, "has the permission", "has the permission already")
                }
                Self::GrantPermission { role_args, access, range, exist_ok: false } => {
                    let update = users.grant_permission(&role_args.role, access.to_permission(range)).await?;
                    role_args.print_update(&update, "has the permission")
                }
                Self::RevokePermission { role_args, range } => {
                    let (key, range_end) = range.to_etcd_range();
                    let update = users.revoke_permission(&role_args.role, key, range_end).await?;
                    role_args.print_update(&update, "no longer has the permission")
                }
            }
        })
    }

    fn target(&self) -> &TargetArgs {
        match self {
            Self::List(target) => target,
            Self::Add { role_args: args, .. } | Self::Remove(args) | Self::Get(args) => &args.target,
            Self::GrantPermission { role_args, .. } | Self::RevokePermission { role_args, .. } => &role_args.target,
        }
    }
}

impl RoleArgs {
    fn print_update(&self, update: &AuthUpdate, outcome: &str) -> CliResult {
        let role = &self.role;
        self.target.print_update(update, json!({ "role": role }), &format!("role {role} {outcome}"))
    }

    fn print_addition(&self, update: Option<AuthUpdate>, outcome: &str, unchanged: &str) -> CliResult {
        let role = &self.role;
        self.target.print_addition(update, json!({ "role": role }), &format!("role {role} {outcome}"), &format!("role {role} {unchanged}"))
    }
}

impl Access {
    fn to_permission(self, range: &KeyRangeArgs) -> Permission {
        let (key, range_end) = range.to_etcd_range();
        let access = match self {
            Self::Read => kv::Access::Read,
            Self::Write => kv::Access::Write,
            Self::Readwrite => kv::Access::ReadWrite,
        };
        Permission { access, key, range_end }
    }
}

fn print_permissions(target: &TargetArgs, permissions: &[Permission]) -> CliResult {
    let value = json!({ "permissions": permissions.iter().map(permission_json).collect::<Vec<_>>() });
    target.output.print(&value, |_| permissions.iter().map(permission_line).collect())
}

fn access_name(permission: &Permission) -> &'static str {
    match permission.access {
        kv::Access::Read => "read",
        kv::Access::Write => "write",
        kv::Access::ReadWrite => "readwrite",
    }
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
