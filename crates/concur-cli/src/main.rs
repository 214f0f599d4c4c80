//! The `concur` binary. When invoked as `etcd`, for example through a symbolic link, it accepts etcd's command line.

use std::path::Path;
use std::process::ExitCode;

pub(crate) fn main() -> ExitCode {
    #[cfg(feature = "object-storage")]
    concur_cli::enable_object_storage(concur_object_storage::open);

    let is_etcd = std::env::args_os().next().is_some_and(|name| Path::new(&name).file_name().is_some_and(|name| name == "etcd"));
    if is_etcd { concur_cli::etcd() } else { concur_cli::concur() }
}
