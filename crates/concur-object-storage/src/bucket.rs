//! [`Bucket`] gives an `object_store` client a blocking interface, with bounded memory and time.

use bytes::Bytes;
use concur_backup::BackupStorage;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{MultipartId, ObjectStore, ObjectStoreExt, PutMode, PutResult};
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Read, Result};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;

/// S3 allows 10,000 parts, so an object has at most 78 GiB.
const PART_BYTES: usize = 8 << 20;
const PARTS_IN_FLIGHT_MAX: usize = 2;
/// The limit on a request with its retries, apart from the time for its payload.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const UPLOAD_BYTES_PER_S_MIN: usize = 32 << 10;

/// A thread that drives the connections while the callers compress and encrypt.
static RUNTIME: LazyLock<Result<Handle>> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(handle)
});

pub(crate) struct Bucket<S> {
    store: Arc<S>,
    prefix: String,
    region: Option<String>,
    runtime: &'static Handle,
    /// The multipart upload in progress. Providers keep and bill its parts until it is aborted.
    upload: Mutex<Option<(Path, MultipartId)>>,
}

impl<S: ObjectStore + MultipartStore> Bucket<S> {
    pub(crate) fn new(store: S, prefix: &str, region: Option<String>) -> Result<Self> {
        let runtime = RUNTIME.as_ref().map_err(Error::other)?;
        Ok(Self { store: Arc::new(store), prefix: prefix.into(), region, runtime, upload: Mutex::default() })
    }

    fn path(&self, key: &str) -> Result<Path> {
        let segments = self.prefix.split('/').chain(key.split('/')).filter(|segment| !segment.is_empty());
        Path::parse(Vec::from_iter(segments).join("/")).map_err(Error::other)
    }

    fn replace_upload(&self, upload: Option<(Path, MultipartId)>) -> Option<(Path, MultipartId)> {
        std::mem::replace(&mut self.upload.lock().unwrap_or_else(PoisonError::into_inner), upload)
    }

    /// Runs on the caller's thread, so reading may block.
    async fn put_parts(&self, path: &Path, mut part: Vec<u8>, rest: &mut dyn Read) -> Result<PutResult> {
        let id = with_timeout(0, self.store.create_multipart(path)).await?;
        self.replace_upload(Some((path.clone(), id.clone())));

        let (mut requests, mut stored_parts) = (JoinSet::new(), BTreeMap::new());
        loop {
            if !part.is_empty() && requests.len() < PARTS_IN_FLIGHT_MAX {
                let (store, path, id, index) = (self.store.clone(), path.clone(), id.clone(), stored_parts.len() + requests.len());
                requests.spawn(async move { (index, with_timeout(PART_BYTES, store.put_part(&path, &id, index, part.into())).await) });
                part = read_part(rest)?;
            } else {
                let Some((index, result)) = requests.join_next().await.transpose()? else { break };
                stored_parts.insert(index, result?);
            }
        }

        // Joining the parts may take the provider minutes.
        let result = with_timeout(PART_BYTES, self.store.complete_multipart(path, &id, stored_parts.into_values().collect())).await?;
        self.replace_upload(None);
        Ok(result)
    }
}

impl<S: ObjectStore + MultipartStore> BackupStorage for Bucket<S> {
    fn put(&self, key: &str, contents: &mut dyn Read) -> Result<Option<String>> {
        let (path, first_part) = (self.path(key)?, read_part(contents)?);
        let result = match first_part.len() {
            PART_BYTES => self.runtime.block_on(self.put_parts(&path, first_part, contents)).inspect_err(|_| self.abort_upload()),
            size_bytes => self.runtime.block_on(with_timeout(size_bytes, self.store.put(&path, first_part.into()))),
        };
        Ok(result?.e_tag.map(unquote))
    }

    fn create(&self, key: &str, contents: &[u8]) -> Result<()> {
        let path = self.path(key)?;
        self.runtime.block_on(with_timeout(0, self.store.put_opts(&path, contents.to_vec().into(), PutMode::Create.into()))).map(drop)
    }

    fn get(&self, key: &str) -> Result<Box<dyn Read + Send>> {
        let response = self.runtime.block_on(with_timeout(0, self.store.get(&self.path(key)?)))?;
        Ok(Box::new(Download { chunks: response.into_stream(), chunk: Some(Bytes::new()), runtime: self.runtime }))
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Option<String>>> {
        let listing = self.runtime.block_on(with_timeout(0, self.store.list_with_delimiter(Some(&self.path(prefix)?))))?;
        let objects = listing.objects.into_iter().map(|object| (object.location, object.e_tag.map(unquote)));
        let entries = objects.chain(listing.common_prefixes.into_iter().map(|path| (path, None)));
        Ok(entries.filter_map(|(path, etag)| Some((path.filename()?.into(), etag))).collect())
    }

    fn delete(&self, key: &str) -> Result<()> {
        self.runtime.block_on(with_timeout(0, self.store.delete(&self.path(key)?)))
    }

    fn region(&self) -> Option<&str> {
        self.region.as_deref()
    }

    fn abort_upload(&self) {
        if let Some((path, id)) = self.replace_upload(None) {
            let _ = self.runtime.block_on(with_timeout(0, self.store.abort_multipart(&path, &id)));
        }
    }
}

struct Download {
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
    /// The unread bytes of the current chunk; `None` at the end.
    chunk: Option<Bytes>,
    runtime: &'static Handle,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        while self.chunk.as_ref().is_some_and(Bytes::is_empty) {
            self.chunk = self.runtime.block_on(with_timeout(0, self.chunks.try_next()))?;
        }
        let Some(chunk) = &mut self.chunk else { return Ok(0) };
        chunk.split_to(chunk.len().min(buffer.len())).as_ref().read(buffer)
    }
}

fn read_part(contents: &mut dyn Read) -> Result<Vec<u8>> {
    let mut part = Vec::with_capacity(PART_BYTES);
    contents.take(PART_BYTES as u64).read_to_end(&mut part)?;
    Ok(part)
}

/// Azure quotes an ETag in a header, but not in a listing.
fn unquote(etag: String) -> String {
    etag.trim_matches('"').into()
}

async fn with_timeout<T>(payload_bytes: usize, request: impl Future<Output = object_store::Result<T>>) -> Result<T> {
    let timeout = REQUEST_TIMEOUT + Duration::from_secs((payload_bytes / UPLOAD_BYTES_PER_S_MIN) as u64);
    let silence = |_| Error::new(ErrorKind::TimedOut, format!("the storage endpoint did not respond within {} s", timeout.as_secs()));
    tokio::time::timeout(timeout, request).await.map_err(silence)?.map_err(describe)
}

/// Quotes only the code and the message of a provider's response, because the rest may repeat a session token.
fn describe(error: object_store::Error) -> Error {
    let text = error.to_string().replace(char::is_control, " ");
    let element = |name: &str| text.split_once(&format!("<{name}>"))?.1.split('<').next();
    let root_cause = std::iter::successors(std::error::Error::source(&error), |cause| cause.source()).last();
    let details = match (element("Code"), root_cause.map(|cause| cause.to_string().replace(char::is_control, " "))) {
        (Some(code), _) => format!("{code}: {}", element("Message").unwrap_or_default().trim_end_matches('.')),
        (None, Some(cause)) if !text.contains(&cause) => {
            let url = text.split([' ', '?']).find(|word| word.contains("://")).unwrap_or("the endpoint");
            format!("{url}: {cause}")
        }
        (None, _) => format!("{text:.400}"),
    };

    // A listing reports every status as a generic error.
    let is_denied = matches!(element("Code"), Some("AccessDenied" | "InvalidAccessKeyId" | "SignatureDoesNotMatch"));
    match error {
        object_store::Error::NotFound { .. } => Error::new(ErrorKind::NotFound, details),
        _ if is_denied || matches!(error, object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. }) => {
            Error::new(ErrorKind::PermissionDenied, format!("the credentials are wrong or lack permission: {details}"))
        }
        _ => Error::other(details),
    }
}
