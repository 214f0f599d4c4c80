//! Token and password options. `--auth-token` has etcd's syntax: `simple`, or `jwt` with its keys.

use std::path::{Path, PathBuf};
use std::time::Duration;

use jsonwebtoken::Algorithm;

use super::jwt::Jwt;
use super::passwords::BCRYPT_COST;
use crate::auth_cache::TOKEN_TTL;

/// The default lifetime of a JWT.
const JWT_TTL: Duration = Duration::from_secs(300);

/// The supported values of `sign-method`.
const SIGN_METHODS: &str = "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, HS256, HS384 and HS512";

/// A node's options for passwords and tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthOptions {
    /// `simple`, or `jwt,sign-method=NAME` with `priv-key=FILE`, `pub-key=FILE`, `ttl=DURATION`.
    pub auth_token: String,
    /// How long a simple token stays valid after its last use.
    pub token_ttl: Duration,
    /// The bcrypt cost, from 4 to 31. Each increment doubles the hashing time.
    pub bcrypt_cost: u32,
}

impl Default for AuthOptions {
    fn default() -> Self {
        Self { auth_token: "simple".into(), token_ttl: TOKEN_TTL, bcrypt_cost: BCRYPT_COST }
    }
}

/// An error in [`AuthOptions`].
#[derive(Debug, thiserror::Error)]
pub enum AuthOptionsError {
    /// The value of `--auth-token` is malformed.
    #[error("--auth-token: {reason}. Use `simple`, or `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`")]
    Syntax {
        /// A description of the problem.
        reason: String,
    },
    /// A key file cannot be read.
    #[error("--auth-token: {}: {source}", path.display())]
    File {
        /// The key's file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A key is invalid.
    #[error(
        "--auth-token: {reason}. Keys must be unencrypted PEM: an RSA, EC or Ed25519 key as written by `openssl pkey -in FILE -out NEW`"
    )]
    Key {
        /// A description of the problem.
        reason: String,
    },
}

impl AuthOptions {
    /// Loads the JWT keys. Returns `None` for simple tokens.
    pub(super) fn load_jwt(&self) -> Result<Option<Jwt>, AuthOptionsError> {
        let mut fields = self.auth_token.split(',');
        match fields.next() {
            Some("simple") => Ok(None),
            Some("jwt") => JwtOptions::parse(fields)?.load().map(Some),
            kind => Err(syntax_error(format!("unknown token type `{}`", kind.unwrap_or_default()))),
        }
    }
}

/// The options after `jwt`.
#[derive(Default)]
struct JwtOptions {
    sign_method: Option<String>,
    public_key_file: Option<PathBuf>,
    private_key_file: Option<PathBuf>,
    ttl: Option<Duration>,
}

impl JwtOptions {
    fn parse<'t>(fields: impl Iterator<Item = &'t str>) -> Result<Self, AuthOptionsError> {
        let mut options = Self::default();
        for field in fields {
            let (name, value) =
                field.split_once('=').filter(|(_, value)| !value.contains('=')).ok_or_else(|| syntax_error(format!("`{field}`")))?;
            let is_duplicate = match name {
                // An empty value counts as absent.
                "pub-key" | "priv-key" | "ttl" if value.is_empty() => false,
                "sign-method" => options.sign_method.replace(value.to_owned()).is_some(),
                "pub-key" => options.public_key_file.replace(value.into()).is_some(),
                "priv-key" => options.private_key_file.replace(value.into()).is_some(),
                "ttl" => options
                    .ttl
                    .replace(parse_ttl(value).ok_or_else(|| syntax_error(format!("`{value}` is not a valid duration")))?)
                    .is_some(),
                _ => return Err(syntax_error(format!("unknown option `{name}`"))),
            };
            if is_duplicate {
                return Err(syntax_error(format!("`{name}` is given twice")));
            }
        }
        Ok(options)
    }

    fn load(&self) -> Result<Jwt, AuthOptionsError> {
        let method = self.sign_method.as_deref().ok_or_else(|| syntax_error("sign-method is missing".into()))?;
        let algorithm: Algorithm = method
            .parse()
            .map_err(|_| syntax_error(format!("the sign-method `{method}` is not supported; the supported ones are {SIGN_METHODS}")))?;
        let read_key = |path: &Option<PathBuf>| path.as_deref().map(read_key_file).transpose();
        Jwt::new(algorithm, read_key(&self.public_key_file)?, read_key(&self.private_key_file)?, self.ttl.unwrap_or(JWT_TTL))
            .map_err(|reason| AuthOptionsError::Key { reason })
    }
}

fn syntax_error(reason: String) -> AuthOptionsError {
    AuthOptionsError::Syntax { reason }
}

fn read_key_file(path: &Path) -> Result<Vec<u8>, AuthOptionsError> {
    std::fs::read(path).map_err(|source| AuthOptionsError::File { path: path.to_owned(), source })
}

fn parse_ttl(text: &str) -> Option<Duration> {
    concur_base::parse_go_duration(text).filter(|lifetime| !lifetime.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_options_are_rejected_with_a_reason() {
        for (text, fragment) in [
            ("", "unknown token type ``"),
            ("nop", "unknown token type `nop`"),
            ("jwt", "sign-method is missing"),
            ("jwt,sign-method", "`sign-method`"),
            ("jwt,sign-method=RS256,sign-method=RS256", "given twice"),
            ("jwt,sign-method=none", "sign-method `none`"),
            ("jwt,sign-method=ES512", "ES256, ES384"),
            ("jwt,sign-method=HS256,colour=red", "unknown option `colour`"),
            ("jwt,sign-method=HS256,ttl=soon", "not a valid duration"),
            ("jwt,sign-method=HS256", "priv-key"),
            ("jwt,sign-method=HS256,pub-key=,priv-key=,ttl=", "no priv-key"),
            ("jwt,sign-method=RS256,pub-key=/nowhere", "/nowhere"),
        ] {
            let options = AuthOptions { auth_token: text.into(), ..AuthOptions::default() };
            let error = options.load_jwt().expect_err(text).to_string();
            assert!(error.contains(fragment), "{text}: {error}");
        }
        assert!(AuthOptions::default().load_jwt().expect("the default options are valid").is_none());
    }
}
