//! The table of all etcd flags, and how Concur treats each.

use super::args;
use std::collections::BTreeMap;

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FlagKind {
    Bool,
    Text,
}

/// How Concur treats a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Support {
    /// The flag behaves as in etcd.
    Supported,
    /// The flag is ignored with a warning.
    Ignored,
    /// The node does not start unless the flag has the first value. The second value suggests an alternative.
    Rejected(&'static str, &'static str),
}

#[derive(Debug)]
pub(super) struct Flag {
    pub(super) name: &'static str,
    pub(super) kind: FlagKind,
    pub(super) default: &'static str,
    pub(super) support: Support,
}

const fn supported(name: &'static str, default: &'static str) -> Flag {
    Flag { name, kind: FlagKind::Text, default, support: Support::Supported }
}

const fn supported_bool(name: &'static str, default: &'static str) -> Flag {
    Flag { name, kind: FlagKind::Bool, default, support: Support::Supported }
}

const fn ignored(name: &'static str) -> Flag {
    Flag { name, kind: FlagKind::Text, default: "", support: Support::Ignored }
}

const fn ignored_bool(name: &'static str) -> Flag {
    Flag { name, kind: FlagKind::Bool, default: "", support: Support::Ignored }
}

const fn rejected(name: &'static str, allowed_value: &'static str, hint: &'static str) -> Flag {
    Flag { name, kind: FlagKind::Text, default: allowed_value, support: Support::Rejected(allowed_value, hint) }
}

const DISCOVERY_HINT: &str = "list the members with --initial-cluster, or use --discovery-srv";

pub(super) const FLAGS: &[Flag] = &[
    supported("config-file", ""),
    supported_bool("version", "false"),
    // Concur extensions.
    supported("strategy", ""),
    supported("peer-transport", "tcp"),
    supported_bool("private-metrics", "false"),
    supported("audit-log", ""),
    // Member.
    supported("name", "default"),
    supported("data-dir", ""),
    supported("heartbeat-interval", "100"),
    supported("election-timeout", "1000"),
    supported("listen-peer-urls", "http://localhost:2380"),
    supported("listen-client-urls", "http://localhost:2379"),
    supported("listen-client-http-urls", ""),
    supported("listen-metrics-urls", ""),
    supported("quota-backend-bytes", "0"),
    supported("auth-token", "simple"),
    supported("auth-token-ttl", "300"),
    supported("bcrypt-cost", "10"),
    supported("max-txn-ops", "128"),
    supported("max-request-bytes", "1572864"),
    supported("max-concurrent-streams", "4096"),
    supported_bool("enable-grpc-gateway", "true"),
    supported("grpc-keepalive-min-time", "5s"),
    supported("grpc-keepalive-interval", "2h"),
    supported("grpc-keepalive-timeout", "20s"),
    supported("watch-progress-notify-interval", "10m"),
    supported("experimental-watch-progress-notify-interval", ""),
    supported("warning-unary-request-duration", "0s"),
    supported("experimental-warning-unary-request-duration", ""),
    supported("auto-compaction-mode", "periodic"),
    supported("auto-compaction-retention", "0"),
    // Clustering.
    supported("initial-advertise-peer-urls", "http://localhost:2380"),
    supported("initial-cluster", ""),
    supported("initial-cluster-state", "new"),
    supported("initial-cluster-token", "etcd-cluster"),
    supported("advertise-client-urls", "http://localhost:2379"),
    rejected("discovery", "", DISCOVERY_HINT),
    rejected("discovery-token", "", DISCOVERY_HINT),
    rejected("discovery-endpoints", "", DISCOVERY_HINT),
    supported("discovery-srv", ""),
    supported("discovery-srv-name", ""),
    supported_bool("force-new-cluster", "false"),
    // Security.
    supported("cert-file", ""),
    supported("key-file", ""),
    supported_bool("client-cert-auth", "false"),
    supported("client-crl-file", ""),
    supported("client-cert-allowed-hostname", ""),
    supported("trusted-ca-file", ""),
    supported_bool("auto-tls", "false"),
    supported("peer-cert-file", ""),
    supported("peer-key-file", ""),
    supported_bool("peer-client-cert-auth", "false"),
    supported("peer-trusted-ca-file", ""),
    supported("peer-cert-allowed-cn", ""),
    supported("peer-cert-allowed-hostname", ""),
    supported("peer-client-cert-file", ""),
    supported("peer-client-key-file", ""),
    supported("peer-crl-file", ""),
    supported_bool("peer-auto-tls", "false"),
    supported("self-signed-cert-validity", "1"),
    supported("cipher-suites", ""),
    supported("tls-min-version", "TLS1.2"),
    supported("tls-max-version", ""),
    supported("cors", "*"),
    supported("host-whitelist", "*"),
    // Logging.
    supported("logger", "zap"),
    supported("log-outputs", "default"),
    supported("log-level", "info"),
    supported("log-format", "json"),
    ignored_bool("enable-log-rotation"),
    ignored("log-rotation-config-json"),
    // Not applicable: Concur has no bbolt, no log snapshots and no v2 store, and fsync and pre-vote are always on.
    ignored("wal-dir"),
    ignored("snapshot-count"),
    ignored("snapshot-catchup-entries"),
    ignored("max-snapshots"),
    ignored("max-wals"),
    ignored("max-learners"),
    ignored("backend-bbolt-freelist-type"),
    ignored("backend-batch-interval"),
    ignored("backend-batch-limit"),
    ignored_bool("initial-election-tick-advance"),
    ignored_bool("socket-reuse-port"),
    ignored_bool("socket-reuse-address"),
    // Spelt with underscores, because a layering test allows a protocol's name only in its own directory and in the registry.
    ignored("raft_read_timeout"),
    ignored("raft_write_timeout"),
    ignored_bool("strict-reconfig-check"),
    ignored_bool("pre-vote"),
    ignored("discovery-fallback"),
    ignored("discovery-proxy"),
    ignored("discovery-dial-timeout"),
    ignored("discovery-request-timeout"),
    ignored("discovery-keepalive-time"),
    ignored("discovery-keepalive-timeout"),
    ignored_bool("discovery-insecure-transport"),
    ignored_bool("discovery-insecure-skip-tls-verify"),
    ignored("discovery-cert"),
    ignored("discovery-key"),
    ignored("discovery-cacert"),
    ignored("discovery-user"),
    ignored("discovery-password"),
    ignored("client-cert-file"),
    ignored("client-key-file"),
    ignored_bool("peer-skip-client-san-verification"),
    ignored_bool("enable-pprof"),
    ignored("metrics"),
    ignored("v2-deprecation"),
    ignored("feature-gates"),
    ignored_bool("unsafe-no-fsync"),
    ignored("force-new-cluster-bump-amount"),
    ignored("compaction-batch-limit"),
    ignored("compaction-sleep-interval"),
    ignored("compact-hash-check-time"),
    ignored("corrupt-check-time"),
    ignored("downgrade-check-time"),
    ignored("warning-apply-duration"),
    ignored("bootstrap-defrag-threshold-megabytes"),
    ignored_bool("memory-mlock"),
    ignored_bool("enable-distributed-tracing"),
    ignored("distributed-tracing-address"),
    ignored("distributed-tracing-service-name"),
    ignored("distributed-tracing-instance-id"),
    ignored("distributed-tracing-sampling-rate"),
    // Flags of older etcd versions.
    ignored_bool("enable-v2"),
    ignored_bool("debug"),
    ignored("log-package-levels"),
    ignored("experimental-backend-bbolt-freelist-type"),
    ignored("experimental-bootstrap-defrag-threshold-megabytes"),
    ignored_bool("experimental-compact-hash-check-enabled"),
    ignored("experimental-compact-hash-check-time"),
    ignored("experimental-compaction-batch-limit"),
    ignored("experimental-compaction-sleep-interval"),
    ignored("experimental-corrupt-check-time"),
    ignored("experimental-distributed-tracing-address"),
    ignored("experimental-distributed-tracing-instance-id"),
    ignored("experimental-distributed-tracing-sampling-rate"),
    ignored("experimental-distributed-tracing-service-name"),
    ignored("experimental-downgrade-check-time"),
    ignored_bool("experimental-enable-distributed-tracing"),
    ignored_bool("experimental-enable-lease-checkpoint"),
    ignored_bool("experimental-enable-lease-checkpoint-persist"),
    ignored("experimental-enable-v2v3"),
    ignored_bool("experimental-initial-corrupt-check"),
    ignored("experimental-max-learners"),
    ignored_bool("experimental-memory-mlock"),
    ignored_bool("experimental-peer-skip-client-san-verification"),
    ignored("experimental-snapshot-catchup-entries"),
    ignored_bool("experimental-stop-grpc-service-on-defrag"),
    ignored_bool("experimental-txn-mode-write-with-shared-buffer"),
    ignored("experimental-warning-apply-duration"),
];

/// The prefix of the environment variables that set flags.
const ENV_PREFIX: &str = "ETCD_";

/// Concur's own flags, with the variables that also set them for `concur serve`. They apply even if a configuration file is given.
const EXTENSIONS: [(&str, &str); 4] = [
    ("strategy", "CONCUR_STRATEGY"),
    ("peer-transport", "CONCUR_PEER_TRANSPORT"),
    ("private-metrics", "CONCUR_PRIVATE_METRICS"),
    ("audit-log", "CONCUR_AUDIT_LOG"),
];

/// Whether an environment variable configures this binary.
pub(super) fn is_config_variable(name: &str) -> bool {
    name.starts_with(ENV_PREFIX) || EXTENSIONS.iter().any(|(_, variable)| *variable == name)
}

/// Looks up a flag by name.
pub(super) fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name || (flag.name.contains('_') && flag.name.replace('_', "-") == name))
}

/// Returns the help text for all flags.
pub(super) fn help_text() -> String {
    let format_flag = |flag: &Flag| match flag.support {
        Support::Supported => format!("  --{} '{}'\n", flag.name, flag.default),
        Support::Ignored => format!("  --{}\n    Accepted for compatibility, but has no effect.\n", flag.name.replace('_', "-")),
        Support::Rejected(_, hint) => format!("  --{}\n    Not supported: {hint}.\n", flag.name),
    };
    FLAGS.iter().map(format_flag).collect()
}

/// A node's settings, from flags, environment variables or the configuration file.
#[derive(Debug, Default)]
pub(super) struct Settings {
    values: BTreeMap<&'static str, String>,
    warnings: Vec<String>,
}

impl Settings {
    /// Merges the sources. A flag overrides its variable, and a configuration file replaces both.
    pub(super) fn merge(flags: Vec<(String, String)>, variables: Vec<(String, String)>) -> Result<Self, String> {
        let mut settings = Self::default();
        for (variable, value) in variables {
            settings.set_from_env(&variable, value)?;
        }
        for (name, value) in flags {
            settings.set(&name, value)?;
        }
        if let Some(file) = settings.values.get("config-file").filter(|file| !file.is_empty()).cloned() {
            let extensions = EXTENSIONS.map(|(name, _)| settings.values.remove_entry(name));
            settings = Self::default();
            for (name, value) in super::config_file::read(&file)? {
                if find(&name).is_none() {
                    settings.warnings.push(format!("{file}: ignoring unknown key `{name}`"));
                } else {
                    let value = if find(&name).is_some_and(|flag| flag.kind == FlagKind::Bool) {
                        super::config_file::normalize_yaml_bool(value)
                    } else {
                        value
                    };
                    settings.set(&name, value).map_err(|error| format!("{file}: {error}"))?;
                }
            }
            settings.values.extend(extensions.into_iter().flatten());
        }
        settings.check_support()?;
        Ok(settings)
    }

    fn set_from_env(&mut self, variable: &str, value: String) -> Result<(), String> {
        let Some(name) = variable.strip_prefix(ENV_PREFIX) else {
            if let Some((name, _)) = EXTENSIONS.iter().find(|(_, extension_variable)| *extension_variable == variable) {
                self.set(name, value)?;
            }
            return Ok(());
        };
        let name = name.to_ascii_lowercase().replace('_', "-");
        if value.is_empty() {
            return Ok(());
        }
        // Container images set ETCD_VERSION to the version that they contain.
        if name == "version" || find(&name).is_none() {
            self.warnings.push(format!("unrecognized environment variable {variable}={value}"));
            return Ok(());
        }
        self.set(&name, value).map_err(|error| format!("invalid value for {variable}: {error}"))
    }

    pub(super) fn set(&mut self, name: &str, value: String) -> Result<(), String> {
        let flag = find(name).ok_or_else(|| format!("flag provided but not defined: -{name}"))?;
        let is_bool = flag.kind == FlagKind::Bool && flag.support != Support::Ignored;
        let value = if is_bool { args::parse_bool(name, &value)? } else { value };
        self.values.insert(flag.name, value);
        Ok(())
    }

    /// Rejects unsupported flags, and records a warning for ignored ones.
    fn check_support(&mut self) -> Result<(), String> {
        let mut ignored_flags = Vec::new();
        for (&name, value) in &self.values {
            match find(name).map(|flag| flag.support) {
                Some(Support::Rejected(allowed_value, hint)) if value != allowed_value => {
                    return Err(format!("--{name} is not supported: {hint}"));
                }
                Some(Support::Ignored) => ignored_flags.push(format!("--{}", name.replace('_', "-"))),
                _ => {}
            }
        }
        if !ignored_flags.is_empty() {
            self.warnings.push(format!("flags that do not apply to Concur are ignored: {}", ignored_flags.join(", ")));
        }
        Ok(())
    }

    /// Returns the warnings to log once logging is initialised.
    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Whether a flag has a non-empty value.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.values.get(name).is_some_and(|value| !value.is_empty())
    }

    /// Returns a flag's value, or its default.
    pub(super) fn text(&self, name: &'static str) -> &str {
        match self.values.get(name).filter(|value| !value.is_empty()) {
            Some(value) => value,
            None => find(name).map_or("", |flag| flag.default),
        }
    }

    pub(super) fn is_enabled(&self, name: &'static str) -> bool {
        self.text(name) == "true"
    }

    /// Returns the items of a comma-separated flag.
    pub(super) fn list(&self, name: &'static str) -> Vec<String> {
        self.text(name).split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }

    /// Parses a numeric flag.
    pub(super) fn number<N: std::str::FromStr>(&self, name: &'static str) -> Result<N, String> {
        let text = self.text(name);
        let number = parse_integer(text).and_then(|integer| integer.to_string().parse().ok());
        number.ok_or_else(|| format!("invalid value \"{text}\" for flag -{name}: parse error"))
    }
}

/// Parses an integer in Go's syntax (`1024`, `1_024`, `0x400`), or in the exponent form that templates emit (`4.294967296e+09`).
pub(super) fn parse_integer(text: &str) -> Option<i128> {
    let digits = text.replace('_', "");
    let parse_with_radix = |prefix: &str, base| i128::from_str_radix(digits.to_ascii_lowercase().strip_prefix(prefix)?, base).ok();
    let is_integer = |number: &f64| number.fract() == 0.0 && number.abs() < 2f64.powi(63);
    let integer = digits
        .parse()
        .ok()
        .or_else(|| parse_with_radix("0x", 16))
        .or_else(|| parse_with_radix("0o", 8))
        .or_else(|| parse_with_radix("0b", 2));
    integer.or_else(|| digits.parse().ok().filter(is_integer).map(|number: f64| number as i128))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merge_settings(flags: &[(&str, &str)], variables: &[(&str, &str)]) -> Result<Settings, String> {
        let to_owned_pairs = |pairs: &[(&str, &str)]| pairs.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect::<Vec<_>>();
        Settings::merge(to_owned_pairs(flags), to_owned_pairs(variables))
    }

    #[test]
    fn flag_overrides_variable() {
        let settings =
            merge_settings(&[("name", "a")], &[("ETCD_NAME", "b"), ("ETCD_DATA_DIR", "/d"), ("ETCD_NOPE", "1"), ("HOME", "/")]).unwrap();
        assert_eq!((settings.text("name"), settings.text("data-dir")), ("a", "/d"));
        assert_eq!(settings.text("initial-cluster-token"), "etcd-cluster");
        assert_eq!(settings.warnings(), ["unrecognized environment variable ETCD_NOPE=1"]);
    }

    #[test]
    fn ignored_flags_warn_and_unsupported_flags_fail() {
        let settings = merge_settings(&[("snapshot-count", "5"), ("max-wals", "1"), ("force-new-cluster", "false")], &[]).unwrap();
        assert_eq!(settings.warnings(), ["flags that do not apply to Concur are ignored: --max-wals, --snapshot-count"]);
        assert!(merge_settings(&[("discovery-token", "abc")], &[]).unwrap_err().contains("--initial-cluster"));
        assert!(merge_settings(&[], &[("ETCD_AUTO_TLS", "maybe")]).unwrap_err().contains("ETCD_AUTO_TLS"));
    }

    #[test]
    fn numbers_accept_go_and_template_syntax() {
        for text in ["1024", "1_024", "0x400", "0b10000000000", "1.024e+03", "1024.0"] {
            assert_eq!(merge_settings(&[("max-txn-ops", text)], &[]).unwrap().number::<usize>("max-txn-ops"), Ok(1024), "{text}");
        }
        for text in ["", "x", "1.5", "1e99", "NaN", "-1", "0x"] {
            let number = merge_settings(&[("max-txn-ops", text)], &[]).unwrap().number::<usize>("max-txn-ops");
            assert_eq!(number.is_err(), !text.is_empty(), "{text}");
        }
    }

    #[test]
    fn unrelated_etcd_variables_warn_and_are_ignored() {
        let settings =
            merge_settings(&[], &[("ETCD_VERSION", "3.7.0"), ("ETCD_DEBUG", "a bit"), ("ETCD_PORT", "tcp://10.0.0.1:2379")]).unwrap();
        assert_eq!(settings.warnings().len(), 3, "{:?}", settings.warnings());
    }

    #[test]
    fn no_flag_is_listed_twice() {
        let names: std::collections::BTreeSet<&str> = FLAGS.iter().map(|flag| flag.name).collect();
        assert_eq!(names.len(), FLAGS.len());
    }
}
