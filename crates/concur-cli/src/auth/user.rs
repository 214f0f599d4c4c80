//! `concur user`: manages the users of a namespace.

use super::{Change, TargetArgs, call_auth};
use crate::connection::block_on;
use crate::exit::{CliResult, ExitStatus, Failure};
use crate::password::NewLoginArgs;
use clap::{Args, Subcommand};
use concur_client::admin::KeyspaceAdmin;
use concur_client::admin::etcd::RequestKind;
use concur_proto::{authpb, etcdserverpb as pb};
use serde_json::json;

/// Manage the users of a namespace
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user
    Add {
        #[command(flatten)]
        login: LoginArgs,
        /// Identify the user only by a client certificate
        #[arg(long, env = "CONCUR_NO_PASSWORD", conflicts_with = "password_stdin")]
        no_password: bool,
    },
    /// Remove a user
    #[command(alias = "delete")]
    Remove(UserArgs),
    /// List the users
    List(TargetArgs),
    /// List a user's roles
    Get(UserArgs),
    /// Change a user's password
    Passwd(LoginArgs),
    /// Grant a role to a user
    GrantRole(UserRoleArgs),
    /// Revoke a role from a user
    RevokeRole(UserRoleArgs),
}

#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    /// User name
    name: String,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UserRoleArgs {
    #[command(flatten)]
    user_args: UserArgs,
    /// Role name
    role: String,
}

#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    #[command(flatten)]
    new: NewLoginArgs,
    #[command(flatten)]
    target: TargetArgs,
}

impl UserCommand {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            if let Some(keyspace) = self.target().open_keyspace().await? {
                return self.run_on_shards(&keyspace).await;
            }
            let (target, name, outcome, is_pending) = match self {
                Self::List(target) => {
                    let connection = target.connect().await?;
                    return target.print_names("users", &call_auth!(connection, Read, user_list(pb::AuthUserListRequest {}))?.users);
                }
                Self::Get(UserArgs { name, target }) => {
                    let connection = target.connect().await?;
                    return target.print_names("roles", &call_auth!(connection, Read, user_get(pb::AuthUserGetRequest { name }))?.roles);
                }
                Self::Add { login, no_password } => {
                    let ((name, password), connection) = (login.new.read(!no_password)?, login.target.connect().await?);
                    let options = Some(authpb::UserAddOptions { no_password });
                    let request = pb::AuthUserAddRequest { name: name.clone(), password, options, ..Default::default() };
                    let is_pending = call_auth!(connection, Write, user_add(request))?;
                    (login.target, name, "is added".to_owned(), is_pending)
                }
                Self::Remove(UserArgs { name, target }) => {
                    let connection = target.connect().await?;
                    let is_pending = call_auth!(connection, Write, user_delete(pb::AuthUserDeleteRequest { name: name.clone() }))?;
                    (target, name, "is removed".to_owned(), is_pending)
                }
                Self::Passwd(login) => {
                    let ((name, password), connection) = (login.new.read(true)?, login.target.connect().await?);
                    let request = pb::AuthUserChangePasswordRequest { name: name.clone(), password, ..Default::default() };
                    let is_pending = call_auth!(connection, Write, user_change_password(request))?;
                    (login.target, name, "has a new password".to_owned(), is_pending)
                }
                Self::GrantRole(UserRoleArgs { user_args: UserArgs { name, target }, role }) => {
                    let (connection, outcome) = (target.connect().await?, format!("has the role {role}"));
                    let is_pending =
                        call_auth!(connection, Write, user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role }))?;
                    (target, name, outcome, is_pending)
                }
                Self::RevokeRole(UserRoleArgs { user_args: UserArgs { name, target }, role }) => {
                    let (connection, outcome) = (target.connect().await?, format!("no longer has the role {role}"));
                    let is_pending =
                        call_auth!(connection, Write, user_revoke_role(pb::AuthUserRevokeRoleRequest { name: name.clone(), role }))?;
                    (target, name, outcome, is_pending)
                }
            };
            target.print_change(json!({ "user": name }), &format!("user {name} {outcome}"), is_pending)
        })
    }

    fn target(&self) -> &TargetArgs {
        match self {
            Self::List(target) => target,
            Self::Get(args) | Self::Remove(args) => &args.target,
            Self::Add { login, .. } | Self::Passwd(login) => &login.target,
            Self::GrantRole(args) | Self::RevokeRole(args) => &args.user_args.target,
        }
    }

    async fn run_on_shards(&self, keyspace: &KeyspaceAdmin) -> CliResult {
        let (name, change, outcome) = match self {
            Self::List(target) => {
                let users = keyspace.users().await?;
                target.print_names("users", &users.user_names())?;
                return Ok(users.check()?);
            }
            Self::Get(UserArgs { name, target }) => {
                let users = keyspace.users().await?;
                let printed = users.roles_of(name).map(|roles| target.print_names("roles", &roles));
                users.check()?;
                return printed.ok_or_else(|| Failure::new(ExitStatus::Failure, format!("no shard has the user {name}")))?;
            }
            Self::Add { login, no_password } => {
                let (name, password) = login.new.read(!no_password)?;
                let password = if *no_password { Default::default() } else { keyspace.hash_password(&password).await? };
                (name.clone(), Change::UserAdd { name, password, no_password: *no_password }, "is added".into())
            }
            Self::Remove(UserArgs { name, .. }) => (name.clone(), Change::UserDelete { name: name.clone() }, "is removed".into()),
            Self::Passwd(login) => {
                let (name, password) = login.new.read(true)?;
                let password = keyspace.hash_password(&password).await?;
                (name.clone(), Change::UserChangePassword { name, password }, "has a new password".into())
            }
            Self::GrantRole(UserRoleArgs { user_args: UserArgs { name, .. }, role }) => {
                (name.clone(), Change::UserGrantRole { name: name.clone(), role: role.clone() }, format!("has the role {role}"))
            }
            Self::RevokeRole(UserRoleArgs { user_args: UserArgs { name, .. }, role }) => {
                (name.clone(), Change::UserRevokeRole { name: name.clone(), role: role.clone() }, format!("no longer has the role {role}"))
            }
        };
        self.target().change_shards(keyspace, change, json!({ "user": name }), &format!("user {name} {outcome}")).await
    }
}
