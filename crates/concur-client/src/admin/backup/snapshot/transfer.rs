//! `Transfer` streams one member's snapshot into a file, and verifies it.

use super::destination::{Destination, SaveError, SnapshotOrigin};
use super::files::io_failure;
use crate::admin::backup::cut::CutId;
use crate::admin::connection::connector::{Connector, Notice};
use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::{Error, Result};
use crate::connection::scope::Scope;
use concur_backup::files::{Access, PendingFile};
use concur_backup::{FileOptions, SnapshotInfo};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{SnapshotPart, SnapshotRequest};
use concur_proto::etcdserverpb::{self, SnapshotResponse, cluster_client::ClusterClient, maintenance_client::MaintenanceClient};
use std::fs::File;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tonic::metadata::MetadataValue;
use tonic::{Status, Streaming};

/// The maximum number of received chunks that are waiting to be written.
const BUFFERED_CHUNKS_MAX: usize = 4;
/// The interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The format of a snapshot file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotFormat {
    /// Concur's own.
    #[default]
    Concur,
    /// etcd's, which both etcd and Concur save and restore.
    Etcd,
}

/// A verified snapshot file.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SavedSnapshot {
    /// A summary of its contents.
    pub info: SnapshotInfo,
    /// Its size.
    pub size_bytes: u64,
    /// The member that sent it.
    pub endpoint: String,
    /// Whether no member had a quorum, so that it may lack acknowledged writes.
    pub is_stale: bool,
    pub(crate) is_disputed: bool,
    pub(crate) origin: SnapshotOrigin,
}

pub(crate) struct Transfer<'a> {
    pub(crate) connector: &'a Connector,
    /// If empty, the primary one.
    pub(crate) namespace: &'a str,
    pub(crate) format: SnapshotFormat,
    pub(crate) destination: Destination<'a>,
    pub(crate) file: PathBuf,
    pub(crate) root_password: Option<&'a str>,
    /// The limit on a temporary file in Concur's format.
    pub(crate) bytes_max: u64,
    /// The cut whose state is saved, in place of the present one.
    pub(crate) cut: Option<&'a CutId>,
    /// The backup to which it belongs.
    pub(crate) backup_id: Option<u64>,
}

/// Whether a snapshot may come from a member without a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Staleness {
    Rejected,
    Allowed,
}

impl Transfer<'_> {
    /// A connector to the namespace's members.
    pub(super) fn member_connector(&self) -> Connector {
        self.connector.for_backup(if self.namespace.is_empty() { Scope::Primary } else { Scope::of(self.namespace) })
    }

    pub(super) async fn save(&self, connection: &Connection, staleness: Staleness) -> Result<SavedSnapshot, SaveError> {
        let pending = PendingFile::create(&self.file, Access::Private).map_err(|error| io_failure("write", &self.file, &error))?;
        let ((info, size_bytes), origin) = match self.format {
            SnapshotFormat::Concur => {
                let (chunks, origin) = self.open_concur(connection).await?;
                (self.write_concur(connection, chunks, staleness, &pending).await?, origin)
            }
            SnapshotFormat::Etcd => {
                let (chunks, origin) = self.open_etcd(connection, staleness).await?;
                (self.write_etcd(connection, chunks, &pending).await?, origin)
            }
        };

        pending.commit().map_err(|error| io_failure("write", &self.file, &error))?;
        Ok(SavedSnapshot {
            info,
            size_bytes,
            endpoint: connection.endpoint.clone(),
            is_stale: staleness == Staleness::Allowed,
            is_disputed: false,
            origin,
        })
    }

    async fn open_concur(&self, connection: &Connection) -> Result<(Streaming<SnapshotPart>, SnapshotOrigin), SaveError> {
        let mut client = client!(ConcurClient, connection);
        let mut request = self.destination.request(SnapshotRequest { namespace: self.namespace.into() });
        if let Some(cut) = self.cut.and_then(|cut| cut.metadata().parse().ok()) {
            request.metadata_mut().insert(concur_proto::metadata::CUT, cut);
        }
        if let Some(id) = self.backup_id.and_then(|id| concur_directory::format_backup_id(id).parse().ok()) {
            request.metadata_mut().insert(concur_proto::metadata::BACKUP_ID, id);
        }
        self.destination.open(connection, client.snapshot(request)).await
    }

    async fn open_etcd(
        &self,
        connection: &Connection,
        staleness: Staleness,
    ) -> Result<(Streaming<SnapshotResponse>, SnapshotOrigin), SaveError> {
        if staleness == Staleness::Rejected {
            // etcd's stream does not say whether the member has caught up, but it has after a linearizable read.
            let request = etcdserverpb::MemberListRequest { linearizable: true };
            match connection.call(RequestKind::Read, client!(ClusterClient, connection).member_list(request)).await {
                Err(failure) if failure.is_transient() && connection.list_members().await.is_ok() => return Err(SaveError::Stale),
                result => drop(result?),
            }
        }
        let mut client = client!(MaintenanceClient, connection);
        let mut request = self.destination.request(etcdserverpb::SnapshotRequest {});
        if let Some(password) = self.root_password {
            request.metadata_mut().insert_bin("concur-root-password-bin", MetadataValue::from_bytes(password.as_bytes()));
        }
        self.destination.open(connection, client.snapshot(request)).await
    }

    /// Verifies the snapshot as it arrives.
    async fn write_concur(
        &self,
        connection: &Connection,
        mut chunks: Streaming<SnapshotPart>,
        staleness: Staleness,
        pending: &PendingFile,
    ) -> Result<(SnapshotInfo, u64), SaveError> {
        let file = pending.file().try_clone().map_err(|error| io_failure("write", &self.file, &error))?;
        let (sender, receiver) = mpsc::channel(BUFFERED_CHUNKS_MAX);
        let verifier = tokio::task::spawn_blocking(move || {
            concur_backup::inspect_snapshot(TeeReader { chunks: receiver, current_chunk: bytes::Bytes::new(), file })
        });
        let mut progress = Progress::start(self.connector);
        while let Some(chunk) = next_chunk(connection, &mut chunks).await? {
            if !chunk.caught_up && staleness == Staleness::Rejected {
                return Err(SaveError::Stale);
            }
            progress.add(chunk.payload.len());
            if progress.received_bytes > self.bytes_max {
                return Err(Error::failed(concur_backup::SavedBackup::spool_error(self.bytes_max).to_string()).into());
            }
            // The verifier drops the receiver on an error, and reports the error itself.
            if sender.send(chunk.payload).await.is_err() {
                break;
            }
        }
        drop(sender);
        let summary = verifier.await.map_err(|error| Error::failed(error.to_string()))?;
        let summary = summary.map_err(|error| Error::failed(format!("cannot save the snapshot from {}: {error}", connection.label())))?;
        Ok((SnapshotInfo::Concur(summary), progress.received_bytes))
    }

    /// Verifies the complete file.
    async fn write_etcd(
        &self,
        connection: &Connection,
        mut chunks: Streaming<SnapshotResponse>,
        pending: &PendingFile,
    ) -> Result<(SnapshotInfo, u64), SaveError> {
        let mut progress = Progress::start(self.connector);
        while let Some(chunk) = next_chunk(connection, &mut chunks).await? {
            progress.add(chunk.blob.len());
            pending.file().write_all(&chunk.blob).map_err(|error| io_failure("write", &self.file, &error))?;
        }
        match concur_backup::inspect_file(&pending.temporary_path(), FileOptions::default()) {
            Ok(info @ SnapshotInfo::Etcd(_)) => Ok((info, progress.received_bytes)),
            Ok(SnapshotInfo::Concur(_)) => Err(Error::failed(format!("{} did not send an etcd snapshot", connection.label())).into()),
            Err(error) => Err(Error::failed(format!("cannot save the snapshot from {}: {error}", connection.label())).into()),
        }
    }
}

async fn next_chunk<T>(connection: &Connection, chunks: &mut Streaming<T>) -> Result<Option<T>> {
    let status = match tokio::time::timeout(connection.timeout, chunks.message()).await {
        Ok(Ok(chunk)) => return Ok(chunk),
        Ok(Err(status)) => status,
        Err(_) => Status::deadline_exceeded("the next chunk did not arrive within --timeout"),
    };
    Err(connection.diagnose(RequestKind::Read, &status).await)
}

/// Reads the incoming chunks and copies them to the file.
struct TeeReader {
    chunks: mpsc::Receiver<bytes::Bytes>,
    current_chunk: bytes::Bytes,
    file: File,
}

impl Read for TeeReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        while self.current_chunk.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            self.file.write_all(&chunk)?;
            self.current_chunk = chunk;
        }
        let count = buffer.len().min(self.current_chunk.len());
        buffer[..count].copy_from_slice(&self.current_chunk.split_to(count));
        Ok(count)
    }
}

/// Counts the transferred bytes, and reports them to the listener.
pub(crate) struct Progress<'a> {
    connector: &'a Connector,
    started_at: Instant,
    reported_at: Option<Instant>,
    received_bytes: u64,
}

impl<'a> Progress<'a> {
    pub(crate) fn start(connector: &'a Connector) -> Self {
        Self { connector, started_at: Instant::now(), reported_at: None, received_bytes: 0 }
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        self.received_bytes += bytes as u64;
        if self.reported_at.unwrap_or(self.started_at).elapsed() >= PROGRESS_INTERVAL {
            (self.connector.listener)(Notice::Transfer(self.received_bytes, self.started_at.elapsed()));
            self.reported_at = Some(Instant::now());
        }
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        if self.reported_at.is_some() {
            (self.connector.listener)(Notice::TransferEnd);
        }
    }
}
