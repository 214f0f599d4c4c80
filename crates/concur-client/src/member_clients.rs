//! [`MemberClients`] opens the clients of a member that runs in this process.

use crate::typed::{Machine, TypedClient};
use crate::{ClientError, Options, Store};
use concur_tls::{EndpointInternals, InProcessEndpoint};

/// The clients of a `concur::RunningMember`. They begin at that member, and follow their namespace when it moves to other nodes. They must
/// be opened on a tokio runtime.
pub trait MemberClients: AsRef<InProcessEndpoint> {
    /// Opens a client of a namespace that runs the machine `M`.
    ///
    /// # Errors
    ///
    /// As for [`TypedClient::open`].
    fn client<M: Machine>(&self, namespace: &str) -> Result<TypedClient<M>, ClientError> {
        TypedClient::open(self.client_options(namespace))
    }

    /// Opens a client of a store, with its leases, locks and elections.
    ///
    /// # Errors
    ///
    /// As for [`Store::open`].
    fn store_client(&self, namespace: &str) -> Result<Store, ClientError> {
        Store::open(self.client_options(namespace))
    }

    /// The options of those clients, to which you can add a login or another timeout.
    ///
    /// Such a client uses other nodes only while its member runs, and only if the namespace may be in the member's region. It verifies them
    /// with the member's CA for clients, or else with its CA for peers. If the member has a certificate for clients, it uses only TLS.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # fn example(member: concur::RunningMember) -> Result<(), concur_client::ClientError> {
    /// use concur_client::{Login, MemberClients, Options, Store};
    ///
    /// let login = Some(Login::new("alice", "secret"));
    /// let orders = Store::open(Options { login, ..member.client_options("orders") })?;
    /// # Ok(())
    /// # }
    /// ```
    fn client_options(&self, namespace: &str) -> Options {
        let endpoint = self.as_ref();
        let dialer = endpoint.member().map(|member| member.dialer()).unwrap_or_default();
        Options {
            namespace: namespace.into(),
            dialer: dialer.with_in_process(endpoint.clone()),
            leaves_local_member: true,
            ..Options::in_process(endpoint.clone())
        }
    }
}

impl<T: AsRef<InProcessEndpoint>> MemberClients for T {}
