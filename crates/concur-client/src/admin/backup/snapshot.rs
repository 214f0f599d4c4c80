//! Saving one namespace. The snapshot is streamed to a temporary file, verified, and renamed into place.

pub(in crate::admin) mod confirmation;
pub(in crate::admin) mod destination;
pub(in crate::admin) mod files;
pub(in crate::admin) mod source;
pub(in crate::admin) mod transfer;

pub use transfer::{SavedSnapshot, SnapshotFormat};

use crate::admin::connection::connector::{Connector, Purpose};
use crate::admin::connection::directory_session::DirectorySession;
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::connection::scope::Scope;
use crate::directory::{NamespaceView, RegionRule};
use destination::Destination;
use source::SentSnapshot;
use std::path::Path;
use std::time::Duration;
use transfer::Transfer;

/// How long the notes about a saved snapshot may take.
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

/// Options of [`Admin::save_snapshot`].
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SnapshotOptions {
    /// The namespace; if empty, the primary one.
    pub namespace: String,
    /// The file's format.
    pub format: SnapshotFormat,
    /// The region in which the file is stored. A namespace that may not be there is refused; if it is `None`, any that has a rule.
    pub region: Option<String>,
    /// Whether a member without a quorum may serve it if no other can. The snapshot may then lack acknowledged writes. It also
    /// accepts one member's state while the members differ and no majority agrees.
    pub allow_stale: bool,
    /// The password that `root` gets in a file in etcd's format, if it has the operator's by reference.
    pub root_password: Option<String>,
}

impl std::fmt::Debug for SnapshotOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { namespace, format, region, allow_stale, root_password: _ } = self;
        write!(f, "SnapshotOptions {{ namespace: {namespace:?}, format: {format:?}, region: {region:?}, allow_stale: {allow_stale}, .. }}")
    }
}

impl Admin {
    /// Saves a snapshot of one namespace. The file appears once it is verified and durable, and only its owner can read it. Syncing it
    /// blocks the calling thread.
    ///
    /// # Errors
    ///
    /// Fails if no member has a quorum, the user is neither its `root` nor an operator who may back up, the residency rule forbids it, or the file cannot be written.
    /// An existing file is replaced only if it is empty or a snapshot. A disputed state is an error too, but its file stays.
    pub async fn save_snapshot(&self, file: impl AsRef<Path>, options: &SnapshotOptions) -> Result<SavedSnapshot> {
        let SnapshotOptions { namespace, format, region, allow_stale, root_password } = options;
        let (file, root_password) = (file.as_ref(), root_password.as_deref());
        files::require_local_path(file)?;
        files::check_replaceable(file)?;
        let destination = region.as_deref().map_or(Destination::Undeclared, Destination::Region);
        let transfer = Transfer {
            connector: &self.connector,
            namespace,
            format: *format,
            destination,
            file: file.into(),
            root_password,
            bytes_max: u64::MAX,
            cut: None,
            backup_id: None,
        };
        let SentSnapshot { saved, confirmation } = source::save_from_any_member(&transfer, *allow_stale).await?;
        let member = confirmation.connector.clone();
        tokio::join!(confirmation.send(), self.report_omissions(options, member));
        if saved.is_disputed && !allow_stale {
            return Err(Error::failed("the snapshot is saved, but has a disputed state, which may be wrong; --allow-stale accepts that"));
        }
        Ok(saved)
    }

    /// Names the namespaces that the file lacks, and a residency rule that it cannot store. A server that cannot list them does not fail the call.
    async fn report_omissions(&self, options: &SnapshotOptions, member: Connector) {
        let list = async {
            // The user may be a tenant, whose credentials must stay at the members.
            let is_anonymous = member.options.login.is_none() && member.options.token.is_empty();
            let connector = if is_anonymous { member.within(Scope::Cluster, Purpose::Operator) } else { member };
            DirectorySession::of(connector)?.list().await
        };
        let Ok(Ok(view)) =
            tokio::time::timeout(self.connector.timeout().min(self.connector.check.distance.stretch(LISTING_TIMEOUT)), list).await
        else {
            return;
        };
        let is_saved = |namespace: &&NamespaceView| match options.namespace.as_str() {
            "" => namespace.is_primary || !view.has_directory && (namespace.name == "default" || view.namespaces.len() == 1),
            name => namespace.name == name,
        };
        let others = view.serving_namespaces().filter(|namespace| !is_saved(namespace));
        let others: Vec<_> = others.map(|namespace| namespace.name.as_str()).collect();
        if !others.is_empty() {
            let message = format!("this snapshot leaves out {}: `concur backup save` saves every namespace", others.join(", "));
            self.connector.note(&message);
        }
        if let Some(NamespaceView { name, spec, .. }) = view.serving_namespaces().find(is_saved)
            && spec.regions != RegionRule::Anywhere
            && options.format == SnapshotFormat::Etcd
        {
            let rule = &spec.regions;
            self.connector.warn(&format!("{name} must stay in {rule}, but etcd's format cannot store that rule, so no restore checks it"));
        }
    }
}
