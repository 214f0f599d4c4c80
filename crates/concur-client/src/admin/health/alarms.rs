//! Lists and disarms the alarms of a store. The primary namespace is reached through etcd's API, so that etcd works too.

use crate::admin::connection::routing::Target;
use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::Result;
use crate::admin::handle::Admin;
use crate::{ClientError, Level, Store};
use concur_directory::health::{Cause, ReportedFinding};
use concur_kv::{Alarm, AlarmKind, Answer, Command, Query, Revision};
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::{StatusRequest, problem};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::alarm_request::AlarmAction;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;

pub(in crate::admin) const UNEXPECTED_RESPONSE: ClientError = ClientError::Malformed("the response type does not match the request");

/// The names of a store's alarms.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Alarms {
    /// The alarms that an operator can disarm: `CORRUPT` and `NOSPACE`.
    pub disarmable: Vec<&'static str>,
    /// The alarms that stay armed while the members' states differ: `DIVERGED` and `INCONSISTENT`.
    pub divergence: Vec<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    List,
    Disarm,
}

impl Admin {
    /// Lists the alarms of a namespace, or else of the primary one. The listener gets a warning about the members whose states differ,
    /// and, without a `namespace`, about the alarms of the other namespaces.
    ///
    /// # Errors
    ///
    /// Fails if the store is unreachable, or the user may not see its status.
    pub async fn alarms(&self, namespace: Option<&str>) -> Result<Alarms> {
        self.visit_alarms(namespace, Action::List).await
    }

    /// Like [`alarms`](Self::alarms), but also disarms those that it returns in [`Alarms::disarmable`].
    ///
    /// # Errors
    ///
    /// As for [`alarms`](Self::alarms), and if the user may not disarm them.
    pub async fn disarm_alarms(&self, namespace: Option<&str>) -> Result<Alarms> {
        self.visit_alarms(namespace, Action::Disarm).await
    }

    async fn visit_alarms(&self, namespace: Option<&str>, action: Action) -> Result<Alarms> {
        let mut alarms = match namespace {
            Some(namespace) => self.visit_native_alarms(namespace, action).await?,
            None => self.visit_etcd_alarms(action).await?,
        };
        // Several members may have raised the same alarm.
        alarms.disarmable.sort_unstable();
        alarms.disarmable.dedup();
        Ok(alarms)
    }

    async fn visit_native_alarms(&self, namespace: &str, action: Action) -> Result<Alarms> {
        let store = self.store(namespace).await?;
        let divergence = match self.connect(Target::Namespace(namespace)).await {
            Ok(connection) => self.report_divergence(&connection).await,
            // The store's client retries, and explains its own failure.
            Err(_) => Vec::new(),
        };

        let (alarms, _) = store.client().diagnose(read_alarms(&store).await).await?;
        let mut disarmable = Vec::new();
        for alarm in alarms {
            if action == Action::Disarm {
                store.client().diagnose(store.execute(Command::AlarmDisarm { alarm }).await).await?;
            }
            disarmable.push(match alarm.kind {
                AlarmKind::NoSpace => "NOSPACE",
                AlarmKind::Corrupt => "CORRUPT",
            });
        }
        Ok(Alarms { disarmable, divergence })
    }

    async fn visit_etcd_alarms(&self, action: Action) -> Result<Alarms> {
        let connection = self.connect(Target::Primary).await?;
        let divergence = self.report_divergence(&connection).await;

        let mut disarmable = Vec::new();
        for alarm in connection.list_alarms().await?.alarms {
            if action == Action::Disarm {
                let request = pb::AlarmRequest { action: AlarmAction::Deactivate.into(), member_id: alarm.member_id, alarm: alarm.alarm };
                connection.call(RequestKind::Write, client!(MaintenanceClient, connection).alarm(request)).await?;
            }
            disarmable.push(alarm.alarm().as_str_name());
        }

        self.warn_of_other_alarms(&connection).await;
        Ok(Alarms { disarmable, divergence })
    }

    /// Warns of the members whose states differ, and returns their alarms.
    async fn report_divergence(&self, connection: &Connection) -> Vec<&'static str> {
        let mut alarms = Vec::new();
        for finding in connection.findings().await {
            match finding.known_cause() {
                Some(Cause::Diverged) => alarms.push("DIVERGED"),
                Some(Cause::Inconsistent) => alarms.push("INCONSISTENT"),
                _ => continue,
            }
            self.connector.warn(&finding.text());
        }
        alarms.dedup();
        alarms
    }

    /// Warns of the alarms outside the primary namespace. Only an operator may see them, so a failure is ignored.
    async fn warn_of_other_alarms(&self, connection: &Connection) {
        let result = connection.call(RequestKind::Read, client!(AdminClient, connection).status(StatusRequest {})).await;
        let Ok(status) = result else { return };

        let other_namespaces = status.namespaces.iter().filter(|namespace| !namespace.is_primary);
        for problem in other_namespaces.flat_map(|namespace| &namespace.problems) {
            if matches!(problem.kind(), problem::Kind::QuotaExceeded | problem::Kind::Corrupt) {
                self.connector.warn(&problem.message);
            }
        }
    }
}

impl Connection {
    pub(in crate::admin) async fn list_alarms(&self) -> Result<pb::AlarmResponse> {
        let request = pb::AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
        self.call(RequestKind::Read, client!(MaintenanceClient, self).alarm(request)).await
    }
}

/// Returns a store's alarms, and its current revision.
pub(in crate::admin) async fn read_alarms(store: &Store) -> Result<(Vec<Alarm>, Revision), ClientError> {
    match store.query(Level::Strong, Query::Alarms).await?.value {
        Answer::Alarms { alarms, revision } => Ok((alarms, revision)),
        _ => Err(UNEXPECTED_RESPONSE),
    }
}
