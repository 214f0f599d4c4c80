//! Self-contained tokens: JSON Web Tokens with etcd's claims, `username`, `revision` and `exp`.
//!
//! The node validates tokens that others sign as etcd's library does: it checks `nbf` and `exp` if present, in whole seconds, and nothing
//! else, not even `aud`. Keys may be in any form that the library reads (`ring_crypto`).
//!
//! A node that has only a public key verifies tokens that others sign, and authenticates nobody by password. Signing runs off the node's
//! thread. Verifying runs on it, since it takes some tens of microseconds.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use concur_kv::{Asker, AuthRevision};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::ring_crypto;

/// The claims that this node signs.
#[derive(Serialize)]
struct Claims {
    username: String,
    revision: u64,
    /// Seconds since 1970.
    exp: u64,
}

/// The claims of a received token. As with etcd, numbers may have a decimal point, and times may be missing or zero.
#[derive(Deserialize)]
struct Claimed {
    username: String,
    revision: f64,
    /// The first second in which the token is expired.
    #[serde(default)]
    exp: f64,
    /// The first second in which it is valid.
    #[serde(default)]
    nbf: f64,
}

/// Reads tokens, and signs them if there is a key for it.
pub(super) struct Jwt {
    algorithm: Algorithm,
    validation: Validation,
    reads: DecodingKey,
    signs: Option<Arc<EncodingKey>>,
    ttl: Duration,
}

impl std::fmt::Debug for Jwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Jwt({:?})", self.algorithm)
    }
}

impl Jwt {
    /// Takes keys in PEM; for an HMAC the private one is the secret, as it stands in its file. The error says what is wrong.
    pub(super) fn new(algorithm: Algorithm, public: Option<Vec<u8>>, private: Option<Vec<u8>>, ttl: Duration) -> Result<Self, String> {
        ring_crypto::install();
        let signs = private.as_deref().map(|pem| signing_key(algorithm, pem)).transpose()?;
        let own = signs.as_ref().map(|key| ring_crypto::public_of(algorithm, key)).transpose()?;
        let given = public.as_deref().filter(|_| algorithm.family() != AlgorithmFamily::Hmac);
        let given = given.map(|pem| reading_key(algorithm, pem)).transpose()?;
        let reads = match (own, given) {
            (None, None) => return Err("no priv-key and no pub-key is given".into()),
            (None, Some(given)) => given,
            (Some(own), None) => own,
            (Some(own), Some(given)) if own.try_get_as_bytes().ok() == given.try_get_as_bytes().ok() => own,
            (Some(_), Some(_)) => return Err("the public key is not that of the private key".into()),
        };
        let mut validation = Validation::new(algorithm);
        validation.required_spec_claims.clear();
        // `read` checks the times, and no option names an audience.
        (validation.validate_exp, validation.validate_nbf, validation.validate_aud) = (false, false, false);
        let jwt = Self { algorithm, validation, reads, signs: signs.map(Arc::new), ttl };
        jwt.try_out()?;
        Ok(jwt)
    }

    /// The user that a token names, if its signature and times are valid.
    pub(super) fn read(&self, token: &str) -> Option<Asker> {
        let read = jsonwebtoken::decode::<Claimed>(token, &self.reads, &self.validation).ok()?;
        let Claimed { username, revision, exp, nbf } = read.claims;
        let now = now_s() as f64;
        let holds = (exp == 0.0 || now < exp.floor()) && nbf.floor() <= now;
        holds.then_some(Asker::User { name: username, revision: AuthRevision(revision as u64) })
    }

    /// A token for a user.
    pub(super) async fn sign(&self, user: &str, revision: AuthRevision) -> Result<String, Status> {
        let verify_only = || Status::unknown("auth: token signing attempted with verify-only key");
        let key = self.signs.clone().ok_or_else(verify_only)?;
        let (header, claims) = (Header::new(self.algorithm), self.claims(user, revision));
        let signed = tokio::task::spawn_blocking(move || jsonwebtoken::encode(&header, &claims, &key)).await;
        signed.ok().and_then(Result::ok).ok_or_else(|| Status::internal("concur: the token cannot be signed"))
    }

    fn claims(&self, user: &str, revision: AuthRevision) -> Claims {
        Claims { username: user.to_owned(), revision: revision.0, exp: now_s().saturating_add(self.ttl.as_secs().max(1)) }
    }

    /// Signs and reads a token, so that a key of the wrong kind is found when the node starts.
    fn try_out(&self) -> Result<(), String> {
        let Some(key) = &self.signs else { return Ok(()) };
        let claims = self.claims("nobody", AuthRevision::FIRST);
        let token = jsonwebtoken::encode(&Header::new(self.algorithm), &claims, key).map_err(|error| error.to_string())?;
        let read = self.read(&token).is_some();
        if read { Ok(()) } else { Err("a token signed with the private key does not read as signed".into()) }
    }
}

fn signing_key(algorithm: Algorithm, pem: &[u8]) -> Result<EncodingKey, String> {
    if algorithm.family() == AlgorithmFamily::Hmac {
        return if pem.is_empty() { Err("the secret is empty".into()) } else { Ok(EncodingKey::from_secret(pem)) };
    }
    let key = concur_tls::private_key(pem).map_err(|found| format!("the private key cannot be read: {found}"))?;
    let der = key.secret_der();
    Ok(match algorithm.family() {
        AlgorithmFamily::Rsa => EncodingKey::from_rsa_der(der),
        AlgorithmFamily::Ed => EncodingKey::from_ed_der(der),
        _ => EncodingKey::from_ec_der(der),
    })
}

fn reading_key(algorithm: Algorithm, pem: &[u8]) -> Result<DecodingKey, String> {
    let Some(key) = concur_tls::public_key(pem) else {
        // PKCS#1 holds the bare key.
        let alone = algorithm.family() == AlgorithmFamily::Rsa && String::from_utf8_lossy(pem).contains("BEGIN RSA PUBLIC KEY");
        let key = alone.then(|| DecodingKey::from_rsa_pem(pem).ok()).flatten();
        return key.ok_or_else(|| "the public key cannot be read: there is neither one for the sign-method nor a certificate".into());
    };
    ring_crypto::reading_key(algorithm, &key).ok_or_else(|| "the public key is not of the sign-method's kind".into())
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    macro_rules! key {
        ($file:literal) => {
            Some(include_bytes!(concat!("../../tests/keys/", $file)).to_vec())
        };
    }

    fn alice(revision: u64) -> Asker {
        Asker::User { name: "alice".into(), revision: AuthRevision(revision) }
    }

    #[tokio::test]
    async fn tokens_round_trip_with_every_sign_method() {
        let (hour, secret) = (Duration::from_secs(3600), Some(b"a secret of some length".to_vec()));
        for (algorithm, public, private) in [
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
            // As older tools write them, and a public key as its certificate has it.
            (Algorithm::RS256, key!("rsa1.pub.pem"), key!("rsa1.pem")),
            (Algorithm::PS256, key!("rsa.crt"), key!("rsa.pem")),
            (Algorithm::ES256, key!("ec.crt"), key!("ec.sec1.pem")),
            (Algorithm::ES384, None, key!("ec384.sec1.pem")),
        ] {
            let jwt = Jwt::new(algorithm, public.clone(), private, hour).unwrap_or_else(|error| panic!("{algorithm:?}: {error}"));
            let token = jwt.sign("alice", AuthRevision(7)).await.expect("a token");
            assert_eq!(jwt.read(&token), Some(alice(7)), "{algorithm:?}");
            let (signed, signature) = token.rsplit_once('.').expect("three parts");
            let other = if signature.starts_with('A') { "B" } else { "A" };
            assert_eq!(jwt.read(&format!("{signed}.{other}{}", &signature[1..])), None, "{algorithm:?}");
            if public.is_some() {
                let reads_only = Jwt::new(algorithm, public, None, hour).expect("a key");
                assert_eq!(reads_only.read(&token), Some(alice(7)), "{algorithm:?}");
                let refused = reads_only.sign("alice", AuthRevision(7)).await.expect_err("a refusal");
                assert_eq!(refused.message(), "auth: token signing attempted with verify-only key");
            }
        }
    }

    #[test]
    fn keys_that_do_not_fit_are_refused_when_the_node_starts() {
        let hour = Duration::from_secs(3600);
        for (algorithm, public, private, says) in [
            (Algorithm::RS256, None, None, "no priv-key"),
            (Algorithm::RS256, key!("ec.pub.pem"), None, "public key is not of the sign-method's kind"),
            (Algorithm::ES384, key!("ec.pub.pem"), None, "public key is not of the sign-method's kind"),
            (Algorithm::ES256, key!("rsa1.pub.pem"), None, "public key cannot be read"),
            (Algorithm::RS256, key!("rsa.pem"), None, "public key cannot be read"),
            (Algorithm::RS256, None, key!("ec.pem"), "not of the sign-method's kind"),
            (Algorithm::RS256, None, key!("rsa.pub.pem"), "private key cannot be read: it holds a public key"),
            (Algorithm::ES256, None, key!("ec.no-public.pem"), "without the public one"),
            (Algorithm::ES256, None, key!("ec384.pem"), "not of the sign-method's kind"),
            (Algorithm::EdDSA, None, key!("rsa.pem"), "not of the sign-method's kind"),
            (Algorithm::ES256, key!("ec.pub.pem"), key!("ec.other.pem"), "not that of the private key"),
            (Algorithm::HS256, None, Some(Vec::new()), "secret is empty"),
        ] {
            let error = Jwt::new(algorithm, public, private, hour).expect_err("a refusal");
            assert!(error.contains(says), "{algorithm:?}: {error}");
        }
    }

    #[test]
    fn tokens_of_others_and_old_ones_are_nobodys() {
        let hour = Duration::from_secs(3600);
        let secret = b"a secret of some length";
        let jwt = Jwt::new(Algorithm::HS256, None, Some(secret.to_vec()), hour).expect("a key");
        let signed = |algorithm, claims: &str, secret: &[u8]| {
            let claims: serde_json::Value = serde_json::from_str(claims).expect("claims");
            jsonwebtoken::encode(&Header::new(algorithm), &claims, &EncodingKey::from_secret(secret)).expect("a token")
        };
        let (earlier, later) = (now_s() - 60, now_s() + 60);
        for (algorithm, claims, secret, reads) in [
            (Algorithm::HS256, format!(r#"{{"username":"alice","revision":3,"exp":{later}}}"#), &secret[..], Some(alice(3))),
            (Algorithm::HS256, r#"{"username":"alice","revision":3.0}"#.to_owned(), secret, Some(alice(3))),
            (Algorithm::HS256, r#"{"username":"alice","revision":3,"exp":1}"#.to_owned(), secret, None),
            (Algorithm::HS256, r#"{"username":"alice","revision":3,"exp":0,"nbf":0}"#.to_owned(), secret, Some(alice(3))),
            (Algorithm::HS256, r#"{"username":"alice","revision":3,"exp":"later"}"#.to_owned(), secret, None),
            (Algorithm::HS256, format!(r#"{{"username":"alice","revision":3,"nbf":{earlier}.5}}"#), secret, Some(alice(3))),
            (Algorithm::HS256, format!(r#"{{"username":"alice","revision":3,"nbf":{later}}}"#), secret, None),
            (Algorithm::HS256, r#"{"username":"alice","revision":3,"aud":"etcd"}"#.to_owned(), secret, Some(alice(3))),
            (Algorithm::HS256, r#"{"username":"alice","revision":3,"aud":["etcd","others"]}"#.to_owned(), secret, Some(alice(3))),
            (Algorithm::HS256, r#"{"username":"alice"}"#.to_owned(), secret, None),
            (Algorithm::HS256, r#"{"revision":3}"#.to_owned(), secret, None),
            (Algorithm::HS512, r#"{"username":"alice","revision":3}"#.to_owned(), secret, None),
            (Algorithm::HS256, r#"{"username":"alice","revision":3}"#.to_owned(), b"another", None),
        ] {
            assert_eq!(jwt.read(&signed(algorithm, &claims, secret)), reads, "{algorithm:?} {claims}");
        }
        let unsigned = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0.eyJ1c2VybmFtZSI6InJvb3QiLCJyZXZpc2lvbiI6MX0.";
        assert_eq!(jwt.read(unsigned), None);
        // Algorithm confusion: a public key used as an HMAC's secret.
        let rsa = Jwt::new(Algorithm::RS256, key!("rsa.pub.pem"), None, hour).expect("a key");
        let forged = signed(Algorithm::HS256, r#"{"username":"root","revision":9}"#, include_bytes!("../../tests/keys/rsa.pub.pem"));
        assert_eq!(rsa.read(&forged), None);
        for text in ["", ".", "..", "a.b.c", "a.1"] {
            assert_eq!(jwt.read(text), None, "{text:?}");
        }
    }
}
