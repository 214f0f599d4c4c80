//! etcd's YAML configuration file. Its keys are named after the flags, except in the two TLS tables.

use serde_json::Value;

/// The maximum file size.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads a configuration file and converts it to flags. An unknown key has an empty value, because etcd ignores whatever it holds.
pub(super) fn read(path: &str) -> Result<Vec<(String, String)>, String> {
    let read_error = |error: &dyn std::fmt::Display| format!("cannot read the configuration file {path}: {error}");
    let length = std::fs::metadata(path).map_err(|error| read_error(&error))?.len();
    if length > FILE_BYTES_MAX {
        return Err(read_error(&"it is too large"));
    }
    let text = std::fs::read_to_string(path).map_err(|error| read_error(&error))?;
    parse_flags(&text).map_err(|reason| read_error(&reason))
}

fn parse_flags(text: &str) -> Result<Vec<(String, String)>, String> {
    let value: Value = serde_saphyr::from_str(text).map_err(|error| error.to_string())?;
    let table = match value {
        Value::Null => return Ok(Vec::new()),
        Value::Object(table) => table,
        _ => return Err("expected a mapping of keys to values".into()),
    };
    let mut flags = Vec::new();
    for (key, value) in table {
        let (prefix, renamed_keys) = match key.as_str() {
            "client-transport-security" => ("", CLIENT_TLS_KEYS),
            "peer-transport-security" => ("peer-", PEER_TLS_KEYS),
            // Without its discovery service, each member would found a cluster of its own.
            "discovery-config" if value.get("token").is_some_and(|token| !token.is_null() && token != "") => {
                flags.push(to_flag("discovery-token".into(), value["token"].clone(), "discovery-config.token")?);
                continue;
            }
            _ => {
                flags.push(to_flag(key.clone(), value, &key)?);
                continue;
            }
        };
        let tls_table = match value {
            Value::Null => continue,
            Value::Object(table) => table,
            _ => return Err(format!("`{key}` must be a mapping")),
        };
        for (tls_key, value) in tls_table {
            let flag_name = renamed_keys.iter().find(|(name, _)| *name == tls_key).map(|(_, flag)| (*flag).to_owned());
            let flag_name = flag_name.unwrap_or_else(|| format!("{prefix}{tls_key}"));
            flags.push(to_flag(flag_name, value, &format!("{key}.{tls_key}"))?);
        }
    }
    Ok(flags)
}

/// `key` is the flag's place in the file.
fn to_flag(name: String, value: Value, key: &str) -> Result<(String, String), String> {
    if super::flags::find(&name).is_none() {
        return Ok((name, String::new()));
    }
    let text = to_flag_value(value).map_err(|reason| format!("`{key}`: {reason}"))?;
    Ok((name, text))
}

/// The keys of the TLS tables whose names differ from their flags.
const CLIENT_TLS_KEYS: &[(&str, &str)] =
    &[("allowed-hostname", "client-cert-allowed-hostname"), ("allowed-hostnames", "client-cert-allowed-hostname")];
const PEER_TLS_KEYS: &[(&str, &str)] = &[
    ("allowed-cn", "peer-cert-allowed-cn"),
    ("allowed-hostname", "peer-cert-allowed-hostname"),
    ("allowed-hostnames", "peer-cert-allowed-hostname"),
];

/// Normalises the YAML 1.1 boolean spellings to `true` or `false`.
pub(super) fn normalize_yaml_bool(text: String) -> String {
    match text.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" => "true".into(),
        "n" | "no" | "off" => "false".into(),
        _ => text,
    }
}

/// Converts a YAML value to a flag value.
fn to_flag_value(value: Value) -> Result<String, String> {
    match value {
        Value::Null => Ok(String::new()),
        Value::String(text) => Ok(text),
        Value::Bool(flag) => Ok(flag.to_string()),
        // This file gives durations in nanoseconds.
        Value::Number(number) => {
            Ok(super::flags::parse_integer(&number.to_string()).map_or_else(|| number.to_string(), |integer| integer.to_string()))
        }
        Value::Array(list) => Ok(list.into_iter().map(to_flag_value).collect::<Result<Vec<_>, _>>()?.join(",")),
        Value::Object(_) => Err("expected a value, found a mapping".into()),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn keys_and_tls_tables_map_to_flags() {
        let text = "
# As etcd's example.
name: 'n1'
data-dir: /var/lib/etcd
heartbeat-interval: 1e2
quota-backend-bytes: 4.294967296e+09
initial-cluster: n1=http://10.0.0.1:2380
client-transport-security:
  cert-file: /c.pem
  client-cert-auth: true
peer-transport-security:
  cert-file: /p.pem
  allowed-cn: peer
log-outputs: [stderr, /var/log/etcd.log]
wal-dir:
";
        let mut flags = super::parse_flags(text).unwrap();
        flags.sort();
        let expected = [
            ("cert-file", "/c.pem"),
            ("client-cert-auth", "true"),
            ("data-dir", "/var/lib/etcd"),
            ("heartbeat-interval", "100"),
            ("initial-cluster", "n1=http://10.0.0.1:2380"),
            ("log-outputs", "stderr,/var/log/etcd.log"),
            ("name", "n1"),
            ("peer-cert-allowed-cn", "peer"),
            ("peer-cert-file", "/p.pem"),
            ("quota-backend-bytes", "4294967296"),
            ("wal-dir", ""),
        ];
        assert_eq!(flags, expected.map(|(a, b)| (a.to_owned(), b.to_owned())));
        assert!(super::parse_flags("- a").is_err());
    }

    #[test]
    fn unknown_keys_may_hold_anything_and_errors_name_their_key() {
        for (text, expected) in [
            ("socket-options: {reuse-port: true}", vec![("socket-options", "")]),
            ("notes: [{a: b}]", vec![("notes", "")]),
            ("peer-transport-security: {extra: {a: b}}", vec![("peer-extra", "")]),
            ("client-transport-security:", vec![]),
            ("discovery-config: {token: ''}", vec![("discovery-config", "")]),
            ("discovery-config: {token: abc}", vec![("discovery-token", "abc")]),
        ] {
            let flags = super::parse_flags(text).unwrap();
            assert_eq!(Vec::from_iter(flags.iter().map(|(name, value)| (name.as_str(), value.as_str()))), expected);
        }

        for (text, key) in
            [("name: {a: b}", "`name`"), ("peer-transport-security: {key-file: {a: b}}", "`peer-transport-security.key-file`")]
        {
            let error = super::parse_flags(text).unwrap_err();
            assert!(error.starts_with(key), "{error}");
        }
    }
}
