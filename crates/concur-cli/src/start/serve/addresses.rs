//! Parses the URLs in the flags of a node.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};

pub(crate) fn parse_addresses(flag: &str, urls: &[String]) -> CliResult<Vec<String>> {
    urls.iter().filter(|url| !url.is_empty()).map(|url| parse_address(flag, url)).collect()
}

/// Whether an address is a Unix socket.
pub(crate) fn is_unix_socket(address: &str) -> bool {
    concur_tls::unix_path(address).is_some()
}

/// Converts a URL to an address: `host:port`, or `unix:PATH` for `unix://PATH` and `unixs://PATH`. TLS addresses are prefixed with
/// `https://`.
pub(super) fn parse_address(flag: &str, url: &str) -> CliResult<String> {
    let address = concur_tls::address(url);
    match url.split_once("://") {
        Some(("unix" | "unixs", "")) => {
            return Err(Failure::new(ExitStatus::UsageError, format!("{flag}: no socket path in `{url}`: expected unix:///PATH")));
        }
        Some(("unix" | "unixs", _)) => return Ok(address),
        _ => {}
    }
    match concur_tls::host_port(url).rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok() => {
            // With TLS, keep the host name, because it must match the certificate.
            Ok(if concur_tls::is_tls(url) { address } else { address.replace("localhost:", "127.0.0.1:") })
        }
        _ => Err(Failure::new(
            ExitStatus::UsageError,
            format!("{flag}: invalid URL `{url}`: expected http://HOST:PORT or https://HOST:PORT"),
        )),
    }
}
