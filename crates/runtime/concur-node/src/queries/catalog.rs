//! Every [`PeerQuery`], with its arguments and its reply.

use super::peer_query::{PeerQuery, QueryReply};
use crate::groups::serving_gate::ReplacedGroups;
use crate::handle::Level;
use bytes::Bytes;
use concur_base::{Epoch, GroupId, wire_struct};
use concur_directory::{DirectoryError, DirectoryReport, Lineage};
use concur_measure::{NodeMeasurements, WINDOW_MAX};
use http::{HeaderValue, Response};
use std::collections::BTreeSet;
use std::time::Duration;

const PROTECTION_HEADER: &str = "concur-protected";
const UNCONFIRMED_HEADER: &str = "concur-unconfirmed";
const DIRECTORY_HEADER: &str = "concur-has-directory";

/// Asks for a node's report of itself.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StatusQuery;

impl PeerQuery for StatusQuery {
    const NAME: &'static str = "Status";
    /// An encoded `concur.admin.v1.NodeStatus`.
    type Reply = Bytes;

    fn encode_arguments(&self) -> String {
        String::new()
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        arguments.is_empty().then_some(Self)
    }
}

/// Asks for a node's measurements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MeasurementsQuery {
    pub(crate) window: Duration,
    /// The hash of the only namespace's name.
    pub(crate) namespace: Option<GroupId>,
}

impl PeerQuery for MeasurementsQuery {
    const NAME: &'static str = "Measurements";
    const REPLY_BYTES_MAX: usize = 8 << 20;
    /// The responding node's `SURVEY_FORMAT`, and its measurements.
    type Reply = (u8, NodeMeasurements);

    fn encode_arguments(&self) -> String {
        let namespace = self.namespace.map_or("all".into(), |id| id.0.to_string());
        format!("/{}/{namespace}", self.window.as_millis())
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        let (window_ms, namespace) = split_pair(arguments)?;
        let window = Duration::from_millis(window_ms.parse().ok()?).min(WINDOW_MAX);
        Some(Self { window, namespace: namespace.parse().ok().map(GroupId) })
    }
}

/// Asks a member of the primary namespace whether the cluster is protected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProtectionQuery;

/// The reply to a [`ProtectionQuery`]. It travels in headers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProtectionReply {
    pub(crate) is_protected: bool,
    /// Whether no quorum has confirmed that the cluster is open.
    pub(crate) is_unconfirmed: bool,
    /// Whether the responding member knows of a directory.
    pub(crate) has_directory: bool,
}

impl PeerQuery for ProtectionQuery {
    const NAME: &'static str = "Protection";
    const REPLY_BYTES_MAX: usize = 0;
    type Reply = ProtectionReply;

    fn encode_arguments(&self) -> String {
        String::new()
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        arguments.is_empty().then_some(Self)
    }
}

impl QueryReply for ProtectionReply {
    fn into_response(self) -> Response<Bytes> {
        let flags =
            [(PROTECTION_HEADER, self.is_protected), (DIRECTORY_HEADER, self.has_directory), (UNCONFIRMED_HEADER, self.is_unconfirmed)];
        let mut response = Response::new(Bytes::new());
        for (header, is_set) in flags {
            response.headers_mut().insert(header, HeaderValue::from_static(if is_set { "true" } else { "false" }));
        }
        response
    }

    /// Earlier releases send only the first header.
    fn from_response(response: &Response<Bytes>) -> Option<Self> {
        let is_set = |header: &str| response.headers().get(header).map(|value| value != "false");
        Some(Self {
            is_protected: is_set(PROTECTION_HEADER)?,
            is_unconfirmed: is_set(UNCONFIRMED_HEADER).unwrap_or(false),
            has_directory: is_set(DIRECTORY_HEADER).unwrap_or(false),
        })
    }
}

/// Asks a node which of its namespaces are protected, besides the primary one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ProtectionSurveyQuery {
    /// At [`Level::Strong`], the node reports an open namespace only if a quorum confirms that. All weaker levels are equivalent.
    pub(crate) level: Level,
}

/// One member's knowledge of a namespace.
pub(crate) struct ProtectionReport {
    pub(crate) id: GroupId,
    pub(crate) name: String,
    pub(crate) is_protected: bool,
}

wire_struct!(ProtectionReport { id, name, is_protected });

impl PeerQuery for ProtectionSurveyQuery {
    const NAME: &'static str = ProtectionQuery::NAME;
    type Reply = Vec<ProtectionReport>;

    fn encode_arguments(&self) -> String {
        if self.level == Level::Strong { "/current".into() } else { "/applied".into() }
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        match arguments {
            "/current" => Some(Self { level: Level::Strong }),
            "/applied" => Some(Self { level: Level::Eventual }),
            _ => None,
        }
    }
}

/// Asks a member to wait until it has applied a namespace's settings.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SettingsQuery {
    pub(crate) id: GroupId,
    /// The version of the directory that has the settings.
    pub(crate) version: u64,
}

impl PeerQuery for SettingsQuery {
    const NAME: &'static str = "Settings";
    const REPLY_BYTES_MAX: usize = 4096;
    /// Why the member has not applied them.
    type Reply = Option<String>;

    fn encode_arguments(&self) -> String {
        format!("/{}/{}", self.id.0, self.version)
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        let (id, version) = split_pair(arguments)?;
        Some(Self { id: GroupId(id.parse().ok()?), version: version.parse().ok()? })
    }
}

/// Carries one namespace's short question to a voter of another.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GroupCallQuery {
    pub(crate) id: GroupId,
    pub(crate) request: Bytes,
}

impl PeerQuery for GroupCallQuery {
    const NAME: &'static str = "GroupCall";
    type Reply = Bytes;

    fn encode_arguments(&self) -> String {
        format!("/{}/{}", self.id.0, base16ct::lower::encode_string(&self.request))
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        let (id, digits) = split_pair(arguments)?;
        let request = base16ct::mixed::decode_vec(digits).ok()?;
        Some(Self { id: GroupId(id.parse().ok()?), request: request.into() })
    }
}

/// Carries a growing shard's keys to a voter of one of its children.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ImportQuery {
    pub(crate) child: GroupId,
    /// The node that the sender has checked. Another node at its address refuses the query.
    pub(crate) node: String,
    /// If it is empty, the query only asks whether the node may receive the child's keys.
    pub(crate) request: Bytes,
}

impl PeerQuery for ImportQuery {
    const NAME: &'static str = "Import";
    /// More than the largest command.
    const BODY_BYTES_MAX: usize = 64 << 20;
    type Reply = Bytes;

    fn encode_arguments(&self) -> String {
        format!("/{}/{}", self.child.0, base16ct::lower::encode_string(self.node.as_bytes()))
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        let (child, digits) = split_pair(arguments)?;
        let node = String::from_utf8(base16ct::mixed::decode_vec(digits).ok()?).ok()?;
        Some(Self { child: GroupId(child.parse().ok()?), node, request: Bytes::new() })
    }

    fn body(&self) -> Bytes {
        self.request.clone()
    }

    fn with_body(self, request: Bytes) -> Self {
        Self { request, ..self }
    }
}

/// Asks for a node's wall clock.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClockQuery;

impl PeerQuery for ClockQuery {
    const NAME: &'static str = "Clock";
    /// Milliseconds since 1970.
    type Reply = u64;

    fn encode_arguments(&self) -> String {
        String::new()
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        arguments.is_empty().then_some(Self)
    }
}

/// Asks a peer for the recoveries and restores that this node may have missed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RecoveriesQuery;

impl PeerQuery for RecoveriesQuery {
    const NAME: &'static str = "Recoveries";
    /// A peer that was recovered offline has another history.
    const CROSSES_HISTORIES: bool = true;
    type Reply = (Lineage, ReplacedGroups);

    fn encode_arguments(&self) -> String {
        String::new()
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        arguments.is_empty().then_some(Self)
    }
}

/// Asks a node to describe its replica of the directory, and to name the nodes that it knows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DirectoryReportQuery;

/// The reply to a [`DirectoryReportQuery`].
pub(crate) struct PeerReport {
    pub(crate) replica: DirectoryReport,
    pub(crate) lineage: Lineage,
    /// The names and addresses of the other nodes.
    pub(crate) peers: BTreeSet<(String, String)>,
}

wire_struct!(PeerReport { replica, lineage, peers });

impl PeerQuery for DirectoryReportQuery {
    const NAME: &'static str = "DirectoryRecovery";
    type Reply = PeerReport;

    fn encode_arguments(&self) -> String {
        "/report".into()
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        (arguments == "/report").then_some(Self)
    }
}

/// Tells a node to perform a step of the directory's recovery.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RecoveryOrder {
    /// Survey the nodes, start a successor if one is needed, and tell the others to follow.
    Recover { operator: String },
    /// Ask the peers for the directory of this history, and switch to it.
    Follow(Epoch),
    /// End the directory's pause.
    Resume,
    /// An order that this release cannot decode. It gets an error, because silence would look like a failed node.
    Unknown,
}

impl PeerQuery for RecoveryOrder {
    const NAME: &'static str = DirectoryReportQuery::NAME;
    type Reply = Option<DirectoryError>;

    fn encode_arguments(&self) -> String {
        match self {
            Self::Recover { operator } => {
                let bytes: Vec<_> = operator.bytes().map(|byte| byte.to_string()).collect();
                format!("/recover/{}", bytes.join("."))
            }
            Self::Follow(history) => format!("/follow/{}", history.0),
            Self::Resume => "/resume".into(),
            Self::Unknown => "/unknown".into(),
        }
    }

    fn decode_arguments(arguments: &str) -> Option<Self> {
        if DirectoryReportQuery::decode_arguments(arguments).is_some() {
            return None;
        }

        let order = arguments.strip_prefix('/')?;
        Some(match order.split_once('/').unwrap_or((order, "")) {
            ("recover", operator) => {
                let bytes: Vec<u8> = operator.split('.').map_while(|byte| byte.parse().ok()).collect();
                String::from_utf8(bytes).map_or(Self::Unknown, |operator| Self::Recover { operator })
            }
            ("follow", history) => history.parse().map_or(Self::Unknown, |history| Self::Follow(Epoch(history))),
            ("resume", _) => Self::Resume,
            _ => Self::Unknown,
        })
    }
}

/// Splits `/FIRST/SECOND`.
fn split_pair(arguments: &str) -> Option<(&str, &str)> {
    arguments.strip_prefix('/')?.split_once('/')
}
