//! From a configuration file to a node.

use super::*;
use concur::Quorums;
use concur_node::ConfigureNode;
use std::net::TcpListener;

const SERVERS: &str = "server.1=a:2888:3888\nserver.2=b:2888:3888\nserver.3=c:2888:3888\n";
const SUPER_DIGEST: &str = "DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=\n";

/// A data directory with `myid` and `zoo.cfg`. In a file's text, `{dir}` stands for that directory.
struct Fixture(tempfile::TempDir);

impl Fixture {
    fn new(id: u64, text: &str) -> Self {
        let fixture = Self(tempfile::tempdir().unwrap());
        fixture.write("myid", &format!("{id}\r\n"));
        fixture.write("zoo.cfg", &format!("dataDir={{dir}}\nclientPort=2181\n{text}"));
        fixture
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text.replace("{dir}", self.0.path().to_str().unwrap())).unwrap();
    }

    fn load_with(&self, jvm_flags: &str) -> (Result<ServerSpec, String>, String) {
        let args = ZooConfigArgs { file: self.0.path().join("zoo.cfg"), ..ZooConfigArgs::default() };
        let (spec, notes) = args.load(&[("JVMFLAGS", jvm_flags.replace("{dir}", self.0.path().to_str().unwrap()))]);
        (spec.map_err(crate::terminal::exit::Failure::into_message), notes.join("\n"))
    }

    fn spec(&self) -> ServerSpec {
        self.load_with("").0.unwrap()
    }
}

fn cluster_id(spec: &ServerSpec) -> u64 {
    let node = spec.to_node();
    node.system.node_config(&node.name).unwrap().cluster_id()
}

#[test]
fn standalone_server_has_zookeepers_defaults_and_no_other_listener() {
    let NodeSpec { system, name, options } = Fixture::new(7, "").spec().to_node();
    let tree = &options.trees[TREE_NAMESPACE];
    assert_eq!((name.as_str(), system.members.len(), &tree.listen[..]), ("1", 1, &["0.0.0.0:2181".to_owned()][..]));
    assert_eq!(tree.server.session_timeout_range_ms(), (6000, 60_000));
    assert!(options.listen_client.is_empty() && options.listen_peer.is_empty() && system.members[0].client.is_empty());
    assert!(!tree.settings.allows_ttl_nodes && !tree.settings.skips_acl && !tree.server.is_reconfig_enabled);
}

#[test]
fn encodings_and_line_endings_do_not_change_the_result() {
    let fixture = Fixture::new(2, &format!("# Zürich\n{SERVERS}X509AuthenticationProvider.superUser = CN=Zoë  \n"));
    let (file, expected) = (fixture.0.path().join("zoo.cfg"), report::to_text(&fixture.spec()));
    assert!(expected.contains("x509:CN=Zoë\n"), "{expected}");
    let text = std::fs::read_to_string(&file).unwrap();
    let variants: [Vec<u8>; 5] = [
        format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
        text.replace('\n', "\r").into_bytes(),
        text.chars().map(|character| u8::try_from(character).unwrap()).collect(),
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.replace('ë', "\\u00eb").replace(":2888", "\\:2888").into_bytes(),
    ];
    for bytes in variants {
        std::fs::write(&file, &bytes).unwrap();
        assert_eq!(report::to_text(&fixture.spec()), expected, "{bytes:x?}");
    }
}

#[test]
fn observers_join_the_cluster_that_the_participants_found() {
    let text = "server.1=[::1]:1:2;2181\nserver.2=b:1:2:PARTICIPANT;b:2182\nserver.9=c:1:2:observer\nserver.10=d:1:2\nweight.10=0";
    let NodeSpec { system, options, .. } = Fixture::new(1, text).spec().to_node();
    let peers = |members: &[concur::Member]| members.iter().map(|member| member.peer.clone()).collect::<Vec<_>>().join(" ");
    assert_eq!((peers(&system.members).as_str(), peers(&options.observers).as_str(), options.joins), ("[::1]:1 b:1", "c:1 d:1", false));
    assert_eq!(options.trees[TREE_NAMESPACE].ensemble["2"].client_address.as_deref(), Some("b:2182"));
    let NodeSpec { system, options, .. } = Fixture::new(9, text).spec().to_node();
    assert_eq!((peers(&system.members).as_str(), options.joins), ("[::1]:1 b:1 c:1", true));
}

#[test]
fn groups_become_weights_or_regions() {
    let system = |text: &str| Fixture::new(1, &format!("{SERVERS}{text}")).spec().to_node().system;
    let weighted = system("group.1=1:2:3\nweight.2=2");
    assert_eq!((weighted.quorums, weighted.members[1].weight), (Quorums::Majority, 2));
    let grouped = system("group.1=1:2\ngroup.2=3\nweight.1=5\nweight.2=5");
    assert_eq!((grouped.quorums, grouped.members[2].region.as_str(), grouped.members[0].weight), (Quorums::ByRegion, "group-2", 1));
}

#[test]
fn dynamic_file_supplies_the_servers() {
    let fixture = Fixture::new(2, "dynamicConfigFile={dir}/zoo.cfg.dynamic.100000000");
    fixture.write("zoo.cfg.dynamic.100000000", &SERVERS.replace('\n', ":participant;0.0.0.0:2181\n"));
    assert_eq!(cluster_id(&fixture.spec()), cluster_id(&Fixture::new(1, SERVERS).spec()));
}

#[test]
fn server_with_a_wildcard_learns_its_host_and_founds_the_same_cluster() {
    let election_address = concur_testkit::free_address();
    let election_port = election_address.rsplit_once(':').unwrap().1;
    let text = format!("server.1=127.0.0.1:1:{election_port}\nserver.2=two.test:1:2\n");
    let (first, second) = (Fixture::new(1, &text).spec(), Fixture::new(2, &text.replace("two.test", "0.0.0.0")));
    assert!(second.spec().into_offline_node().unwrap_err().into_message().contains("concur.advertiseHost"));
    own_host::start_responder(&ensemble::Address::parse(&election_address, "").unwrap(), first.ensemble.clone()).unwrap();
    assert!(TcpListener::bind(&election_address).is_err());
    assert_eq!(own_host::ask_other_servers(&second.spec().ensemble, 2, second.0.path()).unwrap(), "two.test");
    assert_eq!(cluster_id(&second.spec()), cluster_id(&first));
    assert_eq!(second.spec().to_node().options.listen_peer, ["0.0.0.0:1"]);
}

#[test]
fn system_properties_apply_unless_the_file_overrides_them() {
    let fixture = Fixture::new(1, "enforceQuota=false\nsessionRequireClientSASLAuth=true\nsuperUser.1=ann\nzookeeper.skipACL=yes");
    fixture.write("jaas.conf", "Server { a.DigestLoginModule required user_super=\"s3cret\" user_ann=\"s3cret\"; };");
    let flags = "-Xmx1g -Dzookeeper.enforceQuota=true -Dzookeeper.extendedTypesEnabled=true -Djute.maxbuffer=0x400000 \
                 -Djava.security.auth.login.config={dir}/jaas.conf -Dlog4j.configuration=x";
    let (spec, notes) = fixture.load_with(flags);
    let spec = spec.unwrap();
    assert!(spec.tree.settings.allows_ttl_nodes && !spec.tree.settings.enforces_quotas && !spec.tree.settings.skips_acl);
    assert_eq!((spec.tree.server.frame_bytes_max, spec.system.limits.request_bytes_max), (4 << 20, 9 << 19));
    assert!(notes.contains("overrides `enforceQuota` of JVMFLAGS") && notes.contains("write `skipACL`"), "{notes}");
    let report = report::to_json(&spec, &[]);
    assert_eq!((&report["super_users"][0], &report["required_authentication"][0]), (&"sasl:ann".into(), &"sasl".into()));
    assert!(!report.to_string().contains("s3cret"));
    fixture.write("jaas.conf", "Server { com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true; };");
    assert!(fixture.load_with(flags).0.unwrap_err().contains("Kerberos is not supported"));
}

#[test]
fn words_that_zookeeper_reads_as_no_grant_no_access() {
    for line in ["skipACL=true", "skipACL=YES", "skipACL=1", "allowSaslFailedClients=yes"] {
        let fixture = Fixture::new(1, line);
        let (spec, notes) = fixture.load_with("");
        assert_eq!(spec.unwrap().tree, Fixture::new(1, "").spec().tree, "{line}");
        assert!(notes.contains("leaves it off, as in ZooKeeper"), "{notes}");
    }
}

#[test]
fn spellings_that_zookeeper_ignores_grant_no_access() {
    let fixture = Fixture::new(1, "");
    let properties =
        "skipACL=yes superUser.1=a X509AuthenticationProvider.superUser=CN=a allowSaslFailedClients=true 4lw.commands.whitelist=*";
    for property in properties.split(' ').chain([SUPER_DIGEST]) {
        let (spec, notes) = fixture.load_with(&format!("-D{property}"));
        assert_eq!(spec.unwrap().tree, fixture.spec().tree);
        assert!(notes.contains("has no effect, as in ZooKeeper; write `zookeeper."), "{notes}");
        assert_ne!(fixture.load_with(&format!("-Dzookeeper.{property}")).0.unwrap().tree, fixture.spec().tree);
    }
    let (spec, notes) = fixture.load_with("-Denforce.auth.enabled=true -Dzookeeper.enforce.auth.schemes=x509 -Denforce.auth.schemes=ip");
    assert_eq!(spec.unwrap().tree.server.required_auth_schemes, ["x509"]);
    assert!(notes.contains("`enforce.auth.enabled` takes effect, although ZooKeeper ignores it"), "{notes}");
}

#[test]
fn jaas_placeholders_are_replaced_or_refused() {
    let fixture = Fixture::new(1, "secret=from-file");
    fixture.write("a b.conf", r#"Server { a.DigestLoginModule required user_a="${admin.password}" user_b="${zookeeper.secret}"; };"#);
    let flags = "-Dhome={dir} -Djava.security.auth.login.config=file:${home}/a%20b.conf";
    let error = fixture.load_with(flags).0.unwrap_err();
    assert!(error.contains("a b.conf: user_a: ") && !error.contains("admin.password"), "{error}");
    let (spec, notes) = fixture.load_with(&format!("{flags} -Dadmin.password=from-flag"));
    assert_eq!(Vec::from_iter(spec.unwrap().tree.server.sasl_users.0.into_values()), ["from-flag", "from-file"]);
    assert_eq!(notes, "");
}

#[test]
fn native_address_is_on_loopback_unless_a_super_user_guards_it() {
    let node = |text: &str| Fixture::new(2, &format!("{SERVERS}{text}")).spec().to_node();
    let local = node("concur.nativeAddress=2379");
    assert_eq!((local.options.listen_client[0].as_str(), local.system.members[1].client.as_str()), ("127.0.0.1:2379", ""));
    assert_eq!(node(&format!("{SUPER_DIGEST}concur.nativeAddress=0.0.0.0:2379")).system.members[1].client, "b:2379");
}

#[test]
fn pem_stores_configure_both_listeners() {
    let stores = "keyStore.location={dir}/myid\nssl.trustStore.location={dir}/zoo.cfg\n";
    let text = format!("{SERVERS}secureClientPort=2281\nsslQuorum=true\nssl.{stores}ssl.clientAuth=none\nssl.enabledProtocols=TLSv1.3\n");
    let node = Fixture::new(1, &(text + &format!("ssl.{stores}").replace("ssl.", "ssl.quorum."))).spec().to_node();
    let security = &node.system.security;
    assert_eq!(node.options.trees[TREE_NAMESPACE].listen, ["0.0.0.0:2181", "https://0.0.0.0:2281"]);
    assert_eq!((node.system.members[1].peer.as_str(), security.rules.version_min), ("https://b:2888", concur::Version::V13));
    assert!(security.client.trusted_ca_file.as_os_str().is_empty() && security.client.key_file.ends_with("myid"));
    assert!(security.peer.client_cert_auth && security.peer.trusted_ca_file.ends_with("zoo.cfg"));
}

#[test]
fn key_store_beside_a_plaintext_port_gets_a_note() {
    let stores = "ssl.keyStore.location={dir}/myid\nssl.quorum.keyStore.location={dir}/myid\nssl.quorum.trustStore.location={dir}/myid\n";
    let notes = |text: &str| Fixture::new(1, &format!("{SERVERS}{stores}{text}")).load_with("").1;
    assert!(notes("").contains("`clientPort` accepts plaintext") && notes("").contains("set `sslQuorum=true`"), "{}", notes(""));
    assert!(!notes("sslQuorum=true").contains("set `sslQuorum=true`"));
}

#[test]
fn errors_name_the_line_and_the_key() {
    let with_servers = |text: &str| format!("{SERVERS}{text}");
    for (text, expected) in [
        ("tickTime=2000 # ms".into(), "zoo.cfg:3: tickTime: expected a number from 1 to 107374182, found `2000 # ms`; a comment needs"),
        ("dataDir=\"/data\"".into(), "values have no quotes"),
        ("enforceQuota=yes".into(), "expected true or false"),
        ("maxSessionTimeout=100".into(), "6000 ms, exceeds the longest, 100 ms"),
        ("readonlymode.enabled=true".into(), "read-only mode is not supported"),
        ("secureClientPort=2281\nssl.keyStore.location=a.jks".into(), "zoo.cfg:4: ssl.keyStore.location: JKS stores are not supported"),
        ("secureClientPort=2281\nssl.keyStore.location=/a b.p12".into(), "`openssl pkcs12 -in '/a b.p12' -nodes -out '/a b.p12.pem'`"),
        ("secureClientPortAddress=a".into(), "it needs `secureClientPort`"),
        ("authProvider.1=com.example.Provider".into(), "`com.example.Provider` cannot be loaded"),
        ("DigestAuthenticationProvider.superDigest=super:password".into(), "expected USER:HASH"),
        ("enforce.auth.enabled=true".into(), "enforce.auth.schemes: expected some of"),
        ("sessionRequireClientSASLAuth=true".into(), "there are no SASL users"),
        ("concur.nativeAddress=0.0.0.0:2379".into(), "could copy the tree regardless of ACLs"),
        ("concur.strategy=none".into(), "unknown strategy `none`"),
        ("server.1=a:2888".into(), "zoo.cfg:3: server.1: expected HOST:PORT:PORT"),
        ("server.1=::1:2888:3888".into(), "an IPv6 address in brackets"),
        ("server.1=a:1:2|b:1:2".into(), "multiAddress"),
        ("server.1=a:1:2;2182".into(), "another client address, 0.0.0.0:2182"),
        ("server.1=a:1:2:observer".into(), "no server votes"),
        ("server.2=a:1:2\nserver.3=b:1:2".into(), "myid: expected one of the server ids 2, 3, found `1`"),
        ("server.1=a:1:2\nserver.2=0.0.0.0:1:2".into(), "server.2: only this server's own line"),
        (with_servers("server.01=d:1:2"), "the same server id"),
        (with_servers("group.1=1:2"), "server.3: every participant must be in a group"),
        (with_servers("group.1=1:2\ngroup.2=3\nweight.1=2"), "group.1: its servers have different weights"),
        (with_servers("dynamicConfigFile=x"), "belong in that file"),
    ] {
        let text: String = text;
        let error = Fixture::new(1, &text).load_with("").0.expect_err(&text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn zookeepers_data_is_refused_until_it_is_imported() {
    let fixture = Fixture::new(1, "dataLogDir={dir}/logs");
    std::fs::create_dir_all(fixture.0.path().join("logs/version-2")).unwrap();
    assert!(fixture.spec().reject_zookeeper_data(false).is_ok());
    fixture.write("logs/version-2/log.1", "");
    assert!(fixture.spec().reject_zookeeper_data(false).unwrap_err().into_message().contains("concur import zookeeper"));
    std::fs::create_dir(fixture.0.path().join("concur")).unwrap();
    fixture.write("concur/identity", "");
    assert!(fixture.spec().reject_zookeeper_data(false).is_ok());
}
