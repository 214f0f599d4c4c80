//! Runs a node whose system lists its cluster's members, behind the [checks](StartCheck) that keep it from bootstrapping a second cluster.

use crate::{Member, RunError, ServeOptions, System};
use concur_http::Listeners;
use concur_node::enrolment::StopSignal;
use concur_node::ensemble::{EnsembleTasks, StartCheck};
use concur_node::{NodeConfig, NodeMember};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

pub(crate) fn serve(
    system: &System,
    name: &str,
    options: &ServeOptions,
    stop: Pin<Box<dyn Future<Output = ()> + Send>>,
    on_ready: Box<dyn FnOnce() + Send>,
) -> Result<(), RunError> {
    let (is_ensemble, data_dir) = (options.admits_listed_members, options.data_dir.clone().unwrap_or_else(|| system.data_dir_of(name)));
    let needs_check = is_ensemble || !(options.joins || StartCheck::has_data(&data_dir));
    if !needs_check || system.members.len() + options.observers.len() < 2 {
        return system.serve_until(name, options, stop, on_ready, None, None);
    }
    let node_error = |error| RunError::Node { name: name.into(), error };
    let (stop, on_ready) = (StopSignal::spawn(stop).map_err(node_error)?, Arc::new(Mutex::new(Some(on_ready))));
    let to_node_member = |Member { name, region, peer, client, .. }| NodeMember { name, region, peer, client };
    let observers = Vec::from_iter(options.observers.iter().cloned().map(to_node_member));
    let gate = |config: &mut NodeConfig, peers: &Listeners, probes: [&Listeners; 2]| {
        let check = StartCheck { config, observers: &observers, is_ensemble, peers, probes };
        stop.block_on(check.run()).and_then(Option::transpose).map(Option::flatten).map_err(node_error)
    };
    loop {
        let ((must_restart, mut restart_signal), stop_signal, on_ready) = (watch::channel(false), stop.wait(), on_ready.clone());
        let end = async move {
            tokio::select! {
                () = stop_signal => {}
                _ = restart_signal.changed() => {}
            }
        };
        let on_first_ready = move || on_ready.lock().ok().and_then(|mut slot| slot.take()).into_iter().for_each(|on_ready| on_ready());
        let tasks = is_ensemble.then(|| EnsembleTasks { observers: observers.clone(), must_restart: must_restart.clone() });
        system.serve_until(name, options, Box::pin(end), Box::new(on_first_ready), Some(&gate), tasks)?;
        if stop.is_set() || !*must_restart.borrow() {
            return Ok(());
        }
    }
}
