//! The one definition of a started cluster, which is the product's: every node passes `/readyz/node`, and the cluster is settled.

use super::Cluster;
use crate::{TIMEOUT, http};
use concur_tls::{Dialer, TlsOptions, TlsPolicy};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const READINESS_REQUEST: &str = "GET /readyz/node";

impl Cluster {
    /// Starts every initial member, and [waits](Self::wait_until_started) until the cluster has started.
    #[track_caller]
    pub fn start_all(mut self) -> Self {
        self.start_and_wait(self.initial_members.clone());
        self
    }

    /// Starts every initial member without waiting, for tests of starting, and for programs that cannot tell whether they have started.
    pub fn spawn_all(mut self) -> Self {
        for i in self.initial_members.clone() {
            self.start(i);
        }
        self
    }

    /// Starts or restarts some members, and [waits](Self::wait_until_started) until they have started.
    #[track_caller]
    pub fn start_and_wait(&mut self, members: impl IntoIterator<Item = usize>) {
        let members = Vec::from_iter(members);
        for &i in &members {
            self.start(i);
        }
        self.wait_until_started(members);
    }

    /// Waits until each of these members is ready, and sees no change of the cluster's own pending.
    ///
    /// A cluster without a directory is settled only while all its members run. A protected one needs
    /// [`with_root_password`](Self::with_root_password).
    #[track_caller]
    pub fn wait_until_started(&mut self, members: impl IntoIterator<Item = usize>) {
        let members = Vec::from_iter(members);
        // Unlike a probe, this fails at once if a member exits.
        self.wait_until_ready(members.clone());
        for &i in &members {
            self.wait_for_probe(i, "200 OK");
        }

        // Without a directory, a member knows only its own namespaces.
        for &i in &members {
            let mut command = self.cli_at(&[i]).command("node list --settled");
            command.env("CONCUR_ENDPOINTS", self.client_url(i));
            if self.client_scheme == "https" {
                command.arg("--insecure-skip-tls-verify");
                command.env("CONCUR_CERT", &self.client_tls.cert_file).env("CONCUR_KEY", &self.client_tls.key_file);
            }
            self.assert_success(&mut command);
        }
    }

    /// Waits until the response of a member's `/readyz/node` contains `fragment`.
    #[track_caller]
    pub fn wait_for_probe(&self, i: usize, fragment: &str) {
        let describe = || format!("{fragment:?} at n{i}: {}\n{}", self.probe(i), self.log_tails());
        crate::wait_for(describe, || self.probe(i).contains(fragment).then_some(()));
    }

    /// The response of a member's `/readyz/node`. It is empty if the member does not listen.
    fn probe(&self, i: usize) -> String {
        if self.client_scheme == "http" {
            return http::try_request(self.client_address(i), READINESS_REQUEST, "");
        }

        // The caller's thread may run a runtime of its own.
        let url = self.client_url(i);
        let options = self.client_tls.clone();
        let probe = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async { tokio::time::timeout(TIMEOUT, probe_over_tls(&url, options)).await })
        };
        match std::thread::spawn(probe).join().unwrap() {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no response".into(),
        }
    }
}

/// Accepts any certificate, because tests choose their own.
async fn probe_over_tls(url: &str, options: TlsOptions) -> std::io::Result<String> {
    let mut stream = Dialer::new(options, TlsPolicy::default(), true).unwrap().dial(url).await?;
    stream.write_all(format!("{READINESS_REQUEST} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    stream.flush().await?;

    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}
