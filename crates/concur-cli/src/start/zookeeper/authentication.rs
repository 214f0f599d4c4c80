//! The keys that say who clients are: super users, SASL users, and required authentication.

use super::jaas;
use super::settings::{Settings, invalid};
use crate::terminal::exit::CliResult;
use crate::terminal::text_file;
use concur::zookeeper::ServerConfig;
use std::collections::BTreeMap;
use std::path::Path;

const SUPER_DIGEST_KEY: &str = "DigestAuthenticationProvider.superDigest";
const JAAS_FILE_KEY: &str = "java.security.auth.login.config";
/// The placeholder may be part of a password, so the message does not repeat it.
const UNRESOLVED_PLACEHOLDER: &str = "a `${NAME}` in the value names a system property that is missing or empty; set it with -DNAME=VALUE";
/// The SASL user whose password `superPassword` replaces.
const SASL_SUPER_USER: &str = "super";
/// The length of a SHA-1 hash in Base64.
const DIGEST_CHARS: usize = 28;
const PROVIDER_PACKAGE: &str = "org.apache.zookeeper.server.auth.";
const BUILT_IN_PROVIDERS: [&str; 4] =
    ["SASLAuthenticationProvider", "DigestAuthenticationProvider", "IPAuthenticationProvider", "X509AuthenticationProvider"];
/// The login modules whose `user_NAME` options are passwords. Kafka's guides use the second one for ZooKeeper too.
const PASSWORD_MODULES: [&str; 2] = [".DigestLoginModule", ".PlainLoginModule"];

/// Adds the authentication settings to `config`.
pub(super) fn configure(settings: &Settings, config: ServerConfig) -> CliResult<ServerConfig> {
    reject_unsupported(settings)?;
    let super_users = settings.with_prefix("superUser").map(|(_, user)| user).filter(|user| !user.is_empty());
    let mut config = ServerConfig {
        super_digest: super_digest(settings)?,
        sasl_super_users: super_users.map(String::from).collect(),
        allows_failed_sasl: settings.is_enabled("allowSaslFailedClients")?,
        x509_super_user: settings.text("X509AuthenticationProvider.superUser").map(String::from),
        ..config
    };
    config.sasl_users.0 = sasl_users(settings)?;
    config.required_auth_schemes = required_schemes(settings, !config.sasl_users.0.is_empty())?;
    Ok(config)
}

/// The identities that bypass ACLs, without secrets.
pub(super) fn super_users(config: &ServerConfig) -> Vec<String> {
    let digest_user = config.super_digest.iter().map(|digest| format!("digest:{}", digest.split(':').next().unwrap_or_default()));
    let sasl_users = config.sasl_users.0.keys().filter(|user| config.sasl_super_users.contains(user)).map(|user| format!("sasl:{user}"));
    digest_user.chain(sasl_users).chain(config.x509_super_user.iter().map(|subject| format!("x509:{subject}"))).collect()
}

fn reject_unsupported(settings: &Settings) -> CliResult {
    let is_built_in = |class: &str| class.strip_prefix(PROVIDER_PACKAGE).is_some_and(|name| BUILT_IN_PROVIDERS.contains(&name));
    if let Some((key, class)) = settings.with_prefix("authProvider.").find(|(_, class)| !is_built_in(class)) {
        return Err(settings.error(key, &format!("`{class}` cannot be loaded; the schemes are digest, ip, sasl and x509")));
    }
    let (algorithm_key, switch_key) = ("DigestAuthenticationProvider.digestAlg", "DigestAuthenticationProvider.enabled");
    if settings.text(algorithm_key).is_some_and(|name| !["SHA1", "SHA-1", "SHA"].contains(&name.to_uppercase().as_str())) {
        return Err(settings.error(algorithm_key, "only SHA1 is supported"));
    }
    if settings.text(switch_key).is_some() && !settings.is_enabled(switch_key)? {
        return Err(settings.error(switch_key, "the digest scheme cannot be disabled; `enforce.auth.schemes` can require another"));
    }
    Ok(())
}

fn super_digest(settings: &Settings) -> CliResult<Option<String>> {
    let Some(digest) = settings.text(SUPER_DIGEST_KEY) else { return Ok(None) };
    let is_base64 = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte));
    let is_hash = |hash: &str| hash.len() == DIGEST_CHARS && hash.strip_suffix('=').is_some_and(is_base64);
    if digest.split_once(':').is_some_and(|(_, hash)| is_hash(hash)) {
        return Ok(Some(digest.into()));
    }
    // The value may be a password, so the message does not repeat it.
    let recipe = "printf USER:PASSWORD | openssl dgst -sha1 -binary | base64";
    Err(settings.error(SUPER_DIGEST_KEY, &format!("expected USER:HASH without quotes, where HASH is the output of `{recipe}`")))
}

fn jaas_file(settings: &Settings) -> CliResult<Option<String>> {
    // Java gives a leading `=` the meaning "only this file".
    let Some(location) = settings.text(JAAS_FILE_KEY).map(|location| location.trim_start_matches('=')) else { return Ok(None) };
    let location = jaas::expand(location, |name| settings.resolve_placeholder(name));
    let location = location.ok_or_else(|| settings.error(JAAS_FILE_KEY, UNRESOLVED_PLACEHOLDER))?;
    Ok(Some(match location.strip_prefix("file:") {
        Some(path) if Path::new(path).exists() => path.into(),
        Some(path) => percent_encoding::percent_decode_str(path).decode_utf8_lossy().into_owned(),
        None => location,
    }))
}

fn sasl_users(settings: &Settings) -> CliResult<BTreeMap<String, String>> {
    let Some(file) = jaas_file(settings)? else { return Ok(BTreeMap::new()) };
    let modules = jaas::parse(&text_file::read(file.as_ref())?).map_err(|(line, problem)| invalid(format!("{file}:{line}: {problem}")))?;
    let section = settings.text("sasl.serverconfig").unwrap_or("Server");
    let modules: Vec<_> = modules.into_iter().filter(|module| module.section == section).collect();
    if let Some(line) = modules.iter().map(|module| module.section_line).find(|line| *line != modules[0].section_line) {
        settings.note(format!("{file}:{line}: the section `{section}` is repeated, which ZooKeeper refuses; the users of all can log in"));
    }
    let mut users = BTreeMap::new();
    for module in modules {
        if !PASSWORD_MODULES.iter().any(|suffix| module.class.ends_with(suffix)) {
            let subject = if module.class.contains("Krb5") { "Kerberos" } else { &module.class };
            return Err(invalid(format!("{file}: {subject} is not supported; use DigestLoginModule or client certificates")));
        }
        for (user, value) in module.options.iter().filter_map(|(name, value)| Some((name.strip_prefix("user_")?, value))) {
            let password = jaas::expand(value, |name| settings.resolve_placeholder(name));
            users.insert(user.to_owned(), password.ok_or_else(|| invalid(format!("{file}: user_{user}: {UNRESOLVED_PLACEHOLDER}")))?);
        }
    }
    if users.is_empty() {
        settings.note(format!("{file}: there is no section `{section}` with `user_NAME=\"PASSWORD\"`, so SASL logins fail"));
    }
    if let Some((password, replacement)) = users.get_mut(SASL_SUPER_USER).zip(settings.text("SASLAuthenticationProvider.superPassword")) {
        replacement.clone_into(password);
    }
    Ok(users)
}

fn required_schemes(settings: &Settings, has_sasl_users: bool) -> CliResult<Vec<String>> {
    const SCHEMES_KEY: &str = "enforce.auth.schemes";
    let (key, schemes) = if settings.is_enabled("sessionRequireClientSASLAuth")? {
        ("sessionRequireClientSASLAuth", vec!["sasl".to_owned()])
    } else if settings.is_enabled("enforce.auth.enabled")? {
        (SCHEMES_KEY, settings.list(SCHEMES_KEY))
    } else {
        if settings.text(SCHEMES_KEY).is_some() {
            settings.note_key(SCHEMES_KEY, "it has no effect without `enforce.auth.enabled=true`");
        }
        return Ok(Vec::new());
    };
    if schemes.is_empty() || schemes.iter().any(|scheme| !["digest", "ip", "sasl", "x509"].contains(&scheme.as_str())) {
        return Err(settings.unexpected(key, "some of digest, ip, sasl and x509, separated by commas"));
    }
    if schemes == ["sasl"] && !has_sasl_users {
        return Err(settings.error(key, &format!("no client could connect, because there are no SASL users; set -D{JAAS_FILE_KEY}=FILE")));
    }
    Ok(schemes)
}
