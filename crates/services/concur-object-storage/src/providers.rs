//! The clients of the three providers, and their credentials.
//!
//! `object_store` asks the machine's metadata service if it finds no credentials. The `has_*_credentials` functions mirror the
//! branches of its builders that precede this fallback, so compare them again when that crate changes.

use crate::bucket::Bucket;
use crate::retry::RetryLimits;
use crate::transport::Connector;
use concur_backup::BackupStorage;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{Certificate, ClientOptions, RetryConfig};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::collections::BTreeMap;
use std::io::{Error, Result};
use std::str::FromStr;
use std::sync::Arc;

const PROFILE_REFUSAL: &str = "there are no credentials, because AWS_PROFILE and the files in ~/.aws are not read: put the profile's keys into \
    the environment with `eval \"$(aws configure export-credentials --format env)\"`, and set AWS_REGION";

/// Opens the objects below an `s3://`, `gs://` or `az://` URL, with the provider's environment variables. It sends no request.
///
/// # Errors
///
/// Fails if a variable is invalid, or if none has credentials and those of the instance are not allowed.
pub fn open(url: &str, allow_instance_credentials: bool) -> Result<Arc<dyn BackupStorage>> {
    let variables = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    open_with(url, allow_instance_credentials, &Vec::from_iter(variables), RetryLimits::DEFAULT)
}

pub(crate) fn open_with(
    url: &str,
    allow_instance_credentials: bool,
    variables: &[(String, String)],
    limits: RetryLimits,
) -> Result<Arc<dyn BackupStorage>> {
    let (scheme, address) = url.split_once("://").unwrap_or_default();
    let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));

    // One command may use buckets in several regions or accounts.
    let suffix = format!("_FOR_{}", bucket.to_uppercase().replace(['-', '.'], "_"));
    let overrides = variables.iter().filter_map(|(name, value)| Some((name.strip_suffix(&suffix)?.to_owned(), value.clone())));
    let variables = &BTreeMap::from_iter(variables.iter().cloned().chain(overrides));

    let variable = |name: &str| variables.get(name).map(|value| value.trim()).filter(|value| !value.is_empty());

    let require = |has_credentials: bool, names: &str| {
        let message = format!("there are no credentials: set {names}, or pass --instance-credentials to use this machine's");
        if has_credentials || allow_instance_credentials { Ok(()) } else { Err(Error::other(message)) }
    };

    // This fails only if the program has already chosen a provider.
    let _ = concur_tls::crypto_provider().install_default();
    // `Retrier` limits and repeats the requests.
    let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    let client = ClientOptions::new().with_timeout_disabled();
    let connector = Connector::default();

    match scheme {
        "s3" => {
            let private_cas = variable("AWS_CA_BUNDLE").map(read_ca_bundle).transpose()?.unwrap_or_default();
            let client = private_cas.into_iter().fold(client, ClientOptions::with_root_certificate);
            let builder = AmazonS3Builder::new().with_client_options(client).with_retry(retry).with_http_connector(connector.clone());
            let builder = configure(builder, "AWS_", variables, AmazonS3Builder::with_config)?.with_bucket_name(bucket);
            // Objects are deleted one at a time, and several compatible servers lack the call that deletes many.
            let builder = builder.with_disable_bulk_delete(true);
            if let Err(error) = require(has_aws_credentials(&builder), "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY") {
                return Err(if variable("AWS_PROFILE").is_some() { Error::other(PROFILE_REFUSAL) } else { error });
            }

            let setting = |key| builder.get_config_value(&key);
            let is_aws = setting(AmazonS3ConfigKey::Endpoint).or(setting(AmazonS3ConfigKey::S3Endpoint)).is_none();
            let region = is_aws.then(|| setting(AmazonS3ConfigKey::Region).unwrap_or("us-east-1".into()));
            let bucket = Bucket::new(builder.clone().build()?, connector, prefix, region, limits)?;
            if setting(AmazonS3ConfigKey::Checksum).is_some() {
                return Ok(Arc::new(bucket));
            }
            Ok(Arc::new(bucket.with_checksum_fallback(move || builder.clone().with_checksum_algorithm(Checksum::SHA256).build())))
        }
        "gs" => {
            let builder =
                GoogleCloudStorageBuilder::new().with_client_options(client).with_retry(retry).with_http_connector(connector.clone());
            let builder = configure(builder, "GOOGLE_", variables, GoogleCloudStorageBuilder::with_config)?.with_bucket_name(bucket);
            // A batch would hide the status of its one deletion inside a response with the status 200.
            let builder = builder.with_disable_bulk_delete(true);
            require(has_google_credentials(&builder), "GOOGLE_APPLICATION_CREDENTIALS")?;

            let explain = |error: object_store::Error| {
                variable("GOOGLE_APPLICATION_CREDENTIALS").and_then(unsupported_google_credentials).unwrap_or_else(|| error.into())
            };
            Ok(Arc::new(Bucket::new(builder.build().map_err(explain)?, connector, prefix, None, limits)?))
        }
        "az" => {
            let builder = MicrosoftAzureBuilder::new().with_client_options(client).with_retry(retry).with_http_connector(connector.clone());
            let builder = configure(builder, "AZURE_", variables, MicrosoftAzureBuilder::with_config)?.with_container_name(bucket);
            require(has_azure_credentials(&builder), "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY")?;
            Ok(Arc::new(Bucket::new(builder.build()?, connector, prefix, None, limits)?))
        }
        _ => Err(Error::other("expected s3://, gs:// or az://")),
    }
}

/// Applies a provider's variables. `object_store` panics if one does not fit into a header or a URL, so they are checked here.
fn configure<B, K: FromStr>(mut builder: B, prefix: &str, variables: &BTreeMap<String, String>, set: fn(B, K, String) -> B) -> Result<B> {
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with(prefix)) {
        // A secret that comes from a file often ends in a newline.
        let (Ok(key), value) = (name.to_lowercase().parse(), value.trim()) else { continue };
        let is_url = name.contains("_URL") || name.ends_with("_ENDPOINT") && !name.contains("_USE_");

        let is_valid_url = value.parse::<http::Uri>().is_ok() && reqwest::Url::parse(value).is_ok_and(|url| url.has_host());
        let is_document = name.ends_with("_CERTIFICATE") || name == "GOOGLE_SERVICE_ACCOUNT_KEY";
        let allows_http = || variables.get("AWS_ALLOW_HTTP").is_some_and(|value| !matches!(value.trim(), "" | "0" | "false"));
        let problem = match value {
            // An empty endpoint must not select the provider's own.
            _ if is_url && !is_valid_url => "is not a URL such as https://HOST:PORT".into(),
            "" => continue,
            _ if name.starts_with("AWS_ENDPOINT") && value.starts_with("http:") && !allows_http() => {
                format!("has no TLS; {prefix}ALLOW_HTTP=true accepts that")
            }
            _ if name.ends_with("_REGION") && !value.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) => {
                "is not a region".into()
            }
            _ if !is_document && value.contains(char::is_control) => "has a control character".into(),
            _ => {
                builder = set(builder, key, value.into());
                continue;
            }
        };
        return Err(Error::other(format!("{name} {problem}")));
    }
    Ok(builder)
}

fn read_ca_bundle(path: &str) -> Result<Vec<Certificate>> {
    let refusal = |reason: String| Error::other(format!("AWS_CA_BUNDLE must name a file of PEM certificates, but {path} {reason}"));
    let contents = std::fs::read(path).map_err(|error| refusal(format!("cannot be read: {error}")))?;

    let mut certificates = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(&contents) {
        // `reqwest` would report a damaged certificate as "builder error".
        let certificate = certificate.ok().filter(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());
        let certificate = certificate.ok_or_else(|| refusal("has a damaged one".into()))?;
        certificates.push(Certificate::from_der(&certificate)?);
    }
    if certificates.is_empty() {
        return Err(refusal("has none".into()));
    }
    Ok(certificates)
}

/// The refusal of a value of `GOOGLE_APPLICATION_CREDENTIALS` that `object_store` cannot use, if it has a known remedy.
fn unsupported_google_credentials(path: &str) -> Option<Error> {
    if path.starts_with('{') {
        return Some(Error::other("GOOGLE_APPLICATION_CREDENTIALS must name a file; put a key itself into GOOGLE_SERVICE_ACCOUNT_KEY"));
    }

    let credentials: serde_json::Value = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
    let kind = credentials["type"].as_str().filter(|kind| !matches!(*kind, "service_account" | "authorized_user"))?;
    Some(Error::other(format!(
        "{path} has credentials of the type {kind:?}, which is not supported: name a service account's key in \
         GOOGLE_APPLICATION_CREDENTIALS, or unset it and pass --instance-credentials on GKE or Compute Engine"
    )))
}

fn has_aws_credentials(builder: &AmazonS3Builder) -> bool {
    use AmazonS3ConfigKey::*;
    let has = |key| builder.get_config_value(&key).is_some();

    // A relative URI selects the metadata service of ECS, and takes precedence over a full one.
    let has_pod_identity =
        has(ContainerCredentialsFullUri) && has(ContainerAuthorizationTokenFile) && !has(ContainerCredentialsRelativeUri);
    has(AccessKeyId) && has(SecretAccessKey) || has(WebIdentityTokenFile) && has(RoleArn) || has_pod_identity
}

fn has_google_credentials(builder: &GoogleCloudStorageBuilder) -> bool {
    use GoogleConfigKey::*;
    [ServiceAccount, ServiceAccountKey, ApplicationCredentials, BearerToken].iter().any(|key| builder.get_config_value(key).is_some())
}

fn has_azure_credentials(builder: &MicrosoftAzureBuilder) -> bool {
    use AzureConfigKey::*;
    let has = |key| builder.get_config_value(&key).is_some();

    let has_application = has(ClientId) && has(AuthorityId) && (has(ClientSecret) || has(FederatedTokenFile));
    match builder.get_config_value(&CredentialType).as_deref() {
        None | Some("auto") => has(Token) || has(AccessKey) || has(SasKey) || has_application,
        Some(chosen_type) => chosen_type != "managed_identity",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case fails before a client exists.
    #[test]
    fn invalid_variables_and_implicit_instance_credentials_are_refused() {
        let directory = concur_testkit::TempDir::new("credentials");
        std::fs::write(directory.file("federation.json"), r#"{"type": "external_account"}"#).unwrap();
        let federation = format!("GOOGLE_APPLICATION_CREDENTIALS={}", directory.file("federation.json"));

        let guard = "--instance-credentials";
        let container =
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=a AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=b AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=c";
        for (scheme, variables, reason) in [
            ("s3", "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY= AWS_PROFILE=", guard),
            ("s3", "AWS_PROFILE=a", "aws configure export-credentials"),
            ("s3", "AWS_CA_BUNDLE_FOR_BUCKET=missing.pem", "missing.pem cannot be read"),
            ("s3", "AWS_CA_BUNDLE=Cargo.toml", "Cargo.toml has none"),
            ("gs", "GOOGLE_APPLICATION_CREDENTIALS={}", "must name a file"),
            ("gs", federation.as_str(), "the type \"external_account\", which is not supported"),
            ("s3", "AWS_ROLE_ARN=a AWS_CONTAINER_CREDENTIALS_FULL_URI=b", guard),
            ("s3", container, guard),
            ("gs", "GOOGLE_APPLICATION_CREDENTIALS=", guard),
            ("az", "AZURE_CLIENT_ID=a AZURE_CLIENT_SECRET=b", guard),
            ("az", "AZURE_STORAGE_ACCOUNT_KEY=a AZURE_CREDENTIAL_TYPE=managed_identity", guard),
            ("s3", "AWS_ENDPOINT_URL=localhost:1", "not a URL"),
            ("s3", "AWS_ENDPOINT_URL=", "not a URL"),
            ("s3", "AWS_ENDPOINT_URL=http://127.0.0.1:1 AWS_ALLOW_HTTP=false", "AWS_ALLOW_HTTP"),
            ("s3", "AWS_REGION_FOR_BUCKET=a/b AWS_REGION=a", "not a region"),
            ("s3", "AWS_REGION_FOR_OTHER=a/b", guard),
            ("s3", "AWS_SESSION_TOKEN=a\nb", "control character"),
        ] {
            let pairs = variables.split(' ').filter_map(|pair| pair.split_once('=')).map(|(name, value)| (name.into(), value.into()));
            let error =
                open_with(&format!("{scheme}://bucket"), false, &Vec::from_iter(pairs), RetryLimits::DEFAULT).err().expect(variables);
            assert!(error.to_string().contains(reason), "{variables}: {error}");
        }
    }
}
