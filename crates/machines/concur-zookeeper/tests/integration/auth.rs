//! Identities, required authentication and reconfig.

use crate::harness::*;
use concur_tree::{Acl, Identity, Permissions};
use concur_zookeeper::codec::{Create, ReconfigRequest, Request, Response};
use concur_zookeeper::{CloseReason, ConnectionId, ReconfigError, SaslUsers, ServerConfig, ServerSpec};
use md5::{Digest, Md5};

fn restrict_node(member: &mut Member, identity: Identity) {
    member.write_elsewhere(create_write("/a", vec![Acl { permissions: Permissions::ALL, identity }]));
}

fn who_am_i(member: &mut Member, client: ConnectionId) -> Vec<String> {
    let Ok(Response::Identities(identities)) = member.request(client, Request::WhoAmI) else { panic!("whoAmI has no errors") };
    identities.iter().map(|identity| format!("{}:{}", identity.scheme, identity.id)).collect()
}

fn sasl_config() -> ServerConfig {
    let sasl_users = SaslUsers([("bob".into(), "secret".into())].into());
    ServerConfig { sasl_users, sasl_super_users: vec!["bob".into()], ..ServerConfig::default() }
}

/// Runs the client's side of DIGEST-MD5, and checks the server's proof.
fn log_in(member: &mut Member, client: ConnectionId, password: &str, other_nonce: Option<&str>) -> Result<(), i32> {
    let Response::Token(Some(challenge)) = member.request(client, Request::Sasl { token: "".into() })? else { panic!("no challenge") };
    let challenge = str::from_utf8(&challenge).unwrap();
    let nonce = other_nonce.unwrap_or(challenge.split("nonce=\"").nth(1).unwrap().split('"').next().unwrap());
    let hex = |bytes: &[u8]| Md5::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let a1 = hex(&[&Md5::digest(format!("bob:zk-sasl-md5:{password}"))[..], format!(":{nonce}:c").as_bytes()].concat());
    let digest = |method: &str| {
        hex(format!("{a1}:{nonce}:00000001:c:auth:{}", hex(format!("{method}:zookeeper/zk-sasl-md5").as_bytes())).as_bytes())
    };
    let fixed = r#"username="bob",realm="zk-sasl-md5",nc=00000001,cnonce="c",digest-uri="zookeeper/zk-sasl-md5",qop=auth"#;
    let token = format!(r#"{fixed},nonce="{nonce}",response={}"#, digest("AUTHENTICATE"));
    assert_eq!(
        member.request(client, Request::Sasl { token: token.into() })?,
        Response::Token(Some(format!("rspauth={}", digest("")).into()))
    );
    Ok(())
}

#[test]
fn an_identity_applies_to_later_requests_of_its_connection_only() {
    let mut member = Member::new();
    let client = member.connect();
    restrict_node(&mut member, Identity::digest("ann:pw"));
    for request in [set("/a", "1"), get("/a", false), digest_auth("ann:pw"), set("/a", "2"), get("/a", false)] {
        member.send(client, request);
    }
    member.settle();
    assert_eq!(member.transcript(client), ["-102", "-102", "ok", "ok", "2"]);
    assert_eq!(who_am_i(&mut member, client), ["ip:127.0.0.1", "digest:ann"]);
    let resumed = member.begin_handshake(&member.resume_request(client));
    member.finish_handshake(resumed);
    assert_eq!(member.request(resumed, get("/a", false)), Err(-102));
}

#[test]
fn a_client_cannot_claim_an_identity() {
    let mut member = Member::new();
    for scheme in ["super", "x509", "sasl", "world"] {
        let client = member.connect();
        assert_eq!(member.request(client, Request::Auth { scheme: scheme.into(), credential: "x".into() }), Err(-115));
        assert_eq!(member.client(client).closed, Some(CloseReason::AuthFailed));
    }
    let client = member.connect();
    member.request(client, Request::Auth { scheme: "ip".into(), credential: "10.0.0.1".into() }).unwrap();
    assert_eq!(who_am_i(&mut member, client), ["ip:127.0.0.1"]);
}

#[test]
fn every_spelling_of_a_subject_matches_and_aliases_wait_for_their_level() {
    let names = ["2.5.4.5=#130137", "SERIALNUMBER=7"].map(String::from);
    let entry = |scheme, id: &str| Acl { permissions: Permissions::ALL, identity: Identity::new(scheme, id) };
    for (level, stored_count, x509_super_user) in [(4, 2, None), (5, 1, None), (5, 1, Some(names[1].clone()))] {
        let is_super = x509_super_user.is_some();
        let mut member = Member::with_config(ServerConfig { x509_super_user, ..ServerConfig::default() });
        let client = member.accept_with_subject("127.0.0.1:1", &names, level);
        member.send_frame(client, new_session().encode().slice(4..));
        member.finish_handshake(client).unwrap();
        for (path, name, is_permitted) in [("/a", &*names[0], true), ("/b", &names[1], true), ("/c", "SERIALNUMBER=8", is_super)] {
            member.write_elsewhere(create_write(path, vec![entry("x509", name)]));
            assert_eq!(member.request(client, set(path, "1")).is_ok(), is_permitted, "{name}");
        }
        member.request(client, Request::Create(Create { acl: vec![entry("auth", "")], ..node("/own", 0) })).unwrap();
        assert_eq!(member.tree.acl("/own").unwrap()[..], names.each_ref().map(|name| entry("x509", name))[..stored_count]);
    }
}

#[test]
fn the_super_users_bypass_acls() {
    let (super_digest, x509_super_user) = (Some(Identity::digest("root:pw").id), Some("CN=root".into()));
    let mut member = Member::with_config(ServerConfig { super_digest, x509_super_user, ..ServerConfig::default() });
    restrict_node(&mut member, Identity::new("x509", "CN=ann"));
    for (subject, credential, is_permitted) in [
        (None, "root:pw", true),
        (None, "root:no", false),
        (Some("CN=root"), "", true),
        (Some("CN=ann"), "", true),
        (Some("CN=bob"), "", false),
    ] {
        let client = member.accept_from("[::1]:5000", subject);
        member.send_frame(client, new_session().encode().slice(4..));
        member.finish_handshake(client);
        member.request(client, digest_auth(credential)).unwrap();
        assert_eq!(member.request(client, set("/a", "1")).is_ok(), is_permitted, "{subject:?} {credential}");
    }
}

#[test]
fn identities_are_limited_in_number_and_size() {
    let mut member = Member::with_config(ServerConfig { identities_per_connection_max: 2, ..ServerConfig::default() });
    let client = member.connect();
    ["a:1", "a:1", "b:1"].into_iter().for_each(|credential| member.send(client, digest_auth(credential)));
    assert_eq!(member.transcript(client), ["ok", "ok", "-115"]);
    let client = member.connect();
    assert_eq!(member.request(client, digest_auth(&"a".repeat(4097))), Err(-115));
}

#[test]
fn sasl_accepts_only_the_password_and_its_own_nonce() {
    let mut member = Member::with_config(sasl_config());
    let [good, wrong, replayed, kerberos] = [(); 4].map(|()| member.connect());
    log_in(&mut member, good, "secret", None).unwrap();
    assert_eq!(who_am_i(&mut member, good), ["ip:127.0.0.1", "super:", "sasl:bob"]);
    assert_eq!(log_in(&mut member, wrong, "guess", None), Err(-115));
    assert_eq!(log_in(&mut member, replayed, "secret", Some(&"a5".repeat(16))), Err(-115));
    assert_eq!(member.request(kerberos, Request::Sasl { token: "\x60ticket".into() }), Err(-115));
    assert_eq!(member.client(kerberos).closed, Some(CloseReason::KerberosUnsupported));
}

#[test]
fn required_authentication_precedes_every_request() {
    let mut member = Member::with_config(ServerConfig { required_auth_schemes: vec!["sasl".into()], ..sasl_config() });
    for request in [create("/a"), get("/", false), Request::Ping] {
        let client = member.connect();
        member.request(client, digest_auth("ann:pw")).unwrap();
        assert_eq!((member.request(client, request), member.client(client).closed), (Err(-124), Some(CloseReason::AuthRequired)));
    }
    let client = member.connect();
    log_in(&mut member, client, "secret", None).unwrap();
    member.request(client, create("/a")).unwrap();
}

#[test]
fn reconfig_is_disabled_by_default() {
    let mut member = Member::new();
    let client = member.connect();
    assert_eq!(member.request(client, Request::Reconfig(ReconfigRequest::default())), Err(-123));
}

#[test]
fn reconfig_is_authorised_and_parsed_and_returns_the_new_config() {
    let super_digest = Some(Identity::digest("root:pw").id);
    let mut member = Member::with_config(ServerConfig { is_reconfig_enabled: true, super_digest, ..ServerConfig::default() });
    let client = member.connect();
    let reconfig = |joining: &str, from_version| {
        Request::Reconfig(ReconfigRequest { joining: Some(joining.into()), leaving: Some("2, 3".into()), members: None, from_version })
    };
    let line = "server.4=[::1]:2888:3888:observer;2181";
    for request in [reconfig(line, -1), reconfig(line, 99), reconfig("server.4=host", -1), digest_auth("root:pw"), reconfig(line, -1)] {
        member.send(client, request);
    }
    assert_eq!(member.transcript(client), ["-102", "-103", "-8", "ok"]);
    let (id, request) = member.reconfigurations.pop().unwrap();
    let (host, client_port) = ("[::1]".into(), Some(2181));
    let server = ServerSpec { id: 4, host, peer_port: 2888, election_port: 3888, is_observer: true, client_host: None, client_port };
    assert_eq!((request.joining, request.leaving, request.replaces_all), (vec![server], vec![2, 3], false));
    member.set_member(|info| (info.epoch, info.ensemble) = (1, line.into()));
    member.call(|server, tree, now, out| server.handle_reconfigured(id, Ok(()), tree, now, out));
    member.send(client, reconfig(line, -1));
    member.run_for(100);
    let (id, _) = member.reconfigurations.pop().unwrap();
    member.call(|server, tree, now, out| server.handle_reconfigured(id, Err(ReconfigError::NoQuorum), tree, now, out));
    assert_eq!(member.transcript(client), [line, "-13"]);
}

#[test]
fn handshakes_without_a_login_do_not_keep_a_session() {
    for logs_in in [true, false] {
        let mut member = Member::new();
        member.requires_login = true;
        let first = member.connect();
        let (request, timeout_ms) = (member.resume_request(first), member.client(first).session.timeout_ms as u64);
        let mut resume_after = |duration_ms| {
            member.run_for(duration_ms);
            let connection = member.begin_handshake(&request);
            let response = member.finish_handshake(connection)?;
            if logs_in && response.session != 0 {
                member.send(connection, Request::Ping);
            }
            Some(response.session == request.session)
        };

        // Quick reconnections are an outage, which a session survives for its timeout.
        assert!((0..10).all(|_| resume_after(0) == Some(true)));
        let outcomes = [(); 5].map(|()| resume_after(timeout_ms * 3 / 5));
        let refused_until_expiry = [Some(true), Some(true), None, Some(false), Some(false)];
        assert_eq!(outcomes, if logs_in { [Some(true); 5] } else { refused_until_expiry });
    }
}

#[test]
fn abandoned_handshakes_do_not_keep_a_session() {
    let mut member = Member::new();
    member.requires_login = true;
    let first = member.connect();
    let (request, timeout_ms) = (member.resume_request(first), member.client(first).session.timeout_ms as u64);
    for _ in 0..8 {
        let connection = member.begin_handshake(&request);
        member.server.handle_disconnect(connection);
        member.run_for(timeout_ms / 2);
    }
    assert!(member.tree.session(concur_tree::SessionId(request.session)).is_none());
}
