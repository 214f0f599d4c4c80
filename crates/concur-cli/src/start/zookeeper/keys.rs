//! The keys of `zoo.cfg` and ZooKeeper's system properties, without the prefix `zookeeper.`.

pub(super) const PROPERTY_PREFIX: &str = "zookeeper.";

/// What Concur does with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeySupport {
    /// It is honoured, or refused with some values.
    Read,
    /// It has no effect, for this reason.
    Ignored(&'static str),
    /// Neither Concur nor ZooKeeper 3.9 has it.
    Unknown,
}

/// The keys that are read. A name that ends in `*` stands for every key with that prefix.
const READ_KEYS: &str = "dataDir dataLogDir clientPort clientPortAddress secureClientPort secureClientPortAddress tickTime \
    minSessionTimeout maxSessionTimeout maxClientCnxns maxCnxns server.* group.* weight.* dynamicConfigFile peerType quorumListenOnAllIPs \
    reconfigEnabled 4lw.commands.whitelist extendedTypesEnabled enforceQuota skipACL jute.maxbuffer znode.container.checkIntervalMs \
    DigestAuthenticationProvider.superDigest DigestAuthenticationProvider.digestAlg DigestAuthenticationProvider.enabled \
    X509AuthenticationProvider.superUser SASLAuthenticationProvider.superPassword superUser superUser.* authProvider.* \
    java.security.auth.login.config sasl.serverconfig sessionRequireClientSASLAuth enforce.auth.enabled enforce.auth.schemes \
    allowSaslFailedClients sslQuorum portUnification client.portUnification readonlymode.enabled forceSync oraclePath emulate353TTLNodes audit.enable \
    standaloneEnabled quorum.auth.serverRequireSasl metricsProvider.className metricsProvider.httpHost metricsProvider.httpPort \
    concur.strategy concur.nativeAddress concur.advertiseHost concur.electionTimeout concur.heartbeatInterval concur.quotaBytes";

/// Those of them that ZooKeeper reads only from its files.
const FILE_KEYS: &str = "dataDir dataLogDir clientPort clientPortAddress secureClientPort secureClientPortAddress tickTime \
    minSessionTimeout maxSessionTimeout maxClientCnxns server.* group.* weight.* dynamicConfigFile peerType quorumListenOnAllIPs \
    reconfigEnabled standaloneEnabled sslQuorum portUnification oraclePath quorum.auth.* metricsProvider.*";

/// Those whose system properties have no prefix.
const UNPREFIXED_KEYS: &str = "jute.maxbuffer znode.container.* java.security.auth.login.config readonlymode.enabled concur.*";

/// Those that let clients in, or show them more.
const ACCESS_GRANTING_KEYS: &str = "skipACL superUser superUser.* DigestAuthenticationProvider.superDigest \
    X509AuthenticationProvider.superUser SASLAuthenticationProvider.superPassword sasl.serverconfig allowSaslFailedClients ssl.clientAuth \
    4lw.commands.whitelist";

/// The keys that are read after `ssl.` and after `ssl.quorum.`.
const READ_TLS_KEYS: &str = "keyStore.location keyStore.type trustStore.location trustStore.type clientAuth enabledProtocols ciphersuites \
    crl ocsp authProvider context.supplier.class";

const IGNORED_TLS_KEYS: [(&str, &str); 4] = [
    ("PEM files are read without a password", "keyStore.password keyStore.passwordPath trustStore.password trustStore.passwordPath"),
    ("only `enabledProtocols` restricts TLS 1.2 and 1.3", "protocol"),
    (
        "a server checks the host name of the server that it dials, and never that of a caller",
        "hostnameVerification clientHostnameVerification allowReverseDnsLookup",
    ),
    (TUNING, "handshakeDetectionTimeoutMillis"),
];

const TUNING: &str = "the setting tunes ZooKeeper's implementation";

/// The keys without effect, by reason.
const IGNORED_KEYS: [(&str, &str); 11] = [
    (
        "`concur.electionTimeout` sets how soon a failed leader is replaced",
        "initLimit syncLimit connectToLearnerMasterLimit electionAlg cnxTimeout quorumCnxnTimeoutMs fastleader.* electionPortBindRetry",
    ),
    (
        "Concur truncates its log by itself, and keeps one copy of the state",
        "autopurge.snapRetainCount autopurge.purgeInterval snapCount snapSizeLimitInKb preAllocSize txnLogSizeLimitInKb snapshot.* \
         snapshotSizeFactor commitLogCount forceSnapshotSync serializeLastProcessedZxid.enabled syncEnabled",
    ),
    ("there is no AdminServer; use `concur status` and `concur backup` with --native-address", "admin.*"),
    ("a `sasl` entry admits only the user that it names; list each user in the ACL", "letAnySaslUserDoX"),
    ("all sessions are replicated", "localSessionsEnabled localSessionsUpgradingEnabled"),
    ("certificates are always reloaded when their files change", "sslQuorumReloadCertFiles client.certReload"),
    ("servers authenticate each other only by certificate; see `sslQuorum`", "quorum.auth.*"),
    ("Kerberos is not supported", "kerberos.* kinit security.auth_to_local requireKerberosConfig java.security.krb5.conf"),
    ("ZooKeeper 3.9 does not read it either", "requireClientAuthScheme jaasLoginRenew"),
    ("a container is deleted only after it has had a child, at any rate", "znode.container.*"),
    (
        TUNING,
        "serverCnxnFactory clientPortListenBacklog globalOutstandingLimit leaderServes leader.* leaderConnectDelayDuringRetryMs learner.* \
         follower.* observer.* observerMaster* forward_learner_* commitProcessor.* connection_throttle_* request_* throttled_op_wait_time \
         nio.* netty.* tcpKeepAlive clientTcpKeepAlive maxBatchSize flushDelay maxWriteQueuePollTime maxResponseCacheSize \
         maxGetChildrenResponseCacheSize largeRequest* watchManagerName watcherClean* maxInProcessingDeadWatchers bitHashCacheSize \
         intBufferStartingSizeBytes digest.enabled closeSessionTxn.enabled enableEagerACLCheck fsync.warningthresholdms jvm.pause.* \
         messageTracker.* pathStats.* multiAddress.* quorum.cnxn.threads.size datadir.autocreate db.autocreate metricsProvider.* \
         audit.impl.class fips-mode jmx.* log.* root.logger jute.maxbuffer.extrasize",
    ),
];

/// Looks a key up.
pub(super) fn support_of(key: &str) -> KeySupport {
    let (key, read_keys, ignored_keys) = match split_tls_prefix(key) {
        ("", _) => (key, READ_KEYS, &IGNORED_KEYS[..]),
        (_, tls_key) => (tls_key, READ_TLS_KEYS, &IGNORED_TLS_KEYS[..]),
    };
    if is_listed(read_keys, key) {
        return KeySupport::Read;
    }
    ignored_keys.iter().find(|(_, list)| is_listed(list, key)).map_or(KeySupport::Unknown, |(reason, _)| KeySupport::Ignored(reason))
}

/// The system property from which ZooKeeper takes a key that is read, if there is one.
pub(super) fn property_name(key: &str) -> Option<String> {
    (!is_listed(FILE_KEYS, key)).then(|| format!("{}{key}", if is_listed(UNPREFIXED_KEYS, key) { "" } else { PROPERTY_PREFIX }))
}

pub(super) fn grants_access(key: &str) -> bool {
    is_listed(ACCESS_GRANTING_KEYS, key)
}

/// The known key that an unknown one most resembles, if any is close.
pub(super) fn nearest_key(key: &str) -> Option<String> {
    let names = |read_keys: &'static str, ignored_keys: &'static [(&str, &str)]| {
        ignored_keys.iter().map(|(_, list)| *list).chain([read_keys]).flat_map(str::split_whitespace)
    };
    let tls_keys = names(READ_TLS_KEYS, &IGNORED_TLS_KEYS).flat_map(|name| [format!("ssl.{name}"), format!("ssl.quorum.{name}")]);
    let number = &key[key.trim_end_matches(|character: char| character.is_ascii_digit()).len()..];
    let candidates = names(READ_KEYS, &IGNORED_KEYS).map(|name| name.replace('*', if number.is_empty() { "N" } else { number }));
    let distance_to = |name: String| (strsim::osa_distance(&key.to_lowercase(), &name.to_lowercase()), name);
    let (distance, name) = candidates.chain(tls_keys).map(distance_to).min()?;
    (distance <= 1 + key.len() / 5).then_some(name)
}

fn is_listed(list: &str, key: &str) -> bool {
    list.split_whitespace().any(|name| name.strip_suffix('*').map_or(name == key, |prefix| key.starts_with(prefix)))
}

fn split_tls_prefix(key: &str) -> (&str, &str) {
    ["ssl.quorum.", "ssl."].into_iter().find_map(|prefix| Some((prefix, key.strip_prefix(prefix)?))).unwrap_or(("", key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_keys_get_the_nearest_key() {
        for (key, expected) in [
            ("clientport", Some("clientPort")),
            ("datadir", Some("dataDir")),
            ("sever.12", Some("server.12")),
            ("server1", Some("server.1")),
            ("ssl.quorum.keystore.location", Some("ssl.quorum.keyStore.location")),
            ("4lw.commands.allowlist", Some("4lw.commands.whitelist")),
            ("colour", None),
        ] {
            assert_eq!((support_of(key), nearest_key(key).as_deref()), (KeySupport::Unknown, expected), "{key}");
        }
    }
}
