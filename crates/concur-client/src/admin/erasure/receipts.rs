//! Follows erasures by their receipts. A node reads the audit log, so a client need not download it.

use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use concur_proto::concur::admin::v1 as pb;

/// Where the keys of one erasure may still be. All times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReceiptStatus {
    /// The receipt's id.
    pub id: u64,
    /// Whether no known copy remains. A later restore or recovery can open the receipt again.
    pub is_complete: bool,
    /// The namespaces in which it was ordered. There are none if that was before the cluster was restored.
    pub namespaces: Vec<String>,
    /// When it was ordered; `None` if that was before the cluster was restored.
    pub time_ms: Option<u64>,
    /// When the last known copy was removed, if it is complete.
    pub completed_ms: Option<u64>,
    /// The first 100 of the known copies that may still have the keys.
    pub remaining: Vec<RemainingCopy>,
    /// The number of all those copies.
    pub remaining_count: u64,
    /// What the audit log cannot vouch for.
    pub notes: Vec<String>,
}

/// A place that may have erased keys.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemainingCopy {
    /// The [name](concur_directory::CopyKind::as_str) of its kind, such as `backup`. Later releases may add kinds.
    pub kind: String,
    /// The name of the node, the namespace or the keyspace, or the id of the backup.
    pub name: String,
    /// The namespace whose data it has.
    pub namespace: String,
    /// Its state in words.
    pub description: String,
}

impl Admin {
    /// Follows an erasure by the id of its receipt, as `concur audit receipt` does. Any operator may call it, and a namespace's `root`
    /// through [`for_namespace`](Self::for_namespace).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidInput`](crate::admin::ErrorKind::InvalidInput) if the audit log has no such receipt. It also fails without the
    /// directory's quorum, because an outdated copy may lack a later restore.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(admin: concur_client::admin::Admin) -> concur_client::admin::Result {
    /// for copy in admin.receipt(0xaa83_d3cf_4571_2ba9).await?.remaining {
    ///     println!("{} {}: {}", copy.kind, copy.name, copy.description);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn receipt(&self, id: u64) -> Result<ReceiptStatus> {
        let request = &pb::GetReceiptRequest { erasure_id: id, ..Default::default() };
        let directory = self.directory().await?.directory;
        let result = directory.call(false, |mut admin| async move { admin.get_receipt(request.clone()).await }).await;
        let response = self.check_session(result.map_err(Error::from)).await?;
        Ok(decode_receipt(response))
    }

    /// The [receipts](Self::receipt) that are not complete, oldest first.
    ///
    /// # Errors
    ///
    /// Fails without the directory's quorum.
    pub async fn open_receipts(&self) -> Result<Vec<ReceiptStatus>> {
        let directory = self.directory().await?.directory;
        let mut receipts = Vec::new();
        let mut after_id = 0;
        loop {
            let request = &pb::ListOpenReceiptsRequest { after_id, ..Default::default() };
            let result = directory.call(false, |mut admin| async move { admin.list_open_receipts(request.clone()).await }).await;
            let page = self.check_session(result.map_err(Error::from)).await?;

            receipts.extend(page.receipts.into_iter().map(decode_receipt));
            after_id = page.next_after_id;
            if after_id == 0 {
                receipts.sort_by_key(|receipt| receipt.time_ms);
                return Ok(receipts);
            }
        }
    }
}

fn decode_receipt(message: pb::ReceiptStatus) -> ReceiptStatus {
    let decode_copy = |pb::RemainingCopy { kind, name, namespace, description }| RemainingCopy { kind, name, namespace, description };
    ReceiptStatus {
        id: message.erasure_id,
        is_complete: message.is_complete,
        namespaces: message.namespaces,
        time_ms: (message.time_ms != 0).then_some(message.time_ms),
        completed_ms: message.is_complete.then_some(message.completed_ms),
        remaining: message.remaining.into_iter().map(decode_copy).collect(),
        remaining_count: message.remaining_count,
        notes: message.notes,
    }
}
