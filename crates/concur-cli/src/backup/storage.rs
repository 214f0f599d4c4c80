//! Opens the storage of backups. Only `main` knows whether the program has object storage, so this library is the same in every build.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Arg, Args, Command};
use concur_backup::files::check_local_path;
use concur_backup::{BackupLocation, BackupSeries, BackupStorage, LocalStorage};
use std::ffi::OsStr;
use std::io;
use std::sync::{Arc, OnceLock};

/// Takes a URL, and whether the instance's credentials are allowed.
type BucketOpener = fn(&str, bool) -> io::Result<Arc<dyn BackupStorage>>;

static BUCKET_OPENER: OnceLock<BucketOpener> = OnceLock::new();
/// `backup save` opens its destination first.
static FIRST_BUCKET: OnceLock<Arc<dyn BackupStorage>> = OnceLock::new();

/// Lets the backup commands take URLs. Pass `concur_object_storage::open` before you run the command line.
pub fn enable_object_storage(opener: BucketOpener) {
    BUCKET_OPENER.get_or_init(|| opener);
}

#[derive(Debug, Args)]
pub(crate) struct StorageArgs {
    /// Ask this machine's metadata service for a bucket's credentials, if the environment has none
    #[arg(long, env = "CONCUR_INSTANCE_CREDENTIALS")]
    instance_credentials: bool,
}

impl StorageArgs {
    pub(crate) fn open_series(&self, location: &BackupLocation) -> CliResult<BackupSeries> {
        let refusal = |reason: &str| Failure::new(ExitStatus::UsageError, format!("cannot use {location}: {reason}"));
        let storage = match (location, BUCKET_OPENER.get()) {
            (BackupLocation::Path(path), _) => Arc::new(LocalStorage::new(path)),
            (BackupLocation::Url(url), Some(open)) => {
                let bucket = open(url, self.instance_credentials).map_err(|error| refusal(&error.to_string()))?;
                FIRST_BUCKET.get_or_init(|| bucket.clone());
                bucket
            }
            (BackupLocation::Url(_), None) => {
                return Err(refusal("only local paths are supported by this build; install it with `--features object-storage`"));
            }
            _ => return Err(refusal("a stream is neither encrypted nor listed; name a directory or a URL")),
        };
        Ok(BackupSeries::new(&location.to_string(), storage))
    }
}

/// Its errors do not quote the argument, in which a user may have put a secret.
#[derive(Clone)]
pub(crate) struct LocationParser;

impl TypedValueParser for LocationParser {
    type Value = BackupLocation;

    fn parse_ref(&self, command: &Command, argument: Option<&Arg>, value: &OsStr) -> Result<BackupLocation, clap::Error> {
        let invalid = |reason: String| clap::Error::raw(clap::error::ErrorKind::ValueValidation, reason + "\n").with_cmd(command);
        let path = PathBufValueParser::new().parse_ref(command, argument, value)?;
        let location = BackupLocation::parse(path).map_err(|error| invalid(error.to_string()))?;
        if let BackupLocation::Path(path) = &location {
            check_local_path(path).map_err(|error| invalid(format!("{error}. A backup may also be at an s3://, gs:// or az:// URL")))?;
        }
        Ok(location)
    }
}

pub(crate) fn abort_upload() {
    FIRST_BUCKET.get().inspect(|bucket| bucket.abort_upload());
}
