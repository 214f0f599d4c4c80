//! `concur user`: manages the users of a namespace or a keyspace.

use super::TargetArgs;
use crate::access::password::{NewLoginArgs, warn_of_outdated_profile};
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
        #[arg(long, conflicts_with = "password_stdin")]
        no_password: bool,
        /// Succeed without a change if the user exists with this password
        #[arg(long, env = "CONCUR_EXIST_OK")]
        exist_ok: bool,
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
    GrantRole {
        #[command(flatten)]
        grant: UserRoleArgs,
        /// Report whether the user had the role already
        #[arg(long, env = "CONCUR_EXIST_OK")]
        exist_ok: bool,
    },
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
                Self::Add { login, no_password, exist_ok } => {
                    let (name, password) = login.new.read(!no_password)?;
                    let password = if *no_password { None } else { Some(password.as_str()) };
                    if *exist_ok {
                        return self.print_addition(users.ensure_user(&name, password).await?, &name, "is added", "exists already");
                    }
                    self.print_update(&users.add_user(&name, password).await?, &name, "is added")
                }
                Self::Remove(UserArgs { name, .. }) => self.print_update(&users.remove_user(name).await?, name, "is removed"),
                Self::Passwd(login) => {
                    let (name, password) = login.new.read(true)?;
                    let update = users.set_password(&name, &password).await?;
                    if login.target.is_primary() {
                        warn_of_outdated_profile(&name, login.target.connect_args.profile_password_file(&name));
                    }
                    self.print_update(&update, &name, "has a new password")
                }
                Self::GrantRole { grant: UserRoleArgs { user_args: UserArgs { name, .. }, role }, exist_ok } => {
                    let outcome = format!("has the role {role}");
                    if *exist_ok {
                        let update = users.ensure_role_granted(name, role).await?;
                        return self.print_addition(update, name, &outcome, &format!("{outcome} already"));
                    }
                    self.print_update(&users.grant_role(name, role).await?, name, &outcome)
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
            Self::GrantRole { grant, .. } | Self::RevokeRole(grant) => &grant.user_args.target,
        }
    }

    fn print_update(&self, update: &AuthUpdate, name: &str, outcome: &str) -> CliResult {
        self.target().print_update(update, json!({ "user": name }), &format!("user {name} {outcome}"))
    }

    fn print_addition(&self, update: Option<AuthUpdate>, name: &str, outcome: &str, unchanged: &str) -> CliResult {
        self.target().print_addition(
            update,
            json!({ "user": name }),
            &format!("user {name} {outcome}"),
            &format!("user {name} {unchanged}"),
        )
    }
}
