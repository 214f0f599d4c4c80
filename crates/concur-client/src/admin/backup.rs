//! Saving a whole cluster: one snapshot per namespace, the audit log and a manifest.

use super::connector::Connector;
use super::directory_session::DirectorySession;
use super::error::{Error, Result};
use super::handle::Admin;
use super::snapshot::destination::{Destination, SaveError};
use super::snapshot::files::{io_failure, sync_parent, write_durably};
use super::snapshot::source::save_from_any_member;
use super::snapshot::transfer::{SavedSnapshot, SnapshotFormat, Transfer};
use crate::directory::{ClusterView, NamespaceView, RegionRule};
use concur::offline::{Manifest, ManifestEntry, SnapshotInfo};
use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

const AUDIT_FILE_NAME: &str = "audit.jsonl";

/// Options of [`Admin::save_backup`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupOptions {
    /// The region in which the backup is stored. Namespaces that may not be there are skipped; if it is `None`, all that have a rule.
    pub region: Option<String>,
    /// Whether to also save namespaces without a quorum, which may lack acknowledged writes.
    pub allow_stale: bool,
}

impl Admin {
    /// Saves every namespace into an empty or absent directory, one after another. Check [`Manifest::skipped`] for those that their
    /// residency rules kept out. To restore them, begin with [`Manifest::read`].
    ///
    /// # Errors
    ///
    /// As for [`save_snapshot`](Self::save_snapshot). The call then removes its files.
    pub async fn save_backup(&self, directory: impl AsRef<Path>, options: &BackupOptions) -> Result<Manifest> {
        BackupWriter { connector: &self.connector, directory: directory.as_ref(), options }.run().await
    }
}

struct BackupWriter<'a> {
    connector: &'a Connector,
    directory: &'a Path,
    options: &'a BackupOptions,
}

/// A namespace to save, with a connector that reaches its voters.
type Source = (NamespaceView, Connector);

impl BackupWriter<'_> {
    async fn run(self) -> Result<Manifest> {
        let (cluster, session, sources) = self.list_namespaces().await?;
        if let Some(region) = &self.options.region
            && cluster.has_directory
            && cluster.regions.iter().all(|known| known.name != *region)
        {
            let message = format!("there is no region `{region}`; add it with `concur region add {region}`");
            return Err(Error::invalid(message));
        }
        create_empty_directory(self.directory)?;
        self.save_all(&session, &cluster, &sources).await.inspect_err(|_| {
            // Leave the directory empty, so that the call can be repeated.
            let snapshots = sources.keys().enumerate().map(|(index, name)| file_name(index, name));
            snapshots.chain([AUDIT_FILE_NAME.into()]).for_each(|name| drop(std::fs::remove_file(self.directory.join(name))));
        })
    }

    /// The most recent view of the cluster, the session that gave it, and the namespaces of the whole cluster, by name.
    async fn list_namespaces(&self) -> Result<(ClusterView, DirectorySession, BTreeMap<String, Source>)> {
        let (mut cluster, mut session) = list(self.connector).await?;
        let mut sources = BTreeMap::new();
        add_sources(&mut sources, &cluster, self.connector);
        // Without a directory, each node knows only its own namespaces. A node that is cut off may have an old directory, or none.
        let node_addresses = cluster.nodes.iter().map(|node| concur_tls::address(&node.client));
        for endpoint in self.connector.preferring(node_addresses).endpoints() {
            if cluster.has_directory && !cluster.is_stale {
                break;
            }
            let at_node = self.connector.with_endpoints(vec![endpoint.clone()]);
            let node_first = self.connector.preferring(at_node.endpoints().into_iter());
            match list(&at_node).await {
                Ok((view, node_session)) if view.has_directory && !(view.is_stale && cluster.has_directory) => {
                    (cluster, session, sources) = (view, node_session, BTreeMap::new());
                    add_sources(&mut sources, &cluster, &node_first);
                }
                _ if cluster.has_directory => {}
                Ok((view, _)) => add_sources(&mut sources, &view, &node_first),
                Err(failure) => {
                    let url = concur_tls::url(&endpoint);
                    self.connector.warn(&format!("the backup lacks any namespace that only {url} knows: {failure}"));
                }
            }
        }
        if cluster.is_stale {
            if !self.options.allow_stale {
                return Err(Error::from(SaveError::Stale).with_context("no backup was made, because the directory was not read"));
            }
            self.connector.warn("the directory has no quorum, so the backup may lack the newest namespaces");
        }
        Ok((cluster, session, sources))
    }

    /// Writes the snapshots, the audit log that records them, and then the manifest.
    async fn save_all(&self, session: &DirectorySession, cluster: &ClusterView, sources: &BTreeMap<String, Source>) -> Result<Manifest> {
        let mut manifest = Manifest::new(cluster, self.options.region.clone());
        for (index, (name, source)) in sources.iter().enumerate() {
            match self.save_namespace(cluster, source, &file_name(index, name)).await {
                Ok(entry) => manifest.namespaces.push(entry),
                Err(SaveError::Refused(reason)) => drop(manifest.skipped.insert(name.clone(), reason)),
                Err(error) => {
                    return Err(Error::from(error).with_context(&format!("no backup was made, because {name} was not saved")));
                }
            }
        }
        if let Some(reason) = manifest.skipped.values().next().filter(|_| manifest.namespaces.is_empty()) {
            return Err(Error::failed(format!("no backup was made, because every namespace was skipped: {reason}")));
        }
        if cluster.has_directory {
            let context = "no backup was made, because the audit log was not saved";
            let lines = session.directory.audit_log().await.map_err(|error| Error::from(error).with_context(context))?;
            let text: String = lines.iter().flat_map(|line| [line.trim_end(), "\n"]).collect();
            write_durably(&self.directory.join(AUDIT_FILE_NAME), text.as_bytes())?;
        }
        write_durably(&self.directory.join(Manifest::FILE_NAME), manifest.to_string().as_bytes())?;
        Ok(manifest)
    }

    /// Writes one snapshot, and returns its entry in the manifest.
    async fn save_namespace(
        &self,
        cluster: &ClusterView,
        (namespace, connector): &Source,
        file_name: &str,
    ) -> Result<ManifestEntry, SaveError> {
        let (name, rule) = (&namespace.name, &namespace.spec.regions);
        // The serving node decides. Checking here too means that a skipped namespace need not be reachable.
        let region = cluster.regions.iter().find(|region| Some(&region.name) == self.options.region.as_ref());
        if *rule != RegionRule::Anywhere && !region.is_some_and(|region| rule.allows(&region.name, &region.jurisdictions)) {
            return Err(SaveError::Refused(format!("it must stay in {rule}")));
        }
        let destination = self.options.region.as_deref().map_or(Destination::UnrestrictedOnly, Destination::Region);
        let file = &self.directory.join(file_name);
        let transfer = Transfer { connector, namespace: name, format: SnapshotFormat::Concur, destination, file };
        let SavedSnapshot { info, size_bytes, endpoint } = save_from_any_member(&transfer, self.options.allow_stale).await?;
        match info {
            SnapshotInfo::Concur(summary) if summary.group == namespace.id => {
                Ok(ManifestEntry::new(cluster, namespace, file_name, &summary, size_bytes))
            }
            _ => Err(Error::failed(format!("{endpoint} serves another namespace of that name; repeat the command")).into()),
        }
    }
}

async fn list(connector: &Connector) -> Result<(ClusterView, DirectorySession)> {
    let session = DirectorySession::open(connector).await?;
    Ok((session.list().await?, session))
}

fn add_sources(sources: &mut BTreeMap<String, Source>, view: &ClusterView, connector: &Connector) {
    for namespace in view.serving_namespaces() {
        let addresses = namespace.voters.iter().filter_map(|name| view.node(name)).map(|node| concur_tls::address(&node.client));
        sources.entry(namespace.name.clone()).or_insert_with(|| (namespace.clone(), connector.preferring(addresses)));
    }
}

/// The name of a namespace's snapshot. The number keeps names distinct on file systems that ignore case.
fn file_name(index: usize, namespace: &str) -> String {
    format!("{index:04}-{}.snapshot", namespace.replace('/', "_"))
}

fn create_empty_directory(path: &Path) -> Result {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| io_failure("create", path, &error))?;
    let mut entries = std::fs::read_dir(path).map_err(|error| io_failure("read", path, &error))?;
    if entries.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == "lost+found")) {
        return Err(Error::invalid(format!("{} is not empty: choose a new directory for each backup", path.display())));
    }
    sync_parent(path)
}
