//! A request to the directory through `Administer`, at a release without the `Admin` service.

use crate::connection::members::NodeChannel;
use crate::directory::transport::{AttemptError, DirectoryReply};
use concur_core::Wire;
use concur_directory::{AdminReply, AdminRequest, DirectoryError, STORE_KIND};
use concur_proto::concur::v1::AdministerRequest;
use tonic::{Code, Status};

pub(crate) async fn send(node: &NodeChannel, request: &AdminRequest, dry_run: bool) -> Result<DirectoryReply, AttemptError> {
    let mut request = request.clone();
    request.omit_default_kind(STORE_KIND);

    let reply = match node.directory_client().await?.administer(AdministerRequest { request: request.to_bytes(), dry_run }).await {
        Err(status) if status.code() == Code::Unimplemented => {
            let message = format!("{} runs a release without namespace commands; upgrade every member first", node.address);
            return Err(Status::with_metadata(status.code(), message, status.metadata().clone()).into());
        }
        result => result?.into_inner(),
    };
    if !reply.rejection.is_empty() {
        return Err(AttemptError::Final(DirectoryError::from_bytes(&reply.rejection)?.into()));
    }
    let mut reply = AdminReply::from_bytes(&reply.reply)?;
    let page = std::mem::take(&mut reply.audit);
    Ok(DirectoryReply { view: reply.into_view(), entries: page.entries, total_count: page.total_count })
}
