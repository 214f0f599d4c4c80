//! Sends any request over HTTP/2, and reduces its first response to a text or an error.

use super::TREE;
use bytes::Bytes;
use concur_base::Wire;
use concur_client::kv::{Answer, Reply};
use concur_kv::cross_txn::CrossReply;
use concur_proto::concur::batch::v1::{BatchResponse, call_result::Outcome};
use concur_proto::concur::v1 as native;
use concur_proto::concur::v1::{pipeline_reply::Event, pipeline_request::Action};
use concur_proto::etcdserverpb::WatchResponse;
use h2::client::SendRequest;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use std::error::Error;
use std::sync::LazyLock;
use tonic::Status;
use tonic_reflection::pb::{v1, v1alpha};

/// A tree's watch does not refuse a caller, but omits the events that it may not read.
pub(super) const NO_EVENTS: &str = "the watch shows no events";

/// Every gRPC method, with its name in the table.
pub(super) fn methods() -> &'static [(String, MethodDescriptor)] {
    static METHODS: LazyLock<Vec<(String, MethodDescriptor)>> = LazyLock::new(|| {
        let files = [concur_proto::DESCRIPTORS, v1::FILE_DESCRIPTOR_SET, v1alpha::FILE_DESCRIPTOR_SET].concat();
        let pool = DescriptorPool::decode(&files[..]).unwrap();
        let methods = pool.services().flat_map(|service| Vec::from_iter(service.methods()));
        methods.map(|method| (format!("{}.{}", method.parent_service().name(), method.name()), method)).collect()
    });
    &METHODS
}

/// A connection that opens again if the node has closed it, as an overloaded node does.
pub(super) struct Connection {
    address: String,
    sender: tokio::sync::Mutex<SendRequest<Bytes>>,
}

impl Connection {
    pub(super) async fn open(address: &str) -> Self {
        Self { address: address.into(), sender: connect(address).await.into() }
    }

    async fn sender(&self) -> SendRequest<Bytes> {
        let mut sender = self.sender.lock().await;
        if sender.clone().ready().await.is_err() {
            *sender = connect(&self.address).await;
        }
        sender.clone()
    }
}

async fn connect(address: &str) -> SendRequest<Bytes> {
    let stream = tokio::net::TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let mut builder = h2::client::Builder::new();
    // Every server stream is cancelled after its first message.
    builder.max_concurrent_reset_streams(usize::MAX).initial_connection_window_size(16 << 20);
    let (sender, connection) = builder.handshake(stream).await.unwrap();
    tokio::spawn(connection);
    sender
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Grpc,
    /// The same call inside a pipeline.
    Pipeline,
    Json,
    Plain,
}

/// The meaning of the metadata `concur-namespace` on a route.
#[derive(Clone, Copy)]
enum NamespaceHeader {
    Unused,
    Target,
    Sender,
}

/// A path, with an encoded request.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) path: String,
    protocol: Protocol,
    header: NamespaceHeader,
    body: Bytes,
}

/// A token, which may be empty, and the namespace to which its owner belongs.
#[derive(Clone, Default)]
pub(super) struct Credentials {
    pub(super) token: String,
    pub(super) namespace: &'static str,
}

impl Route {
    /// A method's gRPC route, followed by its pipelined route or its JSON routes.
    pub(super) fn all_of(method: &MethodDescriptor, message: &DynamicMessage) -> Vec<Self> {
        let (service, encoded) = (method.parent_service(), message.encode_to_vec());
        let header = match service.package_name() {
            _ if method.input().get_field_by_name("namespace").is_some() || service.name() == "Concur" => NamespaceHeader::Unused,
            "concur.v1" | "concur.admin.v1" => NamespaceHeader::Sender,
            _ => NamespaceHeader::Target,
        };
        let frame = |message: &[u8]| Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), message].concat());
        let body = frame(&encoded);
        let mut routes = vec![Self { path: format!("/{}/{}", service.full_name(), method.name()), protocol: Protocol::Grpc, header, body }];
        let action = match method.full_name() {
            "concur.v1.Concur.Execute" => Some(Action::Execute(message.transcode_to().unwrap())),
            "concur.v1.Concur.Read" => Some(Action::Read(message.transcode_to().unwrap())),
            _ => None,
        };
        if action.is_some() {
            let body = frame(&native::PipelineRequest { id: 1, metadata: None, action }.encode_to_vec());
            routes.push(Self { path: "/concur.v1.Pipeline/Run".into(), protocol: Protocol::Pipeline, header, body });
        }
        for (path, ..) in concur_etcd_api::GATEWAY_PATHS.iter().filter(|path| path.1 == service.full_name() && path.2 == method.name()) {
            let body = serde_json::to_vec(message).unwrap().into();
            routes.push(Self { path: format!("/v3/{path}"), protocol: Protocol::Json, header, body });
        }
        routes
    }

    pub(super) fn plain(path: String, names_namespace: bool) -> Self {
        let header = if names_namespace { NamespaceHeader::Target } else { NamespaceHeader::Unused };
        Self { path: path + "?verbose", protocol: Protocol::Plain, header, body: Bytes::new() }
    }

    pub(super) async fn call(&self, node: &Connection, namespace: &str, credentials: &Credentials) -> Result<String, String> {
        let message = self.exchange(node, namespace, credentials).await.map_err(|error| error.to_string())?;
        self.embedded_error(&message, namespace == TREE).map_or_else(|| Ok(String::from_utf8_lossy(&message).into()), Err)
    }

    async fn exchange(&self, node: &Connection, target: &str, sender: &Credentials) -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> {
        let namespace = match self.header {
            NamespaceHeader::Unused => "",
            NamespaceHeader::Target => target,
            NamespaceHeader::Sender => sender.namespace,
        };
        let (method, content_type) = match self.protocol {
            Protocol::Grpc | Protocol::Pipeline => ("POST", "application/grpc"),
            Protocol::Json => ("POST", "application/json"),
            Protocol::Plain => ("GET", ""),
        };
        let mut request = http::Request::builder().method(method).uri(format!("http://localhost{}", self.path));
        let headers = [("content-type", content_type), ("concur-namespace", namespace), ("authorization", sender.token.as_str())];
        for (name, value) in headers.into_iter().filter(|(_, value)| !value.is_empty()) {
            request = request.header(name, value);
        }
        let (response, mut request_body) = node.sender().await.ready().await?.send_request(request.body(()).unwrap(), false)?;
        request_body.send_data(self.body.clone(), true)?;
        let ((head, mut body), mut buffer) = (response.await?.into_parts(), Vec::new());
        while let Some(data) = body.data().await.transpose()? {
            body.flow_control().release_capacity(data.len())?;
            buffer.extend_from_slice(&data);
            let first_message = match self.protocol {
                Protocol::Grpc => {
                    buffer.get(1..5).and_then(|size| buffer[5..].get(..u32::from_be_bytes(size.try_into().unwrap()) as usize))
                }
                Protocol::Json if head.status.is_success() => buffer.iter().position(|byte| *byte == b'\n').map(|end| &buffer[..end]),
                _ => None,
            };
            if let Some(message) = first_message {
                return Ok(message.to_vec());
            }
        }
        if self.protocol == Protocol::Grpc || (self.protocol == Protocol::Pipeline && buffer.is_empty()) {
            let trailers = body.trailers().await.ok().flatten().unwrap_or(head.headers);
            return Err(Status::from_header_map(&trailers).ok_or("the response has no status")?.message().into());
        }
        if head.status.is_success() { Ok(buffer) } else { Err(String::from_utf8_lossy(&buffer).into()) }
    }

    /// Watches, batches and state machines report their errors in a successful response.
    fn embedded_error(&self, message: &[u8], is_tree: bool) -> Option<String> {
        let reply = match self.path.as_str() {
            // The reply follows an empty message and its own prefix.
            _ if self.protocol == Protocol::Pipeline => match native::PipelineReply::decode(&message[10..]).unwrap().event {
                Some(Event::Result(result)) => result.payload,
                Some(Event::Error(error)) => return Some(error.message),
                event => panic!("unexpected event {event:?}"),
            },
            "/concur.v1.Concur/Execute" => native::ExecuteReply::decode(message).unwrap().reply,
            "/concur.v1.Concur/Read" => native::ReadReply::decode(message).unwrap().answer,
            "/concur.v1.Concur/Watch" => {
                let native::WatchReply { ended, events, .. } = Message::decode(message).unwrap();
                return if ended.is_empty() { (is_tree && events.is_empty()).then(|| NO_EVENTS.into()) } else { Some(ended) };
            }
            "/etcdserverpb.Watch/Watch" => {
                let response = WatchResponse::decode(message).unwrap();
                return response.canceled.then_some(response.cancel_reason);
            }
            "/concur.batch.v1.Batches/Run" => {
                let Some(Outcome::Error(error)) = BatchResponse::decode(message).unwrap().results.pop()?.outcome else { return None };
                return Some(error.message);
            }
            "/v3/concur/batch" => return Some(concur_testkit::text(message)).filter(|text| text.contains(r#""error":"#)),
            "/v3/watch" => return Some(concur_testkit::text(message)).filter(|text| text.contains("canceled")),
            _ => return None,
        };
        if is_tree {
            return concur_tree::Reply::from_bytes(&reply).unwrap().outcome.into_result().err().map(|error| error.to_string());
        }
        if let Ok(reply) = CrossReply::from_bytes(&reply) {
            return if let CrossReply::Refused(error) = reply { Some(error.to_string()) } else { None };
        }
        match Reply::from_bytes(&reply).unwrap() {
            Reply::Refused(error) | Reply::Read(Answer::Refused(error)) => Some(error.text().to_owned()),
            _ => None,
        }
    }
}
