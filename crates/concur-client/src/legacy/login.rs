//! The login at a server without `Admin.Login`: etcd, a namespace's own port, or an earlier release. It has the same results as that call.

use crate::Login;
use crate::connection::scope::probe_namespace;
use crate::legacy::texts::{Cause, DecodeCause};
use concur_proto::concur::v1::OpenSessionRequest;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::etcdserverpb::AuthenticateRequest;
use concur_proto::etcdserverpb::auth_client::AuthClient;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

pub(crate) async fn request_token(channel: &Channel, login: &Login, namespace: Option<&str>) -> Result<String, Status> {
    if let Some(name) = namespace {
        if is_open_without_quorum(channel, name).await {
            return Ok(String::new());
        }
        match authenticate(channel, login, name).await {
            // A tree has no users of its own.
            Err(status) if status.code() == Code::Unimplemented => {}
            result => return result,
        }
    }
    authenticate(channel, login, "").await.map_err(|status| {
        let lacks_primary = status.code() == Code::Unimplemented || Cause::of(&status) == Cause::PrimaryNotHosted;
        if lacks_primary { Status::failed_precondition(status.message()) } else { status }
    })
}

async fn authenticate(channel: &Channel, login: &Login, namespace: &str) -> Result<String, Status> {
    let mut request = Request::new(AuthenticateRequest { name: login.user.clone(), password: login.password.clone() });
    let name = namespace.parse().map_err(|_| Status::invalid_argument(format!("{namespace:?} is not a namespace's name")))?;
    request.metadata_mut().insert("concur-namespace", name);
    match AuthClient::new(channel.clone()).authenticate(request).await {
        Ok(response) => Ok(response.into_inner().token),
        Err(status) if Cause::of(&status) == Cause::AuthDisabled => Ok(String::new()),
        Err(status) => Err(status),
    }
}

/// Such a namespace serves weak reads and snapshots, but `Authenticate` would wait for its quorum.
async fn is_open_without_quorum(channel: &Channel, namespace: &str) -> bool {
    // The member checks the caller before it rejects the session id 0.
    let request = OpenSessionRequest { namespace: namespace.into(), ..OpenSessionRequest::default() };
    let is_admitted = |status: Status| status.code() == Code::InvalidArgument && !Cause::of(&status).needs_login();
    probe_namespace(channel, namespace).await.is_ok_and(|probe| probe.has_quorum == Some(false))
        && ConcurClient::new(channel.clone()).open_session(request).await.is_err_and(is_admitted)
}
