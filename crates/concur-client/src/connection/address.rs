//! The forms in which addresses are compared and requested. They are dialled and stored as written.

/// Host names are equal in any case, but the paths of Unix sockets are not.
pub(crate) fn is_same_address(first: &str, second: &str) -> bool {
    first == second || (concur_tls::unix_path(first).is_none() && first.eq_ignore_ascii_case(second))
}

/// The scheme and the authority of the requests to an address. A Unix socket's path is no authority.
pub(crate) fn origin_of(address: &str) -> String {
    if concur_tls::unix_path(address).is_some() { "http://localhost".into() } else { concur_tls::url(address) }
}
