//! JSON Web Tokens with etcd's claims, `username`, `revision` and `exp`, and the claims `concur_group` and `concur_history`.
//!
//! All namespaces share the keys, so `concur_group` confines a token to one of them. Without it a token counts only in the primary namespace.
//! A restore takes the auth revision back, so `concur_history` ends a token at the next restore or recovery.
//!
//! Externally signed tokens are validated as in etcd's library: `nbf` and `exp` are checked if present, in whole seconds, and nothing else,
//! not even `aud`. Keys may be in any format that etcd's library reads (`jwt_keys`).
//!
//! A node with only a public key verifies externally signed tokens and cannot authenticate by password. Signing runs on a blocking thread.
//!
//! Verifying a signature takes tens of microseconds on the node's thread, so the claims of valid tokens are cached. The cache replaces only
//! that step, and lives as long as the key. Every request checks the times and the scope, and the store checks the auth revision.
//! With ES256, the cache halves the CPU time of a get (in a debug build).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::error::AuthError;
use super::jwt_keys::{parse_private_key, parse_public_key};
use super::{TokenScope, token_digest};
use concur_base::GroupId;
use concur_kv::{Account, AuthRevision};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Serialize};

/// The number of cached tokens, and the size of the text claims of each. A full cache takes 3 to 7 MB.
const CACHED_TOKENS_MAX: usize = 16 << 10;
const CACHED_TEXT_BYTES_MAX: usize = 256;

/// The claims that this node signs.
#[derive(Serialize)]
struct IssuedClaims {
    username: String,
    revision: u64,
    /// The group's id in hexadecimal, because JSON numbers have fewer than 64 bits.
    concur_group: String,
    concur_history: String,
    /// The expiry, in seconds since the Unix epoch.
    exp: u64,
}

/// The claims of a received token. As with etcd, numbers may have a decimal point, and times may be missing or zero.
#[derive(Deserialize)]
struct ReceivedClaims {
    username: String,
    revision: f64,
    concur_group: Option<String>,
    concur_history: Option<String>,
    /// The first second in which the token is expired.
    #[serde(default)]
    exp: f64,
    /// The first second in which it is valid.
    #[serde(default)]
    nbf: f64,
}

impl ReceivedClaims {
    fn account(&self, scope: TokenScope, now_s: u64) -> Option<Account> {
        let (Self { username, revision, concur_group, concur_history, exp, nbf }, now) = (self, now_s as f64);
        let is_in_scope = concur_group.as_ref().map_or(scope.is_primary, |group| u64::from_str_radix(group, 16) == Ok(scope.group.0));
        let is_in_history = concur_history.as_ref().is_none_or(|history| history.parse() == Ok(scope.history));
        let is_valid = is_in_scope && is_in_history && (*exp == 0.0 || now < exp.floor()) && nbf.floor() <= now;
        is_valid.then(|| Account::User { name: username.clone(), revision: AuthRevision(*revision as u64) })
    }

    fn text_bytes(&self) -> usize {
        self.concur_group.iter().chain(&self.concur_history).chain([&self.username]).map(String::len).sum()
    }
}

/// Verifies tokens, and signs them if it has a private key.
pub(super) struct Jwt {
    algorithm: Algorithm,
    validation: Validation,
    public_key: DecodingKey,
    private_key: Option<Arc<EncodingKey>>,
    ttl: Duration,
    /// By the token's digest, so that neither memory nor the time of a lookup reveals a token.
    cache: Mutex<BTreeMap<[u8; 32], ReceivedClaims>>,
}

impl std::fmt::Debug for Jwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Jwt({:?})", self.algorithm)
    }
}

impl Jwt {
    /// Creates a verifier from keys in PEM. For HMAC, the private key file's raw contents are the secret. The error describes the problem
    /// with the keys.
    pub(super) fn new(
        algorithm: Algorithm,
        public_pem: Option<Vec<u8>>,
        private_pem: Option<Vec<u8>>,
        ttl: Duration,
    ) -> Result<Self, String> {
        // `jsonwebtoken` panics if an embedding program enables a second provider and none is installed. An installed one stays.
        let _ = jsonwebtoken::crypto::aws_lc::DEFAULT_PROVIDER.install_default();
        let (signing_key, derived_key) = private_pem.as_deref().map(|pem| parse_private_key(algorithm, pem)).transpose()?.unzip();
        let configured_key = public_pem.as_deref().filter(|_| algorithm.family() != AlgorithmFamily::Hmac);
        let configured_key = configured_key.map(|pem| parse_public_key(algorithm, pem)).transpose()?;
        let public_key = match (derived_key, configured_key) {
            (None, None) => return Err("no priv-key or pub-key is configured".into()),
            (None, Some(configured_key)) => configured_key,
            (Some(derived_key), None) => derived_key,
            (Some(derived_key), Some(configured_key)) if derived_key.try_get_as_bytes().ok() == configured_key.try_get_as_bytes().ok() => {
                derived_key
            }
            (Some(_), Some(_)) => return Err("the public key does not match the private key".into()),
        };
        let mut validation = Validation::new(algorithm);
        validation.required_spec_claims.clear();
        // `verify` checks the times itself, and no option configures an audience.
        (validation.validate_exp, validation.validate_nbf, validation.validate_aud) = (false, false, false);
        let jwt = Self { algorithm, validation, public_key, private_key: signing_key.map(Arc::new), ttl, cache: Mutex::default() };
        jwt.self_test()?;
        Ok(jwt)
    }

    /// Returns the token's user if its signature and times are valid, and it belongs to this namespace.
    pub(super) fn verify(&self, token: &str, scope: TokenScope) -> Option<Account> {
        self.verify_at(token, scope, now_s())
    }

    fn verify_at(&self, token: &str, scope: TokenScope, now_s: u64) -> Option<Account> {
        let digest = token_digest(token);
        if let Some(claims) = self.cache().get(&digest) {
            return claims.account(scope, now_s);
        }
        let claims = jsonwebtoken::decode::<ReceivedClaims>(token, &self.public_key, &self.validation).ok()?.claims;
        let account = claims.account(scope, now_s)?;
        self.cache_claims(digest, claims);
        Some(account)
    }

    fn cache_claims(&self, digest: [u8; 32], claims: ReceivedClaims) {
        if claims.text_bytes() > CACHED_TEXT_BYTES_MAX {
            return;
        }
        let mut cache = self.cache();
        // Digests are uniform, so evicting the next one is random replacement.
        if cache.len() >= CACHED_TOKENS_MAX
            && let Some((&evicted, _)) = cache.range(digest..).chain(&*cache).next()
        {
            cache.remove(&evicted);
        }
        cache.insert(digest, claims);
    }

    fn cache(&self) -> MutexGuard<'_, BTreeMap<[u8; 32], ReceivedClaims>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Issues a token for a user.
    pub(super) async fn sign(&self, user: &str, revision: AuthRevision, scope: TokenScope) -> Result<String, AuthError> {
        let verify_only_error = || AuthError::VerifyOnlyKey;
        let key = self.private_key.clone().ok_or_else(verify_only_error)?;
        let (header, claims) = (Header::new(self.algorithm), self.claims(user, revision, scope));
        let sign_result = tokio::task::spawn_blocking(move || jsonwebtoken::encode(&header, &claims, &key)).await;
        sign_result.ok().and_then(Result::ok).ok_or_else(|| AuthError::Internal("cannot sign the token".into()))
    }

    fn claims(&self, user: &str, revision: AuthRevision, scope: TokenScope) -> IssuedClaims {
        IssuedClaims {
            username: user.to_owned(),
            revision: revision.0,
            concur_group: format!("{:016x}", scope.group.0),
            concur_history: scope.history.to_string(),
            exp: now_s().saturating_add(self.ttl.as_secs().max(1)),
        }
    }

    /// Signs and verifies a token, so that a key of the wrong type fails at startup.
    fn self_test(&self) -> Result<(), String> {
        let Some(key) = &self.private_key else { return Ok(()) };
        let scope = TokenScope { group: GroupId(0), history: 0, is_primary: true };
        let claims = self.claims("nobody", AuthRevision::FIRST, scope);
        let token = jsonwebtoken::encode(&Header::new(self.algorithm), &claims, key).map_err(|error| error.to_string())?;
        let is_verified = self.verify(&token, scope).is_some();
        if is_verified { Ok(()) } else { Err("a token signed with the private key fails verification".into()) }
    }
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since_epoch| since_epoch.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    macro_rules! key {
        ($file:literal) => {
            Some(include_bytes!(concat!("../../tests/keys/", $file)).to_vec())
        };
    }

    const PRIMARY: TokenScope = TokenScope { group: GroupId(0), history: 0, is_primary: true };

    #[tokio::test]
    async fn token_counts_only_in_the_group_and_history_that_it_names() {
        let secret = b"a secret of some length";
        let jwt = Jwt::new(Algorithm::HS256, None, Some(secret.to_vec()), Duration::from_secs(3600)).expect("the secret is valid");
        let tenant = TokenScope { group: GroupId(u64::MAX), history: 0, is_primary: false };
        let recreated_tenant = TokenScope { group: GroupId(u64::MAX - 1), history: 0, is_primary: false };
        let accepted_by = |token: &str| [PRIMARY, tenant, recreated_tenant].map(|scope| jwt.verify(token, scope).is_some());
        let sign = async |scope| jwt.sign("alice", AuthRevision(7), scope).await.expect("a private key can sign");
        assert_eq!(accepted_by(&sign(PRIMARY).await), [true, false, false]);
        assert_eq!(accepted_by(&sign(tenant).await), [false, true, false]);
        assert_eq!(jwt.verify(&sign(PRIMARY).await, TokenScope { history: 1000, ..PRIMARY }), None);
        let etcd_claims = serde_json::json!({ "username": "root", "revision": 7 });
        let etcd_token = jsonwebtoken::encode(
            &Header::new(Algorithm::HS256),
            &etcd_claims,
            &EncodingKey::from_secret(secret).expect("the secret is not empty"),
        );
        assert_eq!(accepted_by(&etcd_token.expect("the claims can be signed")), [true, false, false]);
    }

    fn hmac_jwt(secret: &str) -> Jwt {
        Jwt::new(Algorithm::HS256, None, Some(secret.into()), Duration::from_secs(3600)).expect("the secret is valid")
    }

    #[tokio::test]
    async fn cached_token_keeps_its_revision_expiry_scope_and_key() {
        let jwt = hmac_jwt("first");
        let token = jwt.sign("alice", AuthRevision(7), PRIMARY).await.expect("a private key can sign");
        for is_cached in [false, true] {
            assert_eq!(jwt.verify_at(&token, PRIMARY, now_s() + 3600), None);
            assert_eq!(jwt.verify(&token, TokenScope { history: 1, ..PRIMARY }), None);
            assert_eq!(hmac_jwt("second").verify(&token, PRIMARY), None);
            assert_eq!(jwt.cache().contains_key(&token_digest(&token)), is_cached);
            assert_eq!(jwt.verify(&token, PRIMARY), Some(alice(7)));
        }
    }

    #[test]
    fn cache_is_bounded_and_admits_new_tokens() {
        let jwt = hmac_jwt("secret");
        let is_admitted = |username: String| {
            let digest = token_digest(&username);
            jwt.cache_claims(
                digest,
                ReceivedClaims { username, revision: 1.0, concur_group: None, concur_history: None, exp: 0.0, nbf: 0.0 },
            );
            jwt.cache().contains_key(&digest)
        };
        assert!((0..CACHED_TOKENS_MAX + 100).all(|number| is_admitted(number.to_string())));
        assert!(!is_admitted("a".repeat(CACHED_TEXT_BYTES_MAX + 1)));
        assert_eq!(jwt.cache().len(), CACHED_TOKENS_MAX);
    }

    fn alice(revision: u64) -> Account {
        Account::User { name: "alice".into(), revision: AuthRevision(revision) }
    }

    #[tokio::test]
    async fn tokens_round_trip_with_every_sign_method() {
        let (hour, secret) = (Duration::from_secs(3600), Some(b"a secret of some length".to_vec()));
        for (algorithm, public_pem, private_pem) in [
            (Algorithm::HS256, None, secret.clone()),
            (Algorithm::HS384, None, secret.clone()),
            (Algorithm::HS512, None, secret),
            (Algorithm::RS256, key!("rsa.pub.pem"), key!("rsa.pem")),
            (Algorithm::RS384, None, key!("rsa.pem")),
            (Algorithm::RS512, None, key!("rsa1.pem")),
            (Algorithm::PS256, None, key!("rsa.pem")),
            (Algorithm::PS384, None, key!("rsa.pem")),
            (Algorithm::PS512, None, key!("rsa.pem")),
            (Algorithm::ES256, key!("ec.pub.pem"), key!("ec.pem")),
            (Algorithm::ES384, None, key!("ec384.pem")),
            (Algorithm::EdDSA, key!("ed.pub.pem"), key!("ed.pem")),
            // Legacy key formats, and public keys inside certificates.
            (Algorithm::RS256, key!("rsa1.pub.pem"), key!("rsa1.pem")),
            (Algorithm::PS256, key!("rsa.crt"), key!("rsa.pem")),
            (Algorithm::ES256, key!("ec.crt"), key!("ec.sec1.pem")),
            (Algorithm::ES384, None, key!("ec384.sec1.pem")),
            (Algorithm::ES256, None, key!("ec.no-public.pem")),
        ] {
            let jwt = Jwt::new(algorithm, public_pem.clone(), private_pem, hour).unwrap_or_else(|error| panic!("{algorithm:?}: {error}"));
            let token = jwt.sign("alice", AuthRevision(7), PRIMARY).await.expect("a private key can sign");
            assert_eq!(jwt.verify(&token, PRIMARY), Some(alice(7)), "{algorithm:?}");
            let (signed_content, signature) = token.rsplit_once('.').expect("a JWT ends in its signature");
            let other_character = if signature.starts_with('A') { "B" } else { "A" };
            assert_eq!(jwt.verify(&format!("{signed_content}.{other_character}{}", &signature[1..]), PRIMARY), None, "{algorithm:?}");
            if public_pem.is_some() {
                let verifier = Jwt::new(algorithm, public_pem, None, hour).expect("the public key is valid");
                assert_eq!(verifier.verify(&token, PRIMARY), Some(alice(7)), "{algorithm:?}");
                let sign_error = verifier.sign("alice", AuthRevision(7), PRIMARY).await.expect_err("a public key cannot sign");
                assert_eq!(sign_error.to_string(), "auth: token signing attempted with verify-only key");
            }
        }
    }

    #[test]
    fn invalid_keys_are_rejected_at_startup() {
        let hour = Duration::from_secs(3600);
        for (algorithm, public_pem, private_pem, fragment) in [
            (Algorithm::RS256, None, None, "no priv-key"),
            (Algorithm::RS256, key!("ec.pub.pem"), None, "public key does not match the sign-method"),
            (Algorithm::ES384, key!("ec.pub.pem"), None, "public key does not match the sign-method"),
            (Algorithm::ES256, key!("rsa1.pub.pem"), None, "public key cannot be read"),
            (Algorithm::RS256, key!("rsa.pem"), None, "public key cannot be read"),
            (Algorithm::RS256, None, key!("ec.pem"), "does not match the sign-method"),
            (Algorithm::RS256, None, key!("rsa.pub.pem"), "private key cannot be read: it holds a public key"),
            (Algorithm::ES256, None, key!("ec384.pem"), "which needs an ECDSA key on P-256"),
            (Algorithm::ES256, None, key!("ec384.sec1.pem"), "which needs an ECDSA key on P-256"),
            (Algorithm::EdDSA, None, key!("rsa.pem"), "does not match the sign-method"),
            (Algorithm::ES256, key!("ec.pub.pem"), key!("ec.other.pem"), "does not match the private key"),
            (Algorithm::HS256, None, Some(Vec::new()), "secret is empty"),
        ] {
            let error = Jwt::new(algorithm, public_pem, private_pem, hour).expect_err("the keys are invalid");
            assert!(error.contains(fragment), "{algorithm:?}: {error}");
        }
    }

    #[test]
    fn forged_and_expired_tokens_are_rejected() {
        let hour = Duration::from_secs(3600);
        let secret = b"a secret of some length";
        let jwt = Jwt::new(Algorithm::HS256, None, Some(secret.to_vec()), hour).expect("the secret is valid");
        let sign_claims = |algorithm, claims: &str, secret: &[u8]| {
            let claims: serde_json::Value = serde_json::from_str(claims).expect("the claims are valid JSON");
            jsonwebtoken::encode(&Header::new(algorithm), &claims, &EncodingKey::from_secret(secret).expect("the secret is not empty"))
                .expect("the claims can be signed")
        };
        let (past_s, future_s) = (now_s() - 60, now_s() + 60);
        for (algorithm, claims, secret, expected_account) in [
            (Algorithm::HS256, format!(r#"{{"username":"alice","revision":3,"exp":{future_s}}}"#), &secret[..], Some(alice(3))),
            (Algorithm::HS256, r#"{"username":"alice","revision":3.0}"#.to_owned(), secret, Some(alice(3))),
            (Algorithm::HS256, r#"{"username":"alice","revision":3,"exp":1}"#.to_owned(), secret, None),
            (Algorithm::HS256, r#"{"username":"alice","revision":3,"exp":0,"nbf":0}"#.to_owned(), secret, Some(alice(3))),
            (Algorithm::HS256, r#"{"username":"alice","revision":3,"exp":"later"}"#.to_owned(), secret, None),
            (Algorithm::HS256, format!(r#"{{"username":"alice","revision":3,"nbf":{past_s}.5}}"#), secret, Some(alice(3))),
            (Algorithm::HS256, format!(r#"{{"username":"alice","revision":3,"nbf":{future_s}}}"#), secret, None),
            (Algorithm::HS256, r#"{"username":"alice","revision":3,"aud":"etcd"}"#.to_owned(), secret, Some(alice(3))),
            (Algorithm::HS256, r#"{"username":"alice","revision":3,"aud":["etcd","others"]}"#.to_owned(), secret, Some(alice(3))),
            (Algorithm::HS256, r#"{"username":"alice"}"#.to_owned(), secret, None),
            (Algorithm::HS256, r#"{"revision":3}"#.to_owned(), secret, None),
            (Algorithm::HS512, r#"{"username":"alice","revision":3}"#.to_owned(), secret, None),
            (Algorithm::HS256, r#"{"username":"alice","revision":3}"#.to_owned(), b"another", None),
        ] {
            assert_eq!(jwt.verify(&sign_claims(algorithm, &claims, secret), PRIMARY), expected_account, "{algorithm:?} {claims}");
        }
        let unsigned_token = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0.eyJ1c2VybmFtZSI6InJvb3QiLCJyZXZpc2lvbiI6MX0.";
        assert_eq!(jwt.verify(unsigned_token, PRIMARY), None);
        // Algorithm confusion: a public key used as an HMAC's secret.
        let rsa = Jwt::new(Algorithm::RS256, key!("rsa.pub.pem"), None, hour).expect("the public key is valid");
        let forged_token =
            sign_claims(Algorithm::HS256, r#"{"username":"root","revision":9}"#, include_bytes!("../../tests/keys/rsa.pub.pem"));
        assert_eq!(rsa.verify(&forged_token, PRIMARY), None);
        for text in ["", ".", "..", "a.b.c", "a.1"] {
            assert_eq!(jwt.verify(text, PRIMARY), None, "{text:?}");
        }
    }
}
