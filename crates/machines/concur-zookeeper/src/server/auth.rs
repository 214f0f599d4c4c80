//! `Authentication` holds a connection's identities. They belong to the connection, not the session, and travel in each of its commands.

use super::connection::Connection;
use super::context::Context;
use super::digest_md5;
use crate::codec::{ReplyHeader, Response, code};
use crate::{CloseReason, Peer, ServerConfig};
use concur_tree::{Identity, X509_ALIAS_SCHEME};
use std::net::IpAddr;
use subtle::ConstantTimeEq;

pub(super) const PASSWORD_BYTES: usize = 16;

/// The size of `user:password`. The user's name is logged with every write.
pub(super) const CREDENTIAL_BYTES_MAX: usize = 4096;
/// The first byte of a GSS-API initial token (RFC 2743, section 3.1).
const GSS_TOKEN_TAG: u8 = 0x60;

pub(super) struct Authentication {
    identities: Vec<Identity>,
    is_sufficient: bool,
    sasl: SaslStep,
}

#[derive(Clone, Copy)]
enum SaslStep {
    Challenge,
    Verification,
    /// A nonce is used once, so a connection has one attempt.
    Finished,
}

impl Authentication {
    pub(super) fn new(peer: &Peer, config: &ServerConfig) -> Self {
        let mut auth = Self { identities: Vec::new(), is_sufficient: config.required_auth_schemes.is_empty(), sasl: SaslStep::Challenge };
        auth.insert(Identity::new("ip", format_address(peer.address.ip())), false, config);
        for identity in &peer.certificate_identities {
            auth.insert(identity.clone(), false, config);
        }
        auth
    }

    pub(super) fn identities(&self) -> &[Identity] {
        &self.identities
    }

    /// Whether the connection has an identity of a required scheme, or none is required.
    pub(super) fn is_sufficient(&self) -> bool {
        self.is_sufficient
    }

    /// The identities without aliases and password digests.
    pub(super) fn user_names(&self) -> Vec<Identity> {
        let user_name = |identity: &Identity| match identity.id.split_once(':') {
            Some((user, _)) if identity.scheme == "digest" => Identity::new("digest", user),
            _ => identity.clone(),
        };
        self.identities.iter().filter(|identity| identity.scheme != X509_ALIAS_SCHEME).map(user_name).collect()
    }

    /// Returns whether the connection is still within its limit of identities.
    fn insert(&mut self, identity: Identity, is_super: bool, config: &ServerConfig) -> bool {
        self.is_sufficient |= config.required_auth_schemes.contains(&identity.scheme);
        for identity in is_super.then(Identity::superuser).into_iter().chain([identity]) {
            if !self.identities.contains(&identity) {
                self.identities.push(identity);
            }
        }
        self.identities.len() <= config.identities_per_connection_max
    }

    fn authenticate(&mut self, scheme: &str, credential: &[u8], config: &ServerConfig) -> bool {
        match scheme {
            "digest" if credential.len() <= CREDENTIAL_BYTES_MAX => {
                let identity = Identity::digest(&String::from_utf8_lossy(credential));
                let is_super = config.super_digest.as_ref().is_some_and(|digest| digest.as_bytes().ct_eq(identity.id.as_bytes()).into());
                self.insert(identity, is_super, config)
            }
            // These identities come from the socket, whatever the client claims.
            "ip" | "x509" => self.identities.iter().any(|identity| identity.scheme == scheme),
            _ => false,
        }
    }

    /// Returns the next token for the client, or `None` if the exchange has failed.
    fn step_sasl(&mut self, token: &[u8], nonce: &[u8], config: &ServerConfig) -> Option<String> {
        match std::mem::replace(&mut self.sasl, SaslStep::Finished) {
            SaslStep::Challenge if token.is_empty() => {
                self.sasl = SaslStep::Verification;
                Some(digest_md5::challenge(nonce))
            }
            SaslStep::Verification => {
                let (user, proof) = digest_md5::verify(token, nonce, &config.sasl_users)?;
                self.insert(Identity::new("sasl", &user), config.sasl_super_users.contains(&user), config).then_some(proof)
            }
            SaslStep::Challenge | SaslStep::Finished => None,
        }
    }
}

impl Connection {
    pub(super) fn handle_auth(&mut self, xid: i32, scheme: &str, credential: &[u8], context: &mut Context) -> Result<usize, CloseReason> {
        if self.auth.authenticate(scheme, credential, &context.shared.config) {
            return self.reply(xid, 0, Ok(Response::Empty), context);
        }
        context.shared.counters.auth_failures += 1;
        self.reply(xid, 0, Err(code::AUTH_FAILED), context)?;
        Err(CloseReason::AuthFailed)
    }

    pub(super) fn handle_sasl(&mut self, xid: i32, token: &[u8], context: &mut Context) -> Result<usize, CloseReason> {
        let config = &context.shared.config;
        let is_kerberos = token.first() == Some(&GSS_TOKEN_TAG);
        if config.sasl_users.0.is_empty() && !is_kerberos {
            return self.reply(xid, 0, Ok(Response::Token(None)), context);
        }
        if let Some(token) = self.auth.step_sasl(token, &self.peer.random[PASSWORD_BYTES..], config) {
            return self.reply(xid, 0, Ok(Response::Token(Some(token.into()))), context);
        }
        let is_required = config.required_auth_schemes.iter().any(|scheme| scheme == "sasl");
        let stays_open = config.allows_failed_sasl && !is_required;
        context.shared.counters.auth_failures += 1;
        if stays_open {
            return self.reply(xid, 0, Ok(Response::Token(None)), context);
        }
        // Unlike other errors, this one has a body. The Java client reads a token without looking at the error code.
        let error = if is_required { code::AUTHENTICATION_REQUIRED } else { code::AUTH_FAILED };
        self.send(Response::Token(None).encode(ReplyHeader { xid, zxid: 0, error }), context)?;
        Err(if is_kerberos { CloseReason::KerberosUnsupported } else { CloseReason::AuthFailed })
    }
}

/// An address as Java prints it: IPv6 has all eight groups.
pub(super) fn format_address(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|group| format!("{group:x}")).join(":"),
    }
}
