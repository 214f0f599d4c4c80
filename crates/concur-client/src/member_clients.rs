//! [`MemberClients`] opens the clients of a member that runs in this process.

use crate::typed::{Machine, TypedClient};
use crate::{ClientError, Options, Store};
use concur_tls::InProcessEndpoint;

/// The clients of a `concur::RunningMember`. They use only that member, and must be opened on a tokio runtime. For a login or another
/// timeout, open a client with [`Options::in_process`].
pub trait MemberClients: AsRef<InProcessEndpoint> {
    /// Opens a client of a namespace that runs the machine `M`.
    ///
    /// # Errors
    ///
    /// As for [`TypedClient::open`].
    fn client<M: Machine>(&self, namespace: &str) -> Result<TypedClient<M>, ClientError> {
        TypedClient::open(options(self.as_ref(), namespace))
    }

    /// Opens a client of a store, with its leases, locks and elections.
    ///
    /// # Errors
    ///
    /// As for [`Store::open`].
    fn store_client(&self, namespace: &str) -> Result<Store, ClientError> {
        Store::open(options(self.as_ref(), namespace))
    }
}

impl<T: AsRef<InProcessEndpoint>> MemberClients for T {}

fn options(endpoint: &InProcessEndpoint, namespace: &str) -> Options {
    Options { namespace: namespace.into(), ..Options::in_process(endpoint.clone()) }
}
