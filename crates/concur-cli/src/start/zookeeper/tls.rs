//! The keys `ssl.*` for clients and `ssl.quorum.*` for servers. Key stores and trust stores must be PEM files.

use super::settings::Settings;
use crate::terminal::exit::CliResult;
use concur::{Security, TlsOptions, TlsPolicy, Version};
use std::path::PathBuf;

const CLIENT_PREFIX: &str = "ssl.";
const PEER_PREFIX: &str = "ssl.quorum.";

/// The TLS settings of the listeners that use TLS. As in ZooKeeper, the keys of the others are not looked at.
pub(super) fn security(settings: &Settings, uses_client_tls: bool, uses_peer_tls: bool) -> CliResult<Security> {
    let mut security = Security::default();
    let mut policies = Vec::new();
    let listeners = [(uses_client_tls, CLIENT_PREFIX, &mut security.client), (uses_peer_tls, PEER_PREFIX, &mut security.peer)];
    for (_, prefix, options) in listeners.into_iter().filter(|(is_used, ..)| *is_used) {
        *options = tls_options(settings, prefix)?;
        policies.extend(Some(tls_policy(settings, prefix)?).filter(|policy| *policy != TlsPolicy::default()));
    }
    policies.dedup();
    if policies.len() > 1 {
        let problem = "clients and servers share one list of protocols and one of cipher suites; make these equal to those of `ssl.`";
        return Err(settings.error("ssl.quorum.enabledProtocols", &format!("with `ssl.quorum.ciphersuites`: {problem}")));
    }
    security.rules = policies.pop().unwrap_or_default();
    Ok(security)
}

/// Notes the ports that stay open to all although a key store is set for them.
pub(super) fn note_plaintext_ports(settings: &Settings, has_plaintext_client_port: bool, has_plaintext_peer_port: bool) {
    for (is_plaintext, prefix, remark) in [
        (
            has_plaintext_client_port,
            CLIENT_PREFIX,
            "`clientPort` accepts plaintext without a certificate; only `secureClientPort` uses TLS",
        ),
        (has_plaintext_peer_port, PEER_PREFIX, "the servers accept plaintext without a certificate; set `sslQuorum=true`"),
    ] {
        let key = format!("{prefix}keyStore.location");
        if is_plaintext && settings.text(&key).is_some() {
            settings.note_key(&key, remark);
        }
    }
}

fn tls_options(settings: &Settings, prefix: &str) -> CliResult<TlsOptions> {
    let key = |name: &str| format!("{prefix}{name}");
    for name in ["crl", "ocsp"] {
        if settings.is_enabled(&key(name))? {
            return Err(settings.error(&key(name), "online revocation checks are not supported; use short-lived certificates"));
        }
    }
    for name in ["authProvider", "context.supplier.class"] {
        if settings.text(&key(name)).is_some_and(|value| value != "x509") {
            return Err(settings.error(&key(name), "Java classes cannot be loaded; remove the key"));
        }
    }
    let missing_store =
        || settings.error(&key("keyStore.location"), "TLS needs this key; name a PEM file with the key and the certificate");
    let key_store = pem_store(settings, &key("keyStore"))?.ok_or_else(missing_store)?;
    let trust_store = pem_store(settings, &key("trustStore"))?;
    let needs_certificate = match settings.text(&key("clientAuth")).map(str::to_lowercase).as_deref() {
        None | Some("need") => true,
        Some("none") if prefix == CLIENT_PREFIX => false,
        Some("none") => return Err(settings.error(&key("clientAuth"), "with TLS, servers always present certificates; use `need`")),
        Some("want") => return Err(settings.error(&key("clientAuth"), "optional certificates are not supported; use `need` or `none`")),
        Some(_) => return Err(settings.unexpected(&key("clientAuth"), "need or none")),
    };
    if needs_certificate && trust_store.is_none() {
        let problem = "certificates are required, so this key must name a PEM file with their CAs";
        return Err(settings.error(&key("trustStore.location"), problem));
    }
    Ok(TlsOptions {
        cert_file: key_store.clone(),
        key_file: key_store,
        trusted_ca_file: trust_store.filter(|_| needs_certificate).unwrap_or_default(),
        client_cert_auth: needs_certificate,
        ..TlsOptions::default()
    })
}

/// The file of a key store or a trust store, if it is set. Without a `type`, the file's extension tells its format.
fn pem_store(settings: &Settings, store: &str) -> CliResult<Option<PathBuf>> {
    let location_key = format!("{store}.location");
    let Some(file) = settings.path(&location_key) else { return Ok(None) };
    let extension = file.extension().map(|extension| extension.to_string_lossy().into_owned());
    let format = settings.text(&format!("{store}.type")).map(String::from).or(extension).unwrap_or_default().to_uppercase();
    let quoted = |suffix: &str| format!("'{}{suffix}'", file.display().to_string().replace('\'', r"'\''"));
    let keys = if store.ends_with("trustStore") { "-nokeys" } else { "-nodes" };
    let to_pem = |suffix: &str| format!("openssl pkcs12 -in {} {keys} -out {}", quoted(suffix), quoted(".pem"));
    let command = match format.as_str() {
        "JKS" | "BCFKS" => {
            let (source, target) = (quoted(""), quoted(".p12"));
            format!(
                "keytool -importkeystore -srckeystore {source} -srcstoretype {format} -destkeystore {target} -deststoretype PKCS12 && {}",
                to_pem(".p12")
            )
        }
        "PKCS12" | "P12" | "PFX" => to_pem(""),
        _ if file.is_file() => return Ok(Some(file)),
        _ => return Err(settings.unexpected(&location_key, "a PEM file that exists")),
    };
    let remedy = format!("convert it with `{command}`, name the new file here, and set {store}.type=PEM");
    Err(settings.error(&location_key, &format!("{format} stores are not supported, only PEM; {remedy}")))
}

fn tls_policy(settings: &Settings, prefix: &str) -> CliResult<TlsPolicy> {
    let (protocols_key, suites_key) = (format!("{prefix}enabledProtocols"), format!("{prefix}ciphersuites"));
    let mut policy = TlsPolicy { cipher_suites: settings.list(&suites_key), ..TlsPolicy::default() };
    if settings.text(&protocols_key).is_some() {
        let names = settings.list(&protocols_key);
        let versions = || names.iter().filter_map(|name| Version::from_name(&name.replace("TLSv", "TLS")));
        let range = versions().min().zip(versions().max());
        (policy.version_min, policy.version_max) = range.ok_or_else(|| settings.unexpected(&protocols_key, "TLSv1.2, TLSv1.3 or both"))?;
    }
    policy.check().map_err(|error| settings.error(&suites_key, &error.to_string()))?;
    Ok(policy)
}
