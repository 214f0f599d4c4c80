//! The users and roles of a keyspace. Each shard has its own copy, which this module reads as a set of [`AuthEntry`]s.
//!
//! A permission names keys, so only their route gets it. It is never clipped, because different permissions could then replace each other.

use super::{KeyspaceAdmin, ShardResults, run_all};
use crate::admin::connection::connector::Purpose;
use crate::admin::connection::routing::Target;
use crate::admin::connection::{RequestKind, client};
use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::keyspace::shard_messages::join_namespaces;
use crate::connection::scope::Scope;
use crate::{ClientError, Store};
use bytes::Bytes;
use concur_kv::keyspace::KeyspaceMap;
use concur_kv::{Access, AuthCommand, Command, KvError, Permission, ROOT};
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::{ExportUsersRequest, ExportUsersResponse, HashPasswordRequest, KeyPermission};
use std::collections::BTreeSet;

/// The start of a bcrypt hash. A new shard's `root` has a reference to the operator's password instead.
const HASH_PREFIX: &[u8] = b"$2";

/// The result of [`KeyspaceAdmin::change_auth`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuthChange {
    /// The number of shards that have the change.
    pub shard_count: usize,
    /// Those that had the added entry, or lacked the removed one, before the call.
    pub unchanged: Vec<String>,
}

/// The users and roles of the shards that responded. Its lists have the entries of any shard.
#[derive(Clone)]
pub struct KeyspaceUsers {
    map: KeyspaceMap,
    shards: ShardResults<BTreeSet<AuthEntry>>,
}

/// One part of a shard's auth state. Entries sort in an order in which they can be added.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum AuthEntry {
    Role(String),
    Permission { role: String, key: Bytes, range_end: Bytes, read: bool, write: bool },
    User { name: String, password_hash: Bytes, no_password: bool },
    Grant { user: String, role: String },
    Enabled,
}

impl KeyspaceAdmin {
    /// Reads every shard's users and roles. Call [`KeyspaceUsers::check`] to learn whether they agree.
    ///
    /// # Errors
    ///
    /// Fails if no shard responds, or the user is neither their `root` nor an `admin`.
    pub async fn users(&self) -> Result<KeyspaceUsers> {
        let shards = self.for_each_shard(|shard| self.export_users(shard)).await;
        if shards.succeeded.is_empty() {
            shards.check()?;
        }
        Ok(KeyspaceUsers { map: self.map.clone(), shards })
    }

    /// Hashes a password at the cluster's cost, for [`change_auth`](Self::change_auth).
    ///
    /// # Errors
    ///
    /// As for [`users`](Self::users), and if the password is too long.
    pub async fn hash_password(&self, password: &str) -> Result<Bytes> {
        let mut result = Err(self.no_route_error());
        // The first and the last shard of each route, so that an outage does not cost a timeout for every shard.
        for shard in Vec::from_iter(self.map.routes().iter().flat_map(|route| [route.shards.first(), route.shards.last()]).flatten()) {
            let call = async {
                let connection = self.admin.connect(Target::NamespaceAsRoot(shard)).await?;
                let request = HashPasswordRequest { namespace: shard.clone(), password: password.into() };
                Ok(connection.call(RequestKind::Read, client!(AdminClient, connection).hash_password(request)).await?.password_hash)
            };
            result = call.await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Applies a change to every shard, and a permission to its route. Adding a user that only some shards have sets
    /// its password in all.
    ///
    /// # Errors
    ///
    /// As for [`ShardResults::check`]. Also fails if every shard already has the added entry or lacks the removed one, or if a
    /// permission is neither within one route nor for all keys.
    pub async fn change_auth(&self, command: &AuthCommand) -> Result<AuthChange> {
        let range = confined_range(command);
        if range.is_some_and(|(key, range_end)| !self.map.covers(key, range_end)) {
            return Err(Error::invalid(
                "no route has this whole range: a permission is for keys of one route, or for all keys (--all-keys)",
            ));
        }
        let calls = self.shards_of(range).map(|shard| (shard.clone(), self.execute(shard, vec![command.clone()]))).collect();
        let results = run_all(calls).await;
        let unchanged = Vec::from_iter(results.succeeded.iter().filter(|(_, it)| it.is_some()).map(|(shard, _)| shard.clone()));
        let shard_count = results.succeeded.len();
        if unchanged.len() == shard_count {
            results.check()?;
            return Err(results.succeeded.into_values().flatten().next().map_or(self.no_route_error(), |it| ClientError::Store(it).into()));
        }
        if let AuthCommand::UserAdd { name, password, .. } = command.clone() {
            let change = vec![AuthCommand::UserChangePassword { name, password }];
            run_all(unchanged.iter().map(|shard| (shard.clone(), self.execute(shard, change.clone()))).collect()).await.check()?;
        }
        results.check().map(|()| AuthChange { shard_count, unchanged })
    }

    /// Gives a new route the users, the roles and the permissions for all keys on which the other routes' shards agree, and enables
    /// authentication if any of them has. It removes nothing, keeps passwords that were set, and skips a route whose shards agree on
    /// users of their own, unless it lacks that authentication. The listener gets the remaining differences.
    ///
    /// # Errors
    ///
    /// As for [`ShardResults::check`], and if there is no such route.
    pub async fn copy_users_to_route(&self, prefix: &[u8]) -> Result {
        let route = self.map.routes().iter().find(|route| route.prefix == prefix).ok_or_else(|| self.no_route_error())?;
        let mut users = self.users().await?;
        users.shards.check()?;
        let (targets, sources): (Vec<_>, Vec<_>) = users.shards.succeeded.iter().partition(|(shard, _)| route.shards.contains(shard));
        // A route that has users of its own may have revoked what the others still have.
        // An interrupted copy may look the same, but has not enabled authentication, which is its last step.
        let is_enabled = |(_, entries): &(_, &BTreeSet<AuthEntry>)| entries.contains(&AuthEntry::Enabled);
        let is_unprotected = sources.iter().any(is_enabled) && !targets.iter().all(is_enabled);
        let has_own_entry = |entry: &AuthEntry| matches!(entry, AuthEntry::Role(name) | AuthEntry::User { name, .. } if name != "root");
        if !is_unprotected && targets.iter().all(|(_, entries)| *entries == targets[0].1 && entries.iter().any(has_own_entry)) {
            users.differences().iter().for_each(|difference| self.admin.connector.warn(difference));
            return Ok(());
        }
        let mut wanted = BTreeSet::from_iter(sources.iter().flat_map(|(_, entries)| entries.iter()));
        if wanted.iter().any(|entry| entry.confined_key().is_some()) {
            let command = format!("concur role grant-permission --keyspace {}", self.name);
            self.admin.connector.note(&format!("only permissions for all keys extend to a new route; grant others with `{command}`"));
        }
        wanted.retain(|entry| {
            **entry == AuthEntry::Enabled || entry.confined_key().is_none() && sources.iter().all(|(_, entries)| entries.contains(entry))
        });
        let changes = targets.into_iter().map(|(shard, present)| (shard, missing_commands(&wanted, present)));
        let calls = Vec::from_iter(changes.filter(|(_, it)| !it.is_empty()).map(|(shard, it)| (shard.clone(), self.execute(shard, it))));
        let has_changes = !calls.is_empty();
        run_all(calls).await.check()?;
        if has_changes {
            let names = Vec::from_iter(wanted.iter().filter_map(|entry| Some(entry.user_name()?.escape_debug().to_string())));
            self.admin.connector.note(&format!("the route has received the roles and users of the others: [{}]", names.join(", ")));
            users = self.users().await?;
        }
        users.differences().iter().for_each(|difference| self.admin.connector.warn(difference));
        Ok(())
    }

    /// The users and roles of every shard, or of those that would get this permission.
    pub(in crate::admin) async fn exports_for(&self, permission: Option<&Permission>) -> Result<Vec<ExportUsersResponse>> {
        let range = permission.map(|permission| (&permission.key, &permission.range_end)).filter(|(key, end)| !is_all_keys(key, end));
        let exports = run_all(self.shards_of(range).map(|shard| (shard.clone(), self.export_of(shard.clone()))).collect()).await;
        exports.check()?;
        Ok(exports.succeeded.into_values().collect())
    }

    /// The shards of a range's route, or else all.
    fn shards_of(&self, range: Option<(&Bytes, &Bytes)>) -> std::vec::IntoIter<&String> {
        let routes = self.map.routes().iter().filter(|route| range.is_none_or(|(key, _)| key.starts_with(&route.prefix)));
        Vec::from_iter(routes.flat_map(|route| &route.shards)).into_iter()
    }

    async fn export_users(&self, namespace: String) -> Result<BTreeSet<AuthEntry>> {
        self.export_of(namespace).await.map(to_entries)
    }

    async fn export_of(&self, namespace: String) -> Result<ExportUsersResponse> {
        let connection = self.admin.connect(Target::NamespaceAsRoot(&namespace)).await?;
        connection.call(RequestKind::Read, client!(AdminClient, connection).export_users(ExportUsersRequest { namespace })).await
    }

    /// Returns the rejection of a command whose effect the shard had already.
    async fn execute(&self, shard: &str, commands: Vec<AuthCommand>) -> Result<Option<KvError>> {
        let store = Store::of(self.admin.connector.within(Scope::of(shard), Purpose::Root).for_client().await?.open_client()?);
        let mut rejection = None;
        for command in commands {
            match (repetition_error(&command), store.execute(Command::Auth(command)).await) {
                (Some(expected), Err(ClientError::Store(error))) if error == expected => rejection = Some(error),
                (_, result) => drop(store.client().diagnose(result).await?),
            }
        }
        Ok(rejection)
    }
}

impl KeyspaceUsers {
    /// Whether every shard that responded requires credentials.
    pub fn is_enabled(&self) -> bool {
        self.shards.succeeded.values().all(|entries| entries.contains(&AuthEntry::Enabled))
    }

    /// The users.
    pub fn user_names(&self) -> Vec<String> {
        self.select(|entry| entry.user_name().cloned())
    }

    /// The roles.
    pub fn role_names(&self) -> Vec<String> {
        self.select(|entry| if let AuthEntry::Role(name) = entry { Some(name.clone()) } else { None })
    }

    /// A user's roles; `None` if no shard has the user.
    pub fn roles_of(&self, name: &str) -> Option<Vec<String>> {
        let roles = self.select(|entry| match entry {
            AuthEntry::Grant { user, role } if user == name => Some(role.clone()),
            _ => None,
        });
        self.user_names().iter().any(|user| user == name).then_some(roles)
    }

    /// A role's permissions; `None` if no shard has the role.
    pub fn permissions_of(&self, role: &str) -> Option<Vec<Permission>> {
        let permissions = self.select(|entry| match entry.clone().into_command() {
            AuthCommand::RoleGrantPermission { name, permission } if name == role => permission,
            _ => None,
        });
        self.role_names().iter().any(|name| name == role).then_some(permissions)
    }

    /// Describes each difference between the shards.
    pub fn differences(&self) -> Vec<String> {
        self.select(|entry| {
            let key = entry.confined_key();
            let routes = self.map.routes().iter().filter(|route| key.is_none_or(|key| key.starts_with(&route.prefix)));
            let shards =
                routes.flat_map(|route| &route.shards).filter_map(|shard| Some((shard.as_str(), self.shards.succeeded.get(shard)?)));
            let (having, lacking): (Vec<_>, Vec<_>) = shards.partition(|(_, entries)| entries.contains(entry));
            let namesake = entry.user_name().filter(|name| lacking.iter().all(|(_, entries)| password_of(*entries, name).is_some()));
            let is_rare = having.len() <= lacking.len();
            let names = join_namespaces(if is_rare { &having } else { &lacking }.iter().map(|(shard, _)| *shard));
            match (entry, namesake) {
                _ if lacking.is_empty() => None,
                // This role has its effect whether or not it was added.
                (AuthEntry::Role(name), _) if name == ROOT => None,
                (_, Some(name)) => is_rare.then(|| format!("the user {} has another password in {names}", name.escape_debug())),
                (AuthEntry::Enabled, _) => {
                    Some(format!("authentication is {} in {names}", if is_rare { "enabled only" } else { "disabled" }))
                }
                _ => Some(format!("{entry} is {} {names}", if is_rare { "only in" } else { "missing from" })),
            }
        })
    }

    /// Checks that every shard has responded, and that they agree.
    ///
    /// # Errors
    ///
    /// As for [`ShardResults::check`], or [`ErrorKind::Unhealthy`] with the differences.
    pub fn check(&self) -> Result {
        self.shards.check()?;
        match self.differences().join("\n") {
            lines if lines.is_empty() => Ok(()),
            lines => {
                Err(Error::new(ErrorKind::Unhealthy, format!("the shards differ; repeat or undo each change with --keyspace\n{lines}")))
            }
        }
    }

    fn select<T: PartialEq>(&self, convert: impl Fn(&AuthEntry) -> Option<T>) -> Vec<T> {
        let mut items = Vec::from_iter(BTreeSet::from_iter(self.shards.succeeded.values().flatten()).into_iter().filter_map(convert));
        items.dedup();
        items
    }
}

/// Omits the password hashes.
impl std::fmt::Debug for KeyspaceUsers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyspaceUsers").field("users", &self.user_names()).field("roles", &self.role_names()).finish_non_exhaustive()
    }
}

impl AuthEntry {
    fn user_name(&self) -> Option<&String> {
        if let Self::User { name, .. } = self { Some(name) } else { None }
    }

    /// The first key of a permission that belongs to one route.
    fn confined_key(&self) -> Option<&Bytes> {
        match self {
            Self::Permission { key, range_end, .. } if !is_all_keys(key, range_end) => Some(key),
            _ => None,
        }
    }

    fn into_command(self) -> AuthCommand {
        match self {
            Self::Role(name) => AuthCommand::RoleAdd { name },
            Self::Permission { role, key, range_end, read, write } => {
                let access = match (read, write) {
                    (true, true) => Access::ReadWrite,
                    (false, true) => Access::Write,
                    (_, false) => Access::Read,
                };
                AuthCommand::RoleGrantPermission { name: role, permission: Some(Permission { access, key, range_end }) }
            }
            Self::User { name, password_hash, no_password } => AuthCommand::UserAdd { name, password: password_hash, no_password },
            Self::Grant { user, role } => AuthCommand::UserGrantRole { name: user, role },
            Self::Enabled => AuthCommand::Enable,
        }
    }
}

impl std::fmt::Display for AuthEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Role(name) => write!(f, "the role {}", name.escape_debug()),
            Self::Permission { role, key, .. } => write!(f, "a permission of the role {} at {}", role.escape_debug(), key.escape_ascii()),
            Self::User { name, .. } => write!(f, "the user {}", name.escape_debug()),
            Self::Grant { user, role } => write!(f, "the role {} of the user {}", role.escape_debug(), user.escape_debug()),
            Self::Enabled => f.write_str("authentication"),
        }
    }
}

fn to_entries(export: ExportUsersResponse) -> BTreeSet<AuthEntry> {
    let mut entries = BTreeSet::from_iter(export.auth_enabled.then_some(AuthEntry::Enabled));
    for role in export.roles {
        for KeyPermission { key, range_end, read, write } in role.permissions {
            entries.insert(AuthEntry::Permission { role: role.name.clone(), key, range_end, read, write });
        }
        entries.insert(AuthEntry::Role(role.name));
    }
    for user in export.users {
        entries.extend(user.roles.into_iter().map(|role| AuthEntry::Grant { user: user.name.clone(), role }));
        entries.insert(AuthEntry::User { name: user.name, password_hash: user.password_hash, no_password: user.certificate_only });
    }
    entries
}

fn password_of<'a>(entries: impl IntoIterator<Item = &'a AuthEntry>, user: &str) -> Option<&'a Bytes> {
    entries.into_iter().find_map(|entry| match entry {
        AuthEntry::User { name, password_hash, .. } if name == user => Some(password_hash),
        _ => None,
    })
}

/// The commands that give a shard the wanted entries.
fn missing_commands(wanted: &BTreeSet<&AuthEntry>, present: &BTreeSet<AuthEntry>) -> Vec<AuthCommand> {
    let commands = wanted.iter().filter(|entry| !present.contains(entry)).map(|entry| (*entry).clone().into_command());
    Vec::from_iter(commands.filter_map(|command| match command {
        AuthCommand::UserAdd { name, password, .. } if password_of(present, &name).is_some() => {
            let is_reference = password_of(present, &name).is_some_and(|hash| !hash.is_empty() && !hash.starts_with(HASH_PREFIX));
            is_reference.then_some(AuthCommand::UserChangePassword { name, password })
        }
        // The other shards disagree on this user's password.
        AuthCommand::UserGrantRole { name, .. } if password_of(wanted.iter().copied(), &name).is_none() => None,
        command => Some(command),
    }))
}

fn is_all_keys(key: &[u8], range_end: &[u8]) -> bool {
    key == [0] && range_end == [0]
}

/// The range of a permission that belongs to one route.
fn confined_range(command: &AuthCommand) -> Option<(&Bytes, &Bytes)> {
    match command {
        AuthCommand::RoleGrantPermission { permission: Some(Permission { key, range_end, .. }), .. }
        | AuthCommand::RoleRevokePermission { key, range_end, .. }
            if !is_all_keys(key, range_end) =>
        {
            Some((key, range_end))
        }
        _ => None,
    }
}

/// The error with which a store rejects the repetition of a command.
fn repetition_error(command: &AuthCommand) -> Option<KvError> {
    Some(match command {
        AuthCommand::UserAdd { .. } => KvError::UserExists,
        AuthCommand::UserDelete { .. } => KvError::UserNotFound,
        AuthCommand::UserRevokeRole { .. } => KvError::RoleNotGranted,
        AuthCommand::RoleAdd { .. } => KvError::RoleExists,
        AuthCommand::RoleDelete { .. } => KvError::RoleNotFound,
        AuthCommand::RoleRevokePermission { .. } => KvError::PermissionNotGranted,
        _ => return None,
    })
}
