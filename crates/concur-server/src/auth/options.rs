//! How tokens are made, as `--auth-token` says in etcd's words: `simple`, or `jwt` with its keys.

use std::path::{Path, PathBuf};
use std::time::Duration;

use jsonwebtoken::Algorithm;

use super::TOKEN_TTL;
use super::jwt::Jwt;

/// The default bcrypt cost.
pub(super) const BCRYPT_COST: u32 = 10;

/// The default lifetime of a JWT.
const JWT_TTL: Duration = Duration::from_secs(300);

/// The sign-methods.
const SERVED: &str = "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, HS256, HS384 and HS512";

/// A node's options for passwords and tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthOptions {
    /// `simple`, or `jwt,sign-method=NAME` with `priv-key=FILE`, `pub-key=FILE`, `ttl=DURATION`.
    pub auth_token: String,
    /// How long a simple token lives after it was last used.
    pub token_ttl: Duration,
    /// The cost of a hash of a password: 4 to 31, each one more doubles it.
    pub bcrypt_cost: u32,
}

impl Default for AuthOptions {
    fn default() -> Self {
        Self { auth_token: "simple".into(), token_ttl: TOKEN_TTL, bcrypt_cost: BCRYPT_COST }
    }
}

/// Why the options cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AuthOptionsError {
    /// They are malformed.
    #[error("--auth-token: {what}. Write `simple`, or `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`")]
    Form {
        /// What is wrong.
        what: String,
    },
    /// A key cannot be read.
    #[error("--auth-token: {}: {source}", path.display())]
    File {
        /// The key's file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A key cannot be used.
    #[error(
        "--auth-token: {what}. Keys are PEM and not encrypted: an RSA, EC or Ed25519 key as `openssl pkey -in FILE -out NEW` writes it"
    )]
    Key {
        /// What is wrong.
        what: String,
    },
}

impl AuthOptions {
    /// What reads and signs tokens, if they are JWT.
    pub(super) fn tokens(&self) -> Result<Option<Jwt>, AuthOptionsError> {
        let mut parts = self.auth_token.split(',');
        match parts.next() {
            Some("simple") => Ok(None),
            Some("jwt") => JwtOptions::of(parts)?.jwt().map(Some),
            kind => Err(form(format!("there are no tokens of the kind `{}`", kind.unwrap_or_default()))),
        }
    }
}

/// What follows `jwt`.
#[derive(Default)]
struct JwtOptions {
    method: Option<String>,
    public: Option<PathBuf>,
    private: Option<PathBuf>,
    ttl: Option<Duration>,
}

impl JwtOptions {
    fn of<'t>(parts: impl Iterator<Item = &'t str>) -> Result<Self, AuthOptionsError> {
        let mut options = Self::default();
        for part in parts {
            let (name, value) = part.split_once('=').filter(|(_, value)| !value.contains('=')).ok_or_else(|| form(format!("`{part}`")))?;
            let twice = match name {
                // An empty value counts as absent.
                "pub-key" | "priv-key" | "ttl" if value.is_empty() => false,
                "sign-method" => options.method.replace(value.to_owned()).is_some(),
                "pub-key" => options.public.replace(value.into()).is_some(),
                "priv-key" => options.private.replace(value.into()).is_some(),
                "ttl" => options.ttl.replace(lifetime(value).ok_or_else(|| form(format!("`{value}` is no duration")))?).is_some(),
                _ => return Err(form(format!("there is no option `{name}`"))),
            };
            if twice {
                return Err(form(format!("`{name}` is given twice")));
            }
        }
        Ok(options)
    }

    fn jwt(&self) -> Result<Jwt, AuthOptionsError> {
        let method = self.method.as_deref().ok_or_else(|| form("no sign-method is given".into()))?;
        let algorithm: Algorithm = method.parse().map_err(|_| form(format!("the sign-method `{method}` is not served: {SERVED} are")))?;
        let read = |path: &Option<PathBuf>| path.as_deref().map(read).transpose();
        Jwt::new(algorithm, read(&self.public)?, read(&self.private)?, self.ttl.unwrap_or(JWT_TTL))
            .map_err(|what| AuthOptionsError::Key { what })
    }
}

fn form(what: String) -> AuthOptionsError {
    AuthOptionsError::Form { what }
}

fn read(path: &Path) -> Result<Vec<u8>, AuthOptionsError> {
    std::fs::read(path).map_err(|source| AuthOptionsError::File { path: path.to_owned(), source })
}

fn lifetime(text: &str) -> Option<Duration> {
    concur_core::go_duration(text).filter(|lifetime| !lifetime.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_options_are_refused_with_the_reason() {
        for (text, says) in [
            ("", "no tokens of the kind ``"),
            ("nop", "no tokens of the kind `nop`"),
            ("jwt", "no sign-method"),
            ("jwt,sign-method", "`sign-method`"),
            ("jwt,sign-method=RS256,sign-method=RS256", "given twice"),
            ("jwt,sign-method=none", "sign-method `none`"),
            ("jwt,sign-method=ES512", "ES256, ES384"),
            ("jwt,sign-method=HS256,colour=red", "no option `colour`"),
            ("jwt,sign-method=HS256,ttl=soon", "no duration"),
            ("jwt,sign-method=HS256", "priv-key"),
            ("jwt,sign-method=HS256,pub-key=,priv-key=,ttl=", "no priv-key"),
            ("jwt,sign-method=RS256,pub-key=/nowhere", "/nowhere"),
        ] {
            let options = AuthOptions { auth_token: text.into(), ..AuthOptions::default() };
            let error = options.tokens().expect_err(text).to_string();
            assert!(error.contains(says), "{text}: {error}");
        }
        assert!(AuthOptions::default().tokens().expect("simple tokens").is_none());
    }
}
