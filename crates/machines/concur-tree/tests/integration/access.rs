//! ACLs.

use crate::harness::*;

const ALL: Permissions = Permissions::ALL;

#[test]
fn digest_equals_the_one_that_zookeeper_stores() {
    assert_eq!(Identity::digest("alice:secret"), Identity::new("digest", "alice:aYXlLOpEooaV1cRAvUL1fp9Qt7E="));
}

#[test]
fn patterns_are_validated_by_scheme() {
    let valid = [("digest", "a:b"), ("digest", "a:b:"), ("ip", "10.0.0.0/8"), ("ip", "::1/128"), ("sasl", "a/b@C"), ("x509", "CN=a")];
    let invalid = [("digest", "a:"), ("digest", "a:b:c"), ("ip", "10.0.0"), ("ip", "1.1.1.1/33"), ("sasl", "a@b@c"), ("x509", "a")];
    let without_provider = [("world", "nobody"), ("super", ""), ("auth", ""), ("other", "a")];
    for pattern in valid.into_iter().chain(invalid).chain(without_provider) {
        let outcome = write(&mut Tree::new(), create_with("/a", NodeKind::Persistent, vec![entry(pattern.0, pattern.1, ALL)]));
        assert_eq!(error_of(outcome), (!valid.contains(&pattern)).then_some(TreeError::InvalidAcl), "{pattern:?}");
    }
}

#[test]
fn addresses_match_by_prefix_within_their_family() {
    let cases = [
        ("10.1.0.0/17", "10.1.127.9", true),
        ("10.1.0.0/17", "10.1.128.9", false),
        ("10.1.0.1", "10.1.0.0", false),
        ("0.0.0.0/0", "::1", false),
        ("::/0", "ffff::1", true),
        ("0:0:0:0:0:0:0:1", "::1", true),
    ];
    for (pattern, address, expected) in cases {
        assert_eq!(
            Tree::new().permits(&[entry("ip", pattern, ALL)], ALL, &[Identity::new("ip", address)]),
            expected,
            "{pattern} {address}"
        );
    }
}

#[test]
fn auth_expands_to_authenticated_identities_and_digests_are_masked() {
    let (mut tree, alice) = (Tree::new(), [Identity::new("ip", "127.0.0.1"), Identity::digest("alice:secret")]);
    let readable = entry("world", "anyone", Permissions::READ);
    let acl = vec![entry("auth", "", ALL), readable.clone(), readable.clone()];
    write_as(&mut tree, &alice, create_with("/a", NodeKind::Persistent, acl));
    for (identities, id) in [(&alice[..], alice[1].id.as_str()), (&[], "alice:x")] {
        let Outcome::Acl { acl, .. } = tree.read(&Read::GetAcl { path: "/a".into() }, identities, None) else { panic!() };
        assert_eq!(acl, [entry("digest", id, ALL), readable.clone()]);
    }
    let outcomes =
        [&[Identity::digest("alice:wrong")][..], &alice, &[Identity::superuser()]].map(|ids| write_as(&mut tree, ids, set("/a", "")));
    assert_eq!(outcomes.map(error_of), [Some(TreeError::NoAuth), None, None]);
    apply(&mut tree, Command::Configure(Settings { skips_acl: true, ..Settings::default() }));
    write_all(&mut tree, [set("/a", "")]);
}

#[test]
fn every_read_needs_permission() {
    let (mut tree, path) = (Tree::new(), || "/a".to_owned());
    write_all(&mut tree, [create_with("/a", NodeKind::Persistent, vec![entry("world", "anyone", Permissions::WRITE)])]);
    let reads = vec![
        Read::Exists { path: path() },
        Read::GetData { path: path() },
        Read::GetAcl { path: path() },
        Read::GetChildren { path: path() },
        Read::CountDescendants { path: path() },
        Read::List { path: path(), after: String::new(), limit: 1, includes_hidden: true },
    ];
    assert_eq!(tree.read(&Read::Multi(reads), &[], None), Outcome::Multi(vec![Outcome::Failed(TreeError::NoAuth); 6]));
}
