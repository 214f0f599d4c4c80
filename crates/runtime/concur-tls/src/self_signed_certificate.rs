//! Self-signed certificates, which encrypt but do not authenticate.

use crate::{TlsError, certificate_info, files, generate_key};
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use time::{Duration, OffsetDateTime};

/// Returns the paths of a self-signed certificate for `hosts` and its key, in `directory`. Existing files are reused while they are valid;
/// otherwise new ones are generated, valid for `years`.
///
/// # Errors
///
/// Returns [`TlsError::Making`] if the certificate cannot be generated or written.
pub fn self_signed(directory: &Path, hosts: &[String], years: u32) -> Result<(PathBuf, PathBuf), TlsError> {
    let (certificate, key) = (directory.join("cert.pem"), directory.join("key.pem"));
    let is_valid = |chain: Vec<_>| chain.first().is_some_and(|first| certificate_info::validity_error(first, SystemTime::now()).is_none());
    if files::read_certificates("certificate", &certificate).is_ok_and(is_valid) && files::read_key(&key).is_ok() {
        return Ok((certificate, key));
    }
    let generation_error = |error: rcgen::Error| TlsError::Making(error.to_string());
    let key_pair = generate_key().map_err(generation_error)?;
    let mut parameters = CertificateParams::new(hosts.to_vec()).map_err(generation_error)?;
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "concur");
    parameters.distinguished_name = name;
    let now = OffsetDateTime::now_utc();
    (parameters.not_before, parameters.not_after) = (now - Duration::hours(1), now + Duration::days(365 * i64::from(years.clamp(1, 100))));
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let new_certificate = parameters.self_signed(&key_pair).map_err(generation_error)?;
    let write_result = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
    let write_result = write_result
        .and_then(|()| write_private(&key, key_pair.serialize_pem().as_bytes()))
        .and_then(|()| write_private(&certificate, new_certificate.pem().as_bytes()));
    write_result.map_err(|error| {
        TlsError::Making(format!("cannot write to {}: {error}. Check the path, and its permissions for this user", directory.display()))
    })?;
    Ok((certificate, key))
}

/// Atomically replaces a file with one that only its owner can read.
fn write_private(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let temporary_path = path.with_extension("new");
    let mut file = std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary_path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&temporary_path, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwritable_directory_is_reported_as_a_write_error() {
        // No user can create a directory below a regular file.
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml/certificates");
        let error = self_signed(&directory, &["localhost".to_owned()], 1).unwrap_err().to_string();
        assert!(error.starts_with(&format!("cannot generate a certificate: cannot write to {}: ", directory.display())), "{error}");
    }
}
