//! `concur user`: manages the users of a namespace or a keyspace.

use super::TargetArgs;
use crate::access::password::NewLoginArgs;
use crate::connection::block_on;
use crate::terminal::exit::CliResult;
use clap::{Args, Subcommand};
use concur_client::admin::AuthUpdate;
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
            let users = self.target().users().await?;
            match &self {
                Self::List(target) => {
                    let report = users.user_names().await?;
                    target.print_names("users", &report.value)?;
                    Ok(report.check()?)
                }
                Self::Get(UserArgs { name, target }) => {
                    let report = users.roles_of(name).await?;
                    let printed = target.print_names("roles", &report.value);
                    report.check()?;
                    printed
                }
                Self::Add { login, no_password } => {
                    let (name, password) = login.new.read(!no_password)?;
                    let password = if *no_password { None } else { Some(password.as_str()) };
                    self.print_update(&users.add_user(&name, password).await?, &name, "is added")
                }
                Self::Remove(UserArgs { name, .. }) => self.print_update(&users.remove_user(name).await?, name, "is removed"),
                Self::Passwd(login) => {
                    let (name, password) = login.new.read(true)?;
                    self.print_update(&users.set_password(&name, &password).await?, &name, "has a new password")
                }
                Self::GrantRole(UserRoleArgs { user_args: UserArgs { name, .. }, role }) => {
                    self.print_update(&users.grant_role(name, role).await?, name, &format!("has the role {role}"))
                }
                Self::RevokeRole(UserRoleArgs { user_args: UserArgs { name, .. }, role }) => {
                    self.print_update(&users.revoke_role(name, role).await?, name, &format!("no longer has the role {role}"))
                }
            }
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

    fn print_update(&self, update: &AuthUpdate, name: &str, outcome: &str) -> CliResult {
        self.target().print_update(update, json!({ "user": name }), &format!("user {name} {outcome}"))
    }
}
