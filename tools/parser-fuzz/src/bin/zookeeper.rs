//! ZooKeeper's client protocol. The input is the byte stream of one connection, which a server handles on a tree of its own.

#![no_main]

use bytes::{Bytes, BytesMut};
use concur_base::Time;
use concur_base::wire::Wire;
use concur_tree::{Acl, Command, Identity, Tree};
use concur_zookeeper::codec::{ConnectRequest, Create, FRAME_BYTES_MAX, Framer, Input, ReconfigRequest, Request, SetWatches};
use concur_zookeeper::{ConnectionId, Effect, MemberInfo, Peer, ReconfigError, SaslUsers, Server, ServerConfig};

concur_parser_fuzz::target!(run, seeds);

const CONNECTION: ConnectionId = ConnectionId(1);
const NOW: Time = Time(0);

/// Returns whether the server answered.
fn run(input: &[u8]) -> bool {
    let config = ServerConfig {
        super_digest: Some(Identity::digest("root:secret").id),
        sasl_users: SaslUsers([("bob".into(), "secret".into())].into()),
        four_letter_words: vec!["*".into()],
        is_reconfig_enabled: true,
        ..ServerConfig::default()
    };
    let (mut tree, mut effects) = (Tree::new(), Vec::new());
    let mut server = Server::new(config, &tree);
    server.set_member(MemberInfo { is_serving: true, ..MemberInfo::default() }, &tree, NOW, &mut effects);
    perform(&mut server, &mut tree, &mut effects);
    let peer = Peer { address: ([127, 0, 0, 1], 1).into(), certificate_identities: Vec::new(), random: [0; 32], awaits_login: false };
    server.handle_connect(CONNECTION, peer, NOW, &mut effects);
    let (mut framer, mut buffer, mut sent_count) = (Framer::new(FRAME_BYTES_MAX), BytesMut::from(input), 0);
    while let Ok(Some(input)) = framer.next(&mut buffer) {
        let frame = match input {
            Input::Frame(frame) => frame,
            Input::FourLetterWord(word) => return !server.four_letter_word(word, &tree, NOW).is_empty(),
        };
        let request = Request::decode(&frame);
        server.handle_frame(CONNECTION, frame, &tree, NOW, &mut effects);
        let Ok((xid, request)) = request else { continue };
        assert_eq!(Request::decode(&request.encode(xid).slice(4..)), Ok((xid, request)));
        // An odd id leaves the request's command undecided, so that pipelines form.
        if xid % 2 == 0 {
            sent_count += perform(&mut server, &mut tree, &mut effects);
        }
    }
    sent_count += perform(&mut server, &mut tree, &mut effects);
    assert_eq!(server.statistics().outstanding_request_count, 0, "a request has no reply");
    sent_count > 1
}

/// Applies commands until none is left, and returns the number of frames sent.
fn perform(server: &mut Server, tree: &mut Tree, effects: &mut Vec<Effect>) -> usize {
    let mut sent_count = 0;
    while !effects.is_empty() {
        let (mut replies, mut reconfigurations) = (Vec::new(), Vec::new());
        for effect in effects.drain(..) {
            match effect {
                Effect::Propose { id, command, .. } => {
                    replies.push((id, tree.execute(Command::from_bytes(&command).expect("the server's commands are valid"), 0)));
                }
                Effect::Reconfigure { id, .. } => reconfigurations.push(id),
                Effect::Send { .. } => sent_count += 1,
                Effect::Close { .. } | Effect::PauseReading(_) | Effect::ResumeReading(_) => {}
            }
        }
        replies.into_iter().for_each(|(id, reply)| server.handle_reply(id, reply.to_bytes(), tree, NOW, effects));
        server.after_apply(tree, NOW, effects);
        reconfigurations.into_iter().for_each(|id| server.handle_reconfigured(id, Err(ReconfigError::NoQuorum), tree, NOW, effects));
    }
    sent_count
}

fn seeds() -> Vec<Vec<u8>> {
    let path = || "/a".to_owned();
    let create = || Create { path: path(), data: Some("data".into()), acl: Acl::open(), flags: 0 };
    let (set, get) = (Request::SetData { path: path(), data: None, version: -1 }, Request::GetData { path: path(), watch: true });
    let watches = SetWatches { data: vec![path()], child: vec![path()], recursive: vec!["/".into()], ..SetWatches::default() };
    let joining = Some("server.2=host:1:2:observer;host:3".to_owned());
    let token = format!(r#"username="bob",nonce="{:032}",nc=00000001,cnonce="c",digest-uri="zookeeper/zk-sasl-md5",response=0"#, 0);
    let conversations = [
        vec![Request::Create(create()), get.clone(), set.clone(), Request::Ping, Request::CloseSession],
        vec![Request::Multi(vec![Request::Create2(create()), set]), Request::MultiRead(vec![get])],
        vec![Request::SetWatches2(watches), Request::CreateTtl { create: create(), ttl_ms: 1 }],
        vec![Request::AddWatch { path: path(), mode: 0 }, Request::RemoveWatches { path: path(), kind: 3 }],
        vec![Request::Sasl { token: Bytes::new() }, Request::Sasl { token: token.into() }],
        vec![
            Request::Auth { scheme: "digest".into(), credential: "root:secret".into() },
            Request::Reconfig(ReconfigRequest { joining, from_version: -1, ..ReconfigRequest::default() }),
        ],
    ];
    let encode = |requests: &Vec<Request>| {
        let frames = requests.iter().zip(1..).map(|(request, xid)| request.encode(xid));
        std::iter::once(ConnectRequest::default().encode()).chain(frames).flatten().collect()
    };
    conversations.iter().map(encode).chain([b"mntr".to_vec()]).collect()
}
