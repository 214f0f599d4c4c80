//! Erasure in two calls, for a member that cannot order the scrubs itself or cannot verify the operator.

use crate::admin::{Admin, Erasure, Error, Result};
use crate::directory::DirectoryRequest;
use concur_kv::RangeQuery;
use concur_kv_api::backend::SingleStore;
use concur_proto::concur::admin::v1::EraseRequest;

impl Admin {
    /// Erases the keys as `tenant`, and orders the scrubs as this client's user.
    pub(crate) async fn erase_in_two_steps(&self, tenant: &Admin, request: EraseRequest) -> Result<Erasure> {
        let EraseRequest { namespace, erasure_id: id, key, range_end, dry_run, .. } = request;
        let context = "cannot log in to the primary namespace (--cluster-user, or else --user)";
        self.directory().await.map_err(|error| error.with_context(context))?;
        // Nothing is deleted unless the directory exists, and would accept the erasure.
        let preview = self.send(DirectoryRequest::scrub_erased_keys(id, &namespace, 0, 0, 0).dry_run()).await?;
        if preview.namespace(&namespace).is_some_and(|namespace| namespace.kind == concur_tree::KIND) {
            let reason =
                format!("{namespace} is a tree: erasing its nodes needs feature level 5, and its super user or an `admin` as --user");
            return Err(Error::failed(reason));
        }
        let store = tenant.store(&namespace).await;
        let store = store.map_err(|error| error.with_context(&format!("cannot log in to the namespace {namespace} (--user)")))?;
        if dry_run {
            let range = RangeQuery { key, range_end, count_only: true, ..RangeQuery::default() };
            let key_count = store.client().diagnose(store.run_strong_range(range).await).await?.count;
            return Ok(Erasure { id, namespace, key_count, view: preview, admin: self.clone(), found_nothing: false });
        }
        if !preview.has_directory {
            self.send(DirectoryRequest::bootstrap()).await?;
        }
        let erased = store.client().diagnose(store.erase_without_warnings(key, range_end).await).await?;
        let order = DirectoryRequest::scrub_erased_keys(id, &namespace, erased.epoch, erased.deleted, erased.revision.0.unsigned_abs());
        let context = "the keys are deleted, but may still be in the files; repeat the command";
        let view = self.send(order).await.map_err(|error| error.with_context(context))?;
        Ok(Erasure { id, namespace, key_count: erased.deleted, view, admin: self.clone(), found_nothing: erased.deleted == 0 })
    }
}
