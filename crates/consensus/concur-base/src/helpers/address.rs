//! Converts between URLs and *addresses*, the form in which Concur stores them. `concur-tls` re-exports these items.

/// The scheme prefix of a TLS address.
pub const HTTPS: &str = "https://";

/// Returns whether an address uses TLS.
pub fn is_tls(address: &str) -> bool {
    address.starts_with(HTTPS)
}

/// Returns the `host:port` part of an address, with or without a scheme.
pub fn host_port(address: &str) -> &str {
    let without_scheme = address.strip_prefix(HTTPS).or_else(|| address.strip_prefix("http://")).unwrap_or(address);
    without_scheme.trim_end_matches('/')
}

/// Returns the path of a Unix socket address: `unix:PATH`, or `https://unix:PATH` for TLS.
pub fn unix_path(address: &str) -> Option<&str> {
    // `unix:PORT` is a TCP address on a host named `unix`.
    host_port(address).strip_prefix("unix:").filter(|path| path.parse::<u16>().is_err())
}

/// Converts an address to a URL.
pub fn url(address: &str) -> String {
    match (unix_path(address), is_tls(address)) {
        (Some(path), true) => format!("unixs://{path}"),
        (Some(path), false) => format!("unix://{path}"),
        (None, true) => address.to_owned(),
        (None, false) => format!("http://{}", host_port(address)),
    }
}

/// Converts a URL to an address: `host:port` or `unix:PATH`, prefixed with `https://` for TLS.
pub fn address(url: &str) -> String {
    match url.split_once("://") {
        Some(("unix", path)) => format!("unix:{path}"),
        Some(("unixs", path)) => format!("{HTTPS}unix:{path}"),
        _ if is_tls(url) => format!("{HTTPS}{}", host_port(url)),
        _ => host_port(url).to_owned(),
    }
}
