//! The `etcd` binary, a drop-in replacement for the etcd server. It is a separate package, so that a binary of that name is installed only
//! on request.

fn main() -> std::process::ExitCode {
    concur_cli::etcd()
}
