//! Lists and resolves the prepared parts of transactions across namespaces.

use crate::admin::connection::routing::Target;
use crate::admin::connection::{RequestKind, client};
use crate::admin::error::Result;
use crate::admin::handle::Admin;
use concur_kv::cross_txn::TxnId;
use concur_proto::concur::txn::v1::transactions_client::TransactionsClient;
use concur_proto::concur::txn::v1::{ListPartsRequest, ListPartsResponse, RecoverPartRequest};
use concur_proto::concur::txn::v1::{Part as PreparedPart, RecoverPartResponse as RecoveredPart};
use std::time::Duration;

/// The extra time for a member that first waits for a home without a quorum.
const HOME_TIMEOUT: Duration = Duration::from_secs(30);

impl Admin {
    /// Lists the parts that hold locks in a namespace.
    ///
    /// # Errors
    ///
    /// Fails if the namespace has no quorum, or the user is neither its `root` nor an `admin`.
    pub async fn prepared_parts(&self, namespace: &str) -> Result<Vec<PreparedPart>> {
        Ok(self.transaction_locks(namespace).await?.parts)
    }

    /// Lists a namespace's prepared parts, reservations and snapshot locks.
    ///
    /// # Errors
    ///
    /// As for [`prepared_parts`](Self::prepared_parts).
    pub async fn transaction_locks(&self, namespace: &str) -> Result<ListPartsResponse> {
        let connection = self.connect(Target::Namespace(namespace)).await?;
        connection.call(RequestKind::Read, client!(TransactionsClient, connection).list_parts(ListPartsRequest {})).await
    }

    /// Resolves a prepared part with its home's outcome, which is to abort unless it has committed. If that outcome is lost, `commit` decides.
    ///
    /// # Errors
    ///
    /// As for [`prepared_parts`](Self::prepared_parts), and if there is no such part, the home does not answer, or `commit` is needed.
    pub async fn recover_part(&self, namespace: &str, id: TxnId, commit: Option<bool>) -> Result<RecoveredPart> {
        let mut connection = self.connect(Target::Namespace(namespace)).await?;
        connection.timeout = connection.timeout.saturating_add(HOME_TIMEOUT);
        let request = RecoverPartRequest { id: id.to_string(), commit };
        connection.call(RequestKind::Write, client!(TransactionsClient, connection).recover_part(request)).await
    }
}
