//! The identities that a client's certificate confers.

use crate::ServerConfig;
use concur_tree::{Identity, X509_ALIAS_SCHEME};

/// The first feature level at which all members match the identities of [`X509_ALIAS_SCHEME`].
const X509_ALIAS_LEVEL: u32 = 5;

/// The identities for the spellings of a certificate's subject. The first spelling is the client's name, and an ACL may hold any.
///
/// While the group's `feature_level` is too low for aliases, all are `x509` identities. An `auth` entry then stores all of them, so that a
/// member of an earlier release, which knows only one, admits the client too.
pub fn certificate_identities(subject_names: &[String], feature_level: u32, config: &ServerConfig) -> Vec<Identity> {
    let is_super = config.x509_super_user.as_ref().is_some_and(|name| subject_names.contains(name));
    let identities = subject_names.iter().enumerate().filter_map(|(index, name)| match index {
        1.. if feature_level >= X509_ALIAS_LEVEL => Some(Identity::new(X509_ALIAS_SCHEME, name)),
        // Several subjects share a spelling that has lost characters, so it must not be stored.
        1.. if name.contains(char::REPLACEMENT_CHARACTER) => None,
        _ => Some(Identity::new("x509", name)),
    });
    is_super.then(Identity::superuser).into_iter().chain(identities).collect()
}
