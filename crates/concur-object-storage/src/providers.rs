//! The clients of the three providers, and their credentials.
//!
//! `object_store` asks the machine's metadata service if it finds no credentials. The `has_*_credentials` functions mirror the
//! branches of its builders that precede this fallback, so compare them again when that crate changes.

use crate::bucket::Bucket;
use concur_backup::BackupStorage;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use std::collections::BTreeMap;
use std::io::{Error, Result};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

const RETRIES_MAX: usize = 6;
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Opens the objects below an `s3://`, `gs://` or `az://` URL, with the provider's environment variables. It sends no request.
///
/// # Errors
///
/// Fails if a variable is invalid, or if none has credentials and those of the instance are not allowed.
pub fn open(url: &str, allow_instance_credentials: bool) -> Result<Arc<dyn BackupStorage>> {
    let variables = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    open_with(url, allow_instance_credentials, &Vec::from_iter(variables))
}

fn open_with(url: &str, allow_instance_credentials: bool, variables: &[(String, String)]) -> Result<Arc<dyn BackupStorage>> {
    let (scheme, address) = url.split_once("://").unwrap_or_default();
    let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));

    // One command may use buckets in several regions or accounts.
    let suffix = format!("_FOR_{}", bucket.to_uppercase().replace(['-', '.'], "_"));
    let overrides = variables.iter().filter_map(|(name, value)| Some((name.strip_suffix(&suffix)?.to_owned(), value.clone())));
    let variables = &BTreeMap::from_iter(variables.iter().cloned().chain(overrides));

    let require = |has_credentials: bool, names: &str| {
        let message = format!("there are no credentials: set {names}, or pass --instance-credentials to use this machine's");
        if has_credentials || allow_instance_credentials { Ok(()) } else { Err(Error::other(message)) }
    };

    // This fails only if the program has already chosen a provider.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: RETRIES_MAX, ..RetryConfig::default() };
    // `Bucket` limits each request by its size.
    let client = ClientOptions::new().with_timeout_disabled();

    match scheme {
        "s3" => {
            let builder = AmazonS3Builder::new().with_client_options(client).with_retry(retry);
            let builder = configure(builder, "AWS_", variables, AmazonS3Builder::with_config)?.with_bucket_name(bucket);
            require(has_aws_credentials(&builder), "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;

            let setting = |key| builder.get_config_value(&key);
            let is_aws = setting(AmazonS3ConfigKey::Endpoint).or(setting(AmazonS3ConfigKey::S3Endpoint)).is_none();
            let region = is_aws.then(|| setting(AmazonS3ConfigKey::Region).unwrap_or("us-east-1".into()));
            Ok(Arc::new(Bucket::new(builder.build()?, prefix, region)?))
        }
        "gs" => {
            let builder = GoogleCloudStorageBuilder::new().with_client_options(client).with_retry(retry);
            let builder = configure(builder, "GOOGLE_", variables, GoogleCloudStorageBuilder::with_config)?.with_bucket_name(bucket);
            require(has_google_credentials(&builder), "GOOGLE_APPLICATION_CREDENTIALS")?;
            Ok(Arc::new(Bucket::new(builder.build()?, prefix, None)?))
        }
        "az" => {
            let builder = MicrosoftAzureBuilder::new().with_client_options(client).with_retry(retry);
            let builder = configure(builder, "AZURE_", variables, MicrosoftAzureBuilder::with_config)?.with_container_name(bucket);
            require(has_azure_credentials(&builder), "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY")?;
            Ok(Arc::new(Bucket::new(builder.build()?, prefix, None)?))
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
        let guard = "--instance-credentials";
        let container =
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=a AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=b AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=c";
        for (scheme, variables, reason) in [
            ("s3", "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY= AWS_PROFILE=a", guard),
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
            let error = open_with(&format!("{scheme}://bucket"), false, &Vec::from_iter(pairs)).err().expect(variables);
            assert!(error.to_string().contains(reason), "{variables}: {error}");
        }
    }
}
