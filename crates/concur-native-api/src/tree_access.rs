//! Turns a client's request to a tree into a command or a query with the identities that this node has verified.
//!
//! A request has no place for identities or sessions ([`concur_tree::native`]), and a tree accepts nothing else. The client's identities
//! are those that it would have on the ZooKeeper port: its IP address, its certificate's subject, and its credential. An `admin` of a
//! protected cluster is the superuser of every tree.

use crate::NativeFrontend;
use bytes::Bytes;
use concur_core::Wire;
use concur_http::scheduling::{ClientOrigin, client_origin};
use concur_kv_grpc::{AccessControl, ConfiguredSuperusers};
use concur_kv_service::auth::Credentials;
use concur_node::GroupEntry;
use concur_node::handle::Level;
use concur_proto::cause::ErrorCause;
use concur_tree::native::{decode_request, digest_token, parse_digest_token};
use concur_tree::{Command, Identity, Operation, Query};
use concur_tree_service::{LoginOutcome, LoginVerifier, ServerConfig, TreeCredentials, TreeHandle, TreeKind, certificate_identities};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use tonic::{Code, Status};

/// The longest credential. Its user name is copied into every command.
const CREDENTIAL_BYTES_MAX: usize = 1024;

pub(crate) fn tree_of(group: &GroupEntry) -> Option<&TreeHandle> {
    group.service()
}

/// Whether the current client is a tree's superuser; `None` if the group is not a tree, or has none.
pub fn is_tree_superuser(group: &GroupEntry, credentials: &Credentials) -> Option<bool> {
    is_superuser_under(&tree_of(group)?.options().server, credentials)
}

/// A node's options for all trees, including those that it does not host.
#[derive(Debug)]
pub struct ConfiguredTrees(pub TreeKind);

impl ConfiguredSuperusers for ConfiguredTrees {
    fn is_superuser(&self, kind: &str, namespace: &str, credentials: &Credentials) -> Option<bool> {
        if kind != concur_tree::KIND {
            return None;
        }
        is_superuser_under(&self.0.trees.get(namespace).unwrap_or(&self.0.other_trees).server, credentials)
    }
}

/// Verifies the clients of ZooKeeper's ports, once the node's frontends have started.
#[derive(Debug, Default)]
pub struct TreeLogins(pub OnceLock<Arc<AccessControl>>);

impl LoginVerifier for TreeLogins {
    fn verify(self: Arc<Self>, group: Arc<GroupEntry>, presented: TreeCredentials) -> Pin<Box<dyn Future<Output = LoginOutcome> + Send>> {
        Box::pin(async move {
            let Some((access, tree)) = self.0.get().zip(tree_of(&group)) else { return LoginOutcome::Unavailable };
            let certificate = Credentials { token: None, common_name: presented.common_name };

            let known_revision = access.primary_users_revision(Level::Eventual).await;
            let mut is_denied = true;
            for login in presented.logins.iter().map(|login| Some(login.as_str())).chain([None]).collect::<Vec<_>>() {
                let admission = async {
                    let interruption = access.follow_access(&group, &certificate, login).await?;
                    let digest = Credentials { token: login.map(digest_token), common_name: None };
                    let identities = verify_identities(&tree.options().server, 0, ClientOrigin::default(), &digest);
                    admit_strictly(access, &group, &identities, &certificate, login).await.map(|()| interruption)
                };
                match admission.await {
                    Ok(interruption) => return LoginOutcome::Admitted(Box::pin(async { drop(interruption.await) })),
                    Err(status) if is_transient(&status) => is_denied = false,
                    Err(_) => {}
                }
            }

            // A denial ends the session, so it must not rest on outdated users.
            let is_confirmed = is_denied && access.primary_users_revision(Level::Strong).await.is_some_and(|it| Some(it) == known_revision);
            if is_confirmed { LoginOutcome::Denied } else { LoginOutcome::Unavailable }
        })
    }
}

fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::ResourceExhausted | Code::FailedPrecondition | Code::Internal)
        || ErrorCause::attached_to(status) == Some(ErrorCause::InvalidToken)
}

/// Under strict access, a tree admits the users in the node's options, and those of the primary namespace. Anybody can invent a digest.
async fn admit_strictly(
    access: &AccessControl,
    group: &GroupEntry,
    identities: &[Identity],
    credentials: &Credentials,
    login: Option<&str>,
) -> Result<(), Status> {
    access.check_access_lease().await?;
    if identities.iter().any(|identity| identity.scheme == "sasl" || *identity == Identity::superuser()) {
        return Ok(());
    }
    access.authorize_connection(group, credentials, login).await
}

fn is_superuser_under(config: &ServerConfig, credentials: &Credentials) -> Option<bool> {
    let has_superuser = config.super_digest.is_some()
        || config.x509_super_user.is_some()
        || config.sasl_users.0.keys().any(|user| config.sasl_super_users.contains(user));
    // The superuser is the same at every feature level.
    has_superuser.then(|| verify_identities(config, 0, client_origin(), credentials).contains(&Identity::superuser()))
}

impl NativeFrontend {
    pub(crate) async fn tree_command(
        &self,
        group: &GroupEntry,
        tree: &TreeHandle,
        credentials: &Credentials,
        request: &Bytes,
    ) -> Result<Bytes, Status> {
        let Some(operation @ (Operation::Write(_) | Operation::Multi(_))) = decode_request(request) else {
            return Err(wrong_request_error(group));
        };
        check_size(tree, request)?;
        Ok(Command::Native { identities: self.identify_in_tree(group, tree, credentials).await?, operation }.to_bytes())
    }

    pub(crate) async fn tree_query(
        &self,
        group: &GroupEntry,
        tree: &TreeHandle,
        credentials: &Credentials,
        request: &Bytes,
    ) -> Result<Bytes, Status> {
        let Some(Operation::Read(read)) = decode_request(request) else { return Err(wrong_request_error(group)) };
        Ok(Query { identities: self.identify_in_tree(group, tree, credentials).await?, read }.to_bytes())
    }

    /// Returns the client's identities, once this member serves the tree.
    pub(crate) async fn identify_in_tree(
        &self,
        group: &GroupEntry,
        tree: &TreeHandle,
        credentials: &Credentials,
    ) -> Result<Vec<Identity>, Status> {
        let config = &tree.options().server;
        let mut identities = verify_identities(config, tree.feature_level(), client_origin(), credentials);
        let login = credentials.token.as_deref().and_then(parse_digest_token);
        let may_be_operator = login.is_none() && *credentials != Credentials::default();
        if may_be_operator && self.shared.access.admit_as_superuser(group, credentials).await? {
            identities.push(Identity::superuser());
        }
        concur_node::requests::annotate(|record| record.set_user(concur_tree_service::records::user_name(&identities)));
        if self.shared.access.is_strict() {
            admit_strictly(&self.shared.access, group, &identities, credentials, login.as_deref()).await?;
        }
        let schemes = &config.required_auth_schemes;
        if !schemes.is_empty() && !identities.iter().any(|it| schemes.contains(&it.scheme) || *it == Identity::superuser()) {
            let message = format!("this tree requires authentication by {}", schemes.join(" or "));
            return Err(ErrorCause::TreeNeedsLogin.attach(Status::unauthenticated(message)));
        }
        let wait_result = tokio::time::timeout(self.shared.request_timeout, tree.wait_until_serving()).await;
        wait_result.map_err(|_| Status::unavailable("this member does not serve the tree yet: it is joining, or has no quorum"))?;
        Ok(identities)
    }
}

fn verify_identities(config: &ServerConfig, feature_level: u32, origin: ClientOrigin, credentials: &Credentials) -> Vec<Identity> {
    let mut identities = Vec::from_iter(origin.ip.map(|ip| Identity::new("ip", ip.to_string())));
    let mut is_superuser = false;
    // A gateway's certificate identifies none of its clients.
    if credentials.common_name.is_some() {
        identities.extend(certificate_identities(&origin.subject_names, feature_level, config));
    }
    let credential = credentials.token.as_deref().and_then(parse_digest_token);
    if let Some(credential) = credential.filter(|credential| credential.len() <= CREDENTIAL_BYTES_MAX) {
        let digest = Identity::digest(&credential);
        is_superuser |= config.super_digest.as_ref() == Some(&digest.id);
        // Comparing hashes keeps the time of the comparison from revealing the password.
        let user = credential.split_once(':').map_or("", |(user, _)| user);
        if config.sasl_users.0.get(user).is_some_and(|password| Identity::digest(&format!("{user}:{password}")) == digest) {
            is_superuser |= config.sasl_super_users.iter().any(|name| name == user);
            identities.push(Identity::new("sasl", user));
        }
        identities.push(digest);
    }
    identities.extend(is_superuser.then(Identity::superuser));
    identities
}

/// A larger node would make ZooKeeper's clients drop their connection when they read it.
fn check_size(tree: &TreeHandle, request: &Bytes) -> Result<(), Status> {
    let (size, limit) = (request.len(), tree.options().server.frame_bytes_max);
    if size > limit {
        return Err(Status::invalid_argument(format!("the request has {size} bytes, but the tree's limit is {limit} (jute.maxbuffer)")));
    }
    Ok(())
}

fn wrong_request_error(group: &GroupEntry) -> Status {
    Status::invalid_argument(format!(
        "the namespace `{}` is a tree, and this is not a request of a tree's client; use `concur tree`",
        group.name
    ))
}
