//! `concur snapshot save`: streams a member's state to a temporary file in Concur's or etcd's format, verifies it, and renames it into
//! place.

use super::destination::{Destination, SaveError};
use super::io_failure;
use super::source::{Staleness, is_unavailable, save_from_any_member};
use super::summary::{self, concur_details, concur_headline, concur_json};
use crate::connection::{ConnectArgs, Connection, RequestKind, block_on, client};
use crate::directory::DirectorySession;
use crate::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::output::OutputArgs;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use concur::offline::{self, EtcdSummary, FileOptions, SnapshotInfo, Summary};
use concur_client::directory::{ClusterView, NamespaceState, NamespaceView, RegionRule};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{SnapshotPart, SnapshotRequest};
use concur_proto::etcdserverpb::{self, cluster_client::ClusterClient, maintenance_client::MaintenanceClient};
use std::fs::File;
use std::io::{IsTerminal, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tonic::{Code, Request, Streaming};

/// The maximum number of received chunks that are waiting to be written.
const BUFFERED_CHUNKS_MAX: usize = 4;
/// How a request is repeated while the member is sending another snapshot.
const BUSY_RETRIES_MAX: usize = 10;
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between progress updates on a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(crate) struct SaveArgs {
    /// Output file
    file: PathBuf,
    /// Snapshot format; etcd can restore from the `etcd` format
    #[arg(long = "format", env = "CONCUR_SNAPSHOT_FORMAT", value_enum, default_value = "concur", value_name = "FORMAT")]
    file_format: SnapshotFormat,
    /// Namespace to save [default: default]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", default_value = "", hide_default_value = true, value_name = "NAME")]
    namespace: String,
    /// Region in which the file is stored; a namespace that may not be there is refused [default: undeclared]
    #[arg(long, env = "CONCUR_BACKUP_REGION", value_parser = NonEmptyStringValueParser::new(), value_name = "NAME")]
    region: Option<String>,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// A snapshot file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SnapshotFormat {
    Concur,
    Etcd,
}

impl SaveArgs {
    pub(super) fn run(self) -> CliResult {
        match self.file_format {
            SnapshotFormat::Concur => self.run_concur(),
            SnapshotFormat::Etcd => self.run_etcd(),
        }
    }

    fn destination(&self) -> Destination<'_> {
        self.region.as_deref().map_or(Destination::Undeclared, Destination::Region)
    }

    fn run_concur(self) -> CliResult {
        block_on(async move {
            let save = async |connection: &Connection, staleness| {
                save_snapshot(connection, &self.namespace, self.destination(), staleness, &self.file).await
            };
            let ((summary, bytes), endpoint) = save_from_any_member(&self.connect_args, &self.namespace, Staleness::Allowed, save).await?;
            self.report_omissions().await;
            let namespace = if self.namespace.is_empty() { "default" } else { &self.namespace };
            let mut value = concur_json(&summary, &self.file, bytes);
            value["namespace"] = namespace.into();
            value["asked"] = endpoint.into();
            self.output.print(&value, |wide| {
                let file = self.file.display();
                format!(
                    "{file}   {namespace}   {}\n{}",
                    concur_headline(&summary, bytes),
                    if wide { concur_details(&summary) } else { String::new() }
                )
            })
        })
    }

    /// Names the namespaces that the file lacks, and an unchecked residency rule. A server that cannot list them does not fail the command.
    async fn report_omissions(&self) {
        let list = async { DirectorySession::open(&self.connect_args).await?.list().await };
        let Ok(Ok(view)) = tokio::time::timeout(self.connect_args.timeout, list).await else { return };
        let is_saved = |namespace: &&NamespaceView| match self.namespace.as_str() {
            "" => namespace.is_primary || !view.has_directory && (namespace.name == "default" || view.namespaces.len() == 1),
            name => namespace.name == name,
        };
        let others = serving_namespaces(&view).filter(|namespace| !is_saved(namespace));
        let others: Vec<_> = others.map(|namespace| namespace.name.as_str()).collect();
        if !others.is_empty() {
            let message = format!("this snapshot leaves out {}: `concur backup save` saves every namespace", others.join(", "));
            print_message(MessageKind::Note, &message);
        }
        if let Some(NamespaceView { name, spec, .. }) = serving_namespaces(&view).find(is_saved)
            && spec.regions != RegionRule::Anywhere
        {
            let rule = format!("{name} must stay in {}", spec.regions);
            if self.region.is_none() {
                print_message(MessageKind::Warning, &format!("{rule}, but this backup is in an undeclared region: pass --region"));
            }
            if self.file_format == SnapshotFormat::Etcd {
                print_message(MessageKind::Warning, &format!("{rule}, but etcd's format cannot store that rule, so no restore checks it"));
            }
        }
        if let Some(NamespaceView { name, id, .. }) = serving_namespaces(&view).find(is_saved)
            && *id != offline::group_id(name)
            && self.file_format == SnapshotFormat::Concur
        {
            let message =
                format!("`concur snapshot restore` cannot restore {name}, which was created at run time: use `concur backup save`");
            print_message(MessageKind::Warning, &message);
        }
    }

    async fn save_etcd_snapshot(&self, connection: &Connection, staleness: Staleness) -> Result<(EtcdSummary, u64), SaveError> {
        if staleness == Staleness::Rejected {
            // etcd's stream does not say whether the member has caught up, but it has after a linearizable read.
            let request = etcdserverpb::MemberListRequest { linearizable: true };
            match connection.call(RequestKind::Read, client!(ClusterClient, connection).member_list(request)).await {
                Err(failure) if is_unavailable(&failure) && connection.list_members().await.is_ok() => return Err(SaveError::Stale),
                result => drop(result?),
            }
        }
        let mut client = client!(MaintenanceClient, connection);
        let call = async |request| client.snapshot(request).await;
        let chunks = self.destination().request(connection, etcdserverpb::SnapshotRequest {}, call).await?;
        let temp_path = temporary_path(&self.file);
        let saved = write_etcd_snapshot(connection, chunks, &temp_path).await.inspect_err(|_| drop(std::fs::remove_file(&temp_path)))?;
        rename_durably(&temp_path, &self.file)?;
        Ok(saved)
    }

    fn run_etcd(self) -> CliResult {
        block_on(async move {
            let save = async |connection: &Connection, staleness| self.save_etcd_snapshot(connection, staleness).await;
            let ((summary, bytes), endpoint) = save_from_any_member(&self.connect_args, &self.namespace, Staleness::Allowed, save).await?;
            self.report_omissions().await;
            let mut value = summary::etcd_json(&summary, &self.file, bytes);
            value["asked"] = endpoint.into();
            self.output.print(&value, |_| format!("{}   {}\n", self.file.display(), summary::etcd_headline(&summary, bytes)))
        })
    }
}

/// The namespaces that serve clients.
pub(super) fn serving_namespaces(view: &ClusterView) -> impl Iterator<Item = &NamespaceView> {
    view.namespaces.iter().filter(|namespace| matches!(namespace.state, NamespaceState::Ready | NamespaceState::Moving))
}

/// Saves a verified snapshot in Concur's format. Returns its summary and its size.
pub(super) async fn save_snapshot(
    connection: &Connection,
    namespace: &str,
    destination: Destination<'_>,
    staleness: Staleness,
    file: &Path,
) -> Result<(Summary, u64), SaveError> {
    let mut client = client!(ConcurClient, connection);
    let message = SnapshotRequest { namespace: namespace.into() };
    let call = async |request: Request<SnapshotRequest>| {
        // A member sends one snapshot at a time, and may not have noticed yet that this command abandoned a stale one.
        for _ in 0..BUSY_RETRIES_MAX {
            match client.snapshot(Request::from_parts(request.metadata().clone(), Default::default(), request.get_ref().clone())).await {
                Err(status) if status.code() == Code::ResourceExhausted => tokio::time::sleep(BUSY_RETRY_INTERVAL).await,
                result => return result,
            }
        }
        client.snapshot(request).await
    };
    let chunks = destination.request(connection, message, call).await?;
    let temp_path = temporary_path(file);
    let write_result = write_concur_snapshot(connection, chunks, staleness, &temp_path).await;
    if write_result.is_err() {
        drop(std::fs::remove_file(&temp_path));
    }
    let saved = write_result?;
    rename_durably(&temp_path, file)?;
    Ok(saved)
}

/// Writes a small file that appears only once it is complete and durable.
pub(super) fn write_durably(file: &Path, contents: &[u8]) -> CliResult {
    let temp_path = temporary_path(file);
    let write = || {
        let mut temp_file = create_private_file(&temp_path)?;
        temp_file.write_all(contents)?;
        temp_file.sync_all()
    };
    write().inspect_err(|_| drop(std::fs::remove_file(&temp_path))).map_err(|error| io_failure("write", &temp_path, &error))?;
    rename_durably(&temp_path, file)
}

/// Streams an etcd snapshot to a file, and verifies the complete file.
async fn write_etcd_snapshot(
    connection: &Connection,
    mut chunks: Streaming<etcdserverpb::SnapshotResponse>,
    path: &Path,
) -> CliResult<(EtcdSummary, u64)> {
    let mut file = create_private_file(path).map_err(|error| io_failure("write", path, &error))?;
    let (mut progress, mut bytes) = (Progress::start(), 0);
    loop {
        let chunk = tokio::time::timeout(connection.timeout, chunks.message()).await;
        let chunk = chunk.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("the next chunk did not arrive within --timeout")));
        match chunk {
            Ok(Some(chunk)) => {
                progress.add(chunk.blob.len());
                bytes += chunk.blob.len() as u64;
                file.write_all(&chunk.blob).map_err(|error| io_failure("write", path, &error))?;
            }
            Ok(None) => break,
            Err(status) => return Err(connection.to_failure(RequestKind::Read, &status).await),
        }
    }
    drop(progress);
    file.sync_all().map_err(|error| io_failure("sync", path, &error))?;
    match offline::inspect_file(path, FileOptions::default()) {
        Ok(SnapshotInfo::Etcd(summary)) => Ok((summary, bytes)),
        Ok(SnapshotInfo::Concur(_)) => {
            Err(Failure::new(ExitStatus::Failure, format!("{} did not send an etcd snapshot", connection.endpoint)))
        }
        Err(error) => Err(Failure::new(ExitStatus::Failure, format!("cannot save the snapshot from {}: {error}", connection.endpoint))),
    }
}

/// Streams a Concur snapshot to a file, verifying it as it arrives.
async fn write_concur_snapshot(
    connection: &Connection,
    mut chunks: Streaming<SnapshotPart>,
    staleness: Staleness,
    path: &Path,
) -> Result<(Summary, u64), SaveError> {
    let file = create_private_file(path).map_err(|error| io_failure("write", path, &error))?;
    let (sender, receiver) = sync_channel(BUFFERED_CHUNKS_MAX);
    let verifier = tokio::task::spawn_blocking(move || {
        let mut reader = TeeReader { chunks: receiver, current_chunk: bytes::Bytes::new(), file, written_bytes: 0 };
        let summary = offline::inspect_snapshot(&mut reader);
        (summary, reader.written_bytes, reader.file)
    });
    let receive_result = forward_chunks(connection, &mut chunks, staleness, sender).await;
    let (summary, bytes, file) = verifier.await.map_err(|error| Failure::new(ExitStatus::Failure, error.to_string()))?;
    // Report a broken stream first, because it is the cause of a truncated file.
    receive_result?;
    let summary = summary
        .map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot save the snapshot from {}: {error}", connection.endpoint)))?;
    file.sync_all().map_err(|error| io_failure("sync", path, &error))?;
    Ok((summary, bytes))
}

async fn forward_chunks(
    connection: &Connection,
    chunks: &mut Streaming<SnapshotPart>,
    staleness: Staleness,
    sender: SyncSender<bytes::Bytes>,
) -> Result<(), SaveError> {
    let mut progress = Progress::start();
    loop {
        let chunk = tokio::time::timeout(connection.timeout, chunks.message()).await;
        let chunk = chunk.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("the next chunk did not arrive within --timeout")));
        match chunk {
            Ok(Some(chunk)) if !chunk.caught_up && staleness == Staleness::Rejected => return Err(SaveError::Stale),
            Ok(Some(chunk)) => {
                progress.add(chunk.payload.len());
                // Blocking on the disk is fine: the runtime has no other work. The verifier drops the receiver on an error, and reports the
                // error itself.
                if sender.send(chunk.payload).is_err() {
                    return Ok(());
                }
            }
            Ok(None) => return Ok(()),
            Err(status) => return Err(connection.to_failure(RequestKind::Read, &status).await.into()),
        }
    }
}

/// Reads the incoming chunks and copies them to the file.
struct TeeReader {
    chunks: Receiver<bytes::Bytes>,
    current_chunk: bytes::Bytes,
    file: File,
    written_bytes: u64,
}

impl Read for TeeReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        while self.current_chunk.is_empty() {
            let Ok(chunk) = self.chunks.recv() else { return Ok(0) };
            self.file.write_all(&chunk)?;
            self.written_bytes += chunk.len() as u64;
            self.current_chunk = chunk;
        }
        let count = buffer.len().min(self.current_chunk.len());
        buffer[..count].copy_from_slice(&self.current_chunk.split_to(count));
        Ok(count)
    }
}

/// The transfer's progress indicator on a terminal.
struct Progress {
    started_at: Instant,
    last_printed_at: Instant,
    received_bytes: usize,
    has_printed: bool,
}

impl Progress {
    fn start() -> Self {
        Self { started_at: Instant::now(), last_printed_at: Instant::now(), received_bytes: 0, has_printed: false }
    }

    fn add(&mut self, bytes: usize) {
        self.received_bytes += bytes;
        if self.last_printed_at.elapsed() >= PROGRESS_INTERVAL && std::io::stderr().is_terminal() {
            let mib = self.received_bytes as f64 / f64::from(1 << 20);
            eprint!("\r{mib:.1} MiB   {:.1} MiB/s ", mib / self.started_at.elapsed().as_secs_f64());
            (self.last_printed_at, self.has_printed) = (Instant::now(), true);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.has_printed {
            eprintln!();
        }
    }
}

/// Returns the temporary path to which a snapshot is written until it is complete.
fn temporary_path(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".part");
    file.with_file_name(name)
}

fn rename_durably(temp_path: &Path, file: &Path) -> CliResult {
    std::fs::rename(temp_path, file).map_err(|error| io_failure("rename the snapshot to", file, &error))?;
    sync_parent(file)
}

pub(super) fn sync_parent(file: &Path) -> CliResult {
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(|error| io_failure("sync", directory, &error))
}

/// Creates or truncates a file that only its owner can read.
fn create_private_file(path: &Path) -> std::io::Result<File> {
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    // An existing file keeps its mode, so set it explicitly. This fails on file systems without modes.
    let _ = file.set_permissions(std::fs::Permissions::from_mode(0o600));
    Ok(file)
}
