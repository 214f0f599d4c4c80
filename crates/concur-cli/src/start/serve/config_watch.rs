//! Validates a running node's configuration file after each edit, so that `concur status` can warn before a restart fails.

use super::ServeArgs;
use crate::terminal::exit::Failure;
use crate::terminal::text_file;
use concur_node::restart_risk::set_unusable_file;
use std::fs::File;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

impl ServeArgs {
    /// Watches the file on a new thread, until the process ends.
    pub(super) fn watch_config_file(self) {
        // A pipe or standard input can be read only once.
        let Some(file) = self.config_file().filter(|file| file.is_file()) else { return };
        let mut checked_text = text_file::read(&file).ok();

        std::thread::spawn(move || {
            let mut last_result = Ok(());
            loop {
                std::thread::sleep(POLL_INTERVAL);
                let text = text_file::read(&file).ok();
                // An error can also end without an edit, when a missing certificate arrives.
                if text == checked_text && last_result.is_ok() {
                    continue;
                }

                let result = self.validate_config_file();
                match &result {
                    Ok(()) => tracing::info!("the configuration file has changed; the node reads it at its next start"),
                    Err(_) if result == last_result => {}
                    Err(error) => tracing::warn!(%error, "the node would not start again with its configuration file"),
                }
                set_unusable_file(result.is_err().then_some(file.as_path()));
                (checked_text, last_result) = (text, result);
            }
        });
    }

    /// The checks of a start that need neither the node's data nor its ports. The status of a node list follows a file that passes.
    fn validate_config_file(&self) -> Result<(), String> {
        let (system, name, _) = self.resolve().map_err(Failure::into_message)?;
        if let Some(name) = name.filter(|name| !system.node_list && system.members.iter().all(|member| member.name != *name)) {
            return Err(format!("it has no member named {name}"));
        }

        for tls in [&system.security.client, &system.security.peer] {
            let paths = [&tls.cert_file, &tls.key_file, &tls.client_cert_file, &tls.client_key_file, &tls.trusted_ca_file, &tls.crl_file];
            for path in paths.into_iter().filter(|path| !path.as_os_str().is_empty()) {
                File::open(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
            }
        }

        if system.node_list {
            concur_node::DeclaredCluster::from(&system).report_as_edited();
        }
        Ok(())
    }
}
