use super::*;
use crate::Bundle;
use std::os::unix::fs::PermissionsExt;

const LAB_FILE: &str = r#"# Written by `concur lab`: the recommendation as a node list.
#  1. Set each member's `peer`.

[system]
node_list = true
data_dir = "concur-cluster-data"
voters = ["virginia", "ohio", "n3"] # These are close together.

[timeouts]
election = "3 s"

[[members]]
name = "n1"
region = "virginia"
peer = "127.0.0.1:2380"
client = "127.0.0.1:2379"

[[members]]
name = "n2"
region = "ohio"
peer = "127.0.0.1:12380"

[[members]]
name = "n3"
region = "ohio"
peer = "127.0.0.1:22380"

[[members]]
name = "n4"
region = "oregon"
peer = "127.0.0.1:32380"

# The shop's orders.
[[namespace]]
name = "orders"
members = ["n1", "n2", "n4"]
lead = "n2"
"#;

fn options(hosts: &str, file: Option<&str>) -> InitOptions {
    let hosts = hosts.split_terminator(',').map(String::from).collect();
    InitOptions { hosts, system_toml: file.map(String::from), own_certificates: None }
}

/// Each member as `NAME REGION PEER`.
fn members(hosts: &str, file: Option<&str>) -> Vec<String> {
    let text = system_file::build(file, &options(hosts, file).hosts).unwrap();
    let system = protected_system::parse(&text, &text).unwrap();
    system.addressed_members().iter().map(|it| format!("{} {} {}", it.name, it.region, concur_tls::host_port(&it.peer))).collect()
}

#[test]
fn hosts_give_names_regions_and_ports() {
    assert_eq!(members("DB1.test,db2.test:7000", None), ["db1  DB1.test:2380", "db2  db2.test:7000"]);
    assert_eq!(members("db.a.test,db.b.test", None), ["n1  db.a.test:2380", "n2  db.b.test:2380"]);
    assert_eq!(members("192.0.2.1,2001:db8::1", None), ["n1  192.0.2.1:2380", "n2  [2001:db8::1]:2380"]);
    assert_eq!(members("localhost,localhost", None), ["n1  localhost:2380", "n2  localhost:2390"]);
    assert_eq!(members("ohio=a.test,basement=b.test", None), ["a ohio a.test:2380", "b basement b.test:2380"]);
    assert_eq!(members("one=192.0.2.1,two=192.0.2.2", None), ["one  192.0.2.1:2380", "two  192.0.2.2:2380"]);
}

#[test]
fn distant_regions_get_longer_timeouts_unless_the_file_has_its_own() {
    let deployed = |hosts: &str, file: Option<&str>| {
        let text = system_file::build(file, &options(hosts, file).hosts).unwrap();
        protected_system::parse(&text, &text).unwrap()
    };
    let distant_hosts = "virginia=a.test,ireland=b.test,tokyo=c.test";

    let distant = deployed(distant_hosts, None);
    assert_eq!(distant.timeouts.election.as_millis(), 2100);
    assert_eq!(distant.timeouts.heartbeat.as_millis(), 210);

    assert_eq!(deployed("virginia=a.test,ohio=b.test,basement=c.test", None).timeouts, concur::Timeouts::default());
    assert_eq!(deployed(distant_hosts, Some("[timeouts]\nelection = '1.5 s'")).timeouts.election.as_millis(), 1500);
}

#[test]
fn new_deployment_keeps_26_hours_of_history_unless_the_file_has_its_own() {
    let history_hours = |file: Option<&str>| {
        let text = system_file::build(file, &options("a.test,b.test,c.test", file).hosts).unwrap();
        protected_system::parse(&text, &text).unwrap().history.map(|period| period.as_secs() / 3600)
    };
    assert_eq!(history_hours(None), Some(26));
    assert_eq!(history_hours(Some("[system]\nhistory = '7d'")), Some(168));
    assert_eq!(history_hours(Some("[system]\nhistory = '0s'")), Some(0));
}

#[test]
fn bundle_has_the_links_and_every_members_region() {
    let parent = tempfile::tempdir().unwrap();
    let file = format!("{LAB_FILE}\n[[link]]\nbetween = ['ohio', 'oregon']\nround_trip = '70 ms'\n");
    let deployment =
        init(&parent.path().join("prod"), &options("oregon=d.test,ohio=c.test,n2=b.test,virginia=a.test", Some(&file))).unwrap();

    let bundle = deployment.preview_bundle(&deployment.nodes()[0], &crate::BundleKind::Join).unwrap();
    let system = bundle.system().unwrap();
    assert_eq!(system.links[0].round_trip.as_millis(), 70);
    assert_eq!(Vec::from_iter(system.members.iter().map(|member| &member.region)), ["virginia", "ohio", "ohio", "oregon"]);
}

#[test]
fn file_keeps_its_real_addresses_in_any_notation() {
    let inline = "\u{feff}system = { node_list = true }\r\nmembers = [{ peer = \"db1.test\" }, { peer = \"db2.test\" }]\r\n";
    assert_eq!(members("", Some(inline)), ["db1  db1.test:2380", "db2  db2.test:2380"]);

    let deployed = system_file::build(Some(inline), &[]).unwrap();
    assert_eq!(system_file::build(Some(&deployed), &[]).unwrap(), deployed);
}

#[test]
fn labs_file_keeps_its_settings_and_comments_under_the_new_names() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("my prod");
    let deployment = init(&directory, &options("oregon=d.test,ohio=c.test,n2=b.test,virginia=a.test", Some(LAB_FILE))).unwrap();

    let system = deployment.system();
    assert_eq!(Vec::from_iter(system.members.iter().map(|member| &member.name)), ["a", "n2", "c", "d"]);
    assert_eq!(system.voters, ["virginia", "ohio", "c"]);
    assert_eq!(system.namespaces[0].members, ["a", "n2", "d"]);
    assert_eq!(system.timeouts.election.as_secs(), 3);
    assert_eq!(system.data_dir, Path::new("/var/lib/concur"));

    let text = fs::read_to_string(directory.join(SYSTEM_FILE)).unwrap();
    assert!(text.contains("# These are close together.") && text.contains("# The shop's orders."), "{text}");
    assert!(!text.contains("127.0.0.1") && !text.contains("Set each member"), "{text}");

    let quoted = |file: &str| format!("'{}'", directory.join(file).display());
    assert_eq!(
        deployment.install_command("a", true),
        format!("ssh root@a.test concur bundle install - --start < {}", quoted("bundles/a.tar"))
    );
    assert!(deployment.rollout_command(true).unwrap().ends_with("my prod' --new-cluster --allow tolerance:default"));
    assert!(deployment.warnings().iter().all(|warning| !warning.contains("C072")), "every listener has TLS");
    let [apply, _] = deployment.apply_commands(true);
    assert_eq!(
        apply,
        format!("concur apply {} --yes --allow tolerance:default --client-profile {}", quoted(SYSTEM_FILE), quoted(PROFILE_FILE))
    );
}

#[test]
fn invalid_input_is_explained_and_writes_nothing() {
    let parent = tempfile::tempdir().unwrap();
    let fixed_members = "[[members]]\nname = \"a\"\npeer = \"127.0.0.1:2380\"\n[[namespace]]\nname = \"b\"\n";
    for (hosts, file, expected) in [
        ("", None, "--hosts db1.internal"),
        ("a.test,,b.test", None, "but found \"\""),
        ("root@a.test", None, "expected HOST"),
        ("http://a.test", None, "expected HOST"),
        ("a.test:2379", None, "needs the peer port"),
        ("a.test,A.test", None, "twice"),
        ("a.test:2380,a.test:2381", None, "not a valid system"),
        ("-a=a.test", None, "\"-a\" begins with `-`"),
        ("", Some("[system]\nnode_list = true\n[[members]]\nname = '--yes'\npeer = 'a.test'\n"), "begins with `-`"),
        ("../a=a.test", None, "../a"),
        ("virginia=a.test", Some(LAB_FILE), "n2 has no host. The file's members are n1 in virginia, n2 in ohio"),
        ("oregon=a.test,oregon=b.test", Some(LAB_FILE), "\"oregon=b.test\" matches no free member"),
        ("a.test,b.test,c.test,d.test", Some(LAB_FILE), "needs a region or a member"),
        ("", Some(LAB_FILE), "n1 has no host"),
        ("a.test", Some("[system]\ndata_dir = \"/mnt\"\n"), "mount the disk there"),
        ("a.test", Some("[sytem]\n"), "not a valid system"),
        ("a.test", Some(fixed_members), "cluster.toml"),
    ] {
        let error = init(&parent.path().join("prod"), &options(hosts, file)).unwrap_err().to_string();
        assert!(error.contains(expected), "{hosts}: {error}");
    }

    let without_certificates = InitOptions { own_certificates: Some(parent.path().join("missing")), ..options("a.test", None) };
    init(&parent.path().join("prod"), &without_certificates).unwrap_err();
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
}

#[test]
fn secrets_are_private_and_never_overwritten() {
    let directory = tempfile::tempdir().unwrap();
    let deployment = init(directory.path(), &options("a.test,b.test,c.test", None)).unwrap();
    for name in ["secrets", PASSWORD_FILE, "bundles", "bundles/a.tar"] {
        assert_eq!(fs::metadata(directory.path().join(name)).unwrap().permissions().mode() & 0o077, 0, "{name}");
    }
    assert!(!deployment.apply_commands(true)[0].contains("--allow"));
    assert_eq!(deployment.warnings(), [""; 0]);

    let before = fs::read(deployment.bundle_path("a")).unwrap();
    assert!(init(directory.path(), &options("a.test", None)).unwrap_err().to_string().contains("overwrites nothing"));
    assert_eq!(fs::read(deployment.bundle_path("a")).unwrap(), before);
}

#[test]
fn no_bundle_has_the_cas_key_and_only_founding_ones_have_the_password() {
    let directory = tempfile::tempdir().unwrap();
    let deployment = init(directory.path(), &options("a.test,b.test", None)).unwrap();
    let read = |path: PathBuf| String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned();
    let ca_key = read(directory.path().join("secrets/ca.key"));
    let password = read(directory.path().join(PASSWORD_FILE));

    let founding = read(deployment.bundle_path("a"));
    let joining = read(deployment.write_bundle("a").unwrap());
    for bundle in [&founding, &joining] {
        assert!(!bundle.contains(ca_key.lines().nth(2).unwrap()));
        assert_eq!(bundle.matches("BEGIN PRIVATE KEY").count(), 1);
    }
    assert!(founding.contains(password.trim()));
    assert!(!joining.contains(password.trim()));
    assert_eq!(*Bundle::open(&deployment.bundle_path("a")).unwrap().kind(), BundleKind::Join);
}
