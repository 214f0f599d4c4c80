//! `concur console`: serves a live, read-only page about a cluster, on loopback.
//!
//! `sources` polls the cluster while somebody looks, `overview` joins the results, `views` renders them as HTML, and `server` routes to them.
//! `history` remembers the last hour, and `insight` shows one namespace's usage and requests.
//! The page's script only fetches a view every second, and merges it into the document.

mod advice;
mod history;
mod html;
mod insight;
mod overview;
mod residency;
mod server;
mod sources;
#[cfg(test)]
mod tests;
mod views;

use crate::connection::{ConnectArgs, block_on};
use crate::loopback;
use crate::terminal::exit::{CliResult, MessageKind, print_message};
use crate::terminal::output::{OutputArgs, own_variable};
use clap::Args;
use concur_client::admin::Admin;
use std::net::SocketAddr;
use std::time::Duration;

/// Serve a live, read-only page that shows the cluster
#[derive(Debug, Args)]
#[command(mut_arg("format", own_variable("CONCUR_CONSOLE_OUTPUT")))]
pub(crate) struct ConsoleArgs {
    /// Loopback address to serve the page on; port 0 chooses a free one
    #[arg(long, env = "CONCUR_CONSOLE_LISTEN", value_parser = loopback::parse_address, default_value = "127.0.0.1:0", value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Show keys and users' names in the views of usage and requests
    #[arg(long, env = "CONCUR_CONSOLE_SHOW_KEYS")]
    show_keys: bool,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl ConsoleArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(tokio::task::LocalSet::new().run_until(async {
            let admin = self.connect_args.admin()?;
            // Wrong endpoints or credentials are reported in the terminal.
            admin.measure(Duration::from_secs(1), None).await?;
            let url = start(self.listen, &admin, self.show_keys).await?;
            self.output.print_progress_item(&serde_json::json!({ "url": url }), |_| format!("{url}\n"))?;
            print_message(
                MessageKind::Note,
                "open this address in a browser; anybody on this machine who has it can read the page. Ctrl-C stops",
            );
            std::future::pending().await
        }))
    }
}

/// Starts a console on the current `LocalSet`, and returns its URL.
pub(crate) async fn start(address: SocketAddr, admin: &Admin, show_keys: bool) -> CliResult<String> {
    let site = server::ConsoleSite { sources: sources::Sources::start(admin), insight: insight::Insight::new(admin, show_keys) };
    loopback::start(address, Box::new(site)).await
}
