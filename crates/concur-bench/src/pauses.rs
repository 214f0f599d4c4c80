//! How long a write waits while nothing happens, while a member joins and while one comes back: on an idle machine, then on a busy one.
//!
//! Each system takes one turn with a fresh cluster of three nodes, filled first. Puts come at an even pace, spread over that store; how
//! long one waited counts from the moment at which it was due, so that a pause shows in all that came meanwhile. A joining member is added
//! as a learner and promoted once the cluster allows it; the restarted member is a killed follower that gets no requests. On a busy
//! machine, other processes compete for a core each.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::oneshot;

use crate::cluster::{Cluster, NODES, Start, System, Took};
use crate::compare::{concur, durable_filesystem, etcd, in_own_directory};
use crate::measure::Latency;
use crate::pace::{Pace, Paced, Seen};
use crate::probe::{Probe, settle};
use crate::text::grouped;
use crate::workload::{Shape, Workload};
use crate::{BenchError, Machine, PausesArgs, SystemUsed, bulk, load};

/// What keys begin with.
const PREFIX: &str = "pauses/";
/// How long puts go on after what happened.
const AFTER: Duration = Duration::from_secs(3);
/// The longest steady-state measurement on a busy machine.
const BUSY_STEADY_MAX: Duration = Duration::from_secs(30);

/// How long writes waited.
#[derive(Debug, Serialize)]
pub struct Pauses {
    /// Where it ran.
    pub machine: Machine,
    /// Keys that are there.
    pub keys: u64,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// Puts a second.
    pub rate: f64,
    /// The first system.
    pub ours: Paused,
    /// The system it is compared with.
    pub theirs: Option<Paused>,
}

/// One system's turn.
#[derive(Debug, Serialize)]
pub struct Paused {
    /// The system.
    pub system: SystemUsed,
    /// What happened, in order.
    pub moments: Vec<Moment>,
}

/// What happened, and how writes fared.
#[derive(Debug, Serialize)]
pub struct Moment {
    /// What happened.
    pub what: String,
    /// Other processes that competed for a core each.
    pub busy: usize,
    /// How long it took: until a member that joins or comes back acknowledged a put.
    pub took_seconds: f64,
    /// Whether the member still did not serve then, and the benchmark went on.
    pub given_up: bool,
    /// When the cluster promoted a member that joins.
    pub promoted_seconds: Option<f64>,
    /// How long writes waited.
    pub latency: Latency,
    /// The longest sync of one block, by the benchmark itself on the same disk.
    pub disk_max_us: f64,
    /// The longest wait of a write, without the time for which such a sync stalled meanwhile.
    pub unstalled_max_us: f64,
    /// Writes that failed.
    pub errors: u64,
}

/// Runs the turns; `say` is told how far it is.
pub(crate) fn run(args: &PausesArgs, mut say: impl FnMut(&str)) -> Result<Pauses, BenchError> {
    in_own_directory(args.dir.as_ref(), args.keep, |dir| run_in(args, dir, &mut say))
}

fn run_in(args: &PausesArgs, dir: &Path, say: &mut impl FnMut(&str)) -> Result<Pauses, BenchError> {
    let filesystem = durable_filesystem(dir)?;
    let ours = concur(&args.programs)?;
    let theirs = if args.alone { None } else { Some(etcd(&args.programs)?) };
    let mut turn = |system: &System| turn(args, system, &dir.join(&system.name), say);
    let ours = turn(&ours)?;
    let theirs = theirs.as_ref().map(turn).transpose()?;
    let (keys, value_bytes, rate) = (args.keys, args.value_bytes, args.rate);
    Ok(Pauses { machine: Machine::here(filesystem), keys, value_bytes, rate, ours, theirs })
}

fn turn(args: &PausesArgs, system: &System, dir: &Path, say: &mut impl FnMut(&str)) -> Result<Paused, BenchError> {
    let start = Start { system, dir, traced: false, keep: args.keep, apart: &[] };
    let mut turn = Turn { args, start, cluster: Cluster::start(start)?, busy: 0, moments: Vec::new(), say };
    bulk::write(&turn.cluster.endpoints(), &Shape::new(Workload::Put, 0.0, PREFIX, args.keys, args.value_bytes, 1), args.keys)?;
    (turn.say)(&format!("{} · {} keys are there", system.name, grouped(args.keys)));
    turn.machine_with(0, args.steady)?;
    if args.busy > 0 && !args.steady_only {
        turn.machine_with(usize::from(args.busy), args.steady.min(BUSY_STEADY_MAX))?;
    }
    Ok(Paused { system: SystemUsed::of(system), moments: turn.moments })
}

struct Turn<'a, S> {
    args: &'a PausesArgs,
    start: Start<'a>,
    cluster: Cluster,
    /// Other processes that compete for a core each.
    busy: usize,
    moments: Vec<Moment>,
    say: &'a mut S,
}

impl<S: FnMut(&str)> Turn<'_, S> {
    /// Measures every event with this many busy processes.
    fn machine_with(&mut self, busy: usize, steady: Duration) -> Result<(), BenchError> {
        self.busy = busy;
        self.cluster.keep_busy(busy)?;
        self.moment("nothing", None, |_| {
            std::thread::sleep(steady);
            Ok(steady.into())
        })?;
        if self.args.steady_only {
            return Ok(());
        }
        let start = self.start;
        for _ in 0..self.args.joins {
            self.moment("a member joins", None, |cluster| cluster.join(start))?;
            self.cluster.leave()?;
        }
        for _ in 0..self.args.restarts {
            let leader = self.cluster.leader()?;
            let follower = (0..NODES).rev().find(|place| leader != Some(*place)).expect("one of several leads at most");
            self.moment("a member comes back", Some(follower), |cluster| cluster.restart(start, follower).map(Took::from))?;
        }
        Ok(())
    }

    /// Puts at an even pace through all nodes but one, while something happens and for a while after it.
    fn moment(
        &mut self,
        what: &str,
        absent: Option<usize>,
        act: impl FnOnce(&mut Cluster) -> Result<Took, BenchError> + Send,
    ) -> Result<(), BenchError> {
        settle(self.start.dir, self.args.calm).map_err(unprobed)?;
        let (args, cluster, runtime) = (self.args, &mut self.cluster, load::runtime()?);
        let asked = cluster.endpoints().into_iter().enumerate().filter(|(place, _)| Some(*place) != absent);
        let asked: Vec<_> = asked.map(|(_, endpoint)| endpoint).collect();
        let pace = Pace { rate: args.rate, value_bytes: args.value_bytes, prefix: PREFIX, keys: args.keys };
        let probe = &Probe::default();
        let (acted, paced, probed) = std::thread::scope(|scope| {
            let ((end, probes), dir) = (oneshot::channel::<()>(), self.start.dir);
            let probing = scope.spawn(move || probe.run(dir, |_| !end.is_closed()));
            let (done, is_done) = oneshot::channel::<()>();
            let acting = scope.spawn(|| {
                let acted = act(cluster);
                drop(done);
                acted
            });
            let paced = runtime.block_on(async {
                let end = async {
                    drop(is_done.await);
                    tokio::time::sleep(AFTER).await;
                };
                Paced::run(&asked, &pace, probe, end).await
            });
            drop(probes);
            (acting.join().expect("whatever happens to a cluster does not panic"), paced, probing.join().expect("nor does the probe"))
        });
        let disk_max_us = probed.map_err(unprobed)?.as_secs_f64() * 1e6;
        let (Took { time: took, promoted, given_up }, Seen { latency, errors, .. }) = (acted?, paced.seen());
        self.cluster.check_alive()?;
        (self.say)(&format!(
            "{} · {what}, {} busy processes · {}{:.1} s · a put p50 {:.1} ms, p99 {:.1} ms, longest {:.1} ms · disk {:.1} ms · errors {errors}",
            self.start.system.name,
            self.busy,
            if given_up { "over " } else { "" },
            took.as_secs_f64(),
            latency.p50_us / 1e3,
            latency.p99_us / 1e3,
            latency.max_us / 1e3,
            disk_max_us / 1e3
        ));
        self.moments.push(Moment {
            what: what.into(),
            busy: self.busy,
            took_seconds: took.as_secs_f64(),
            given_up,
            promoted_seconds: promoted.map(|promoted| promoted.as_secs_f64()),
            latency,
            disk_max_us,
            unstalled_max_us: paced.unstalled_max.as_secs_f64() * 1e6,
            errors,
        });
        Ok(())
    }
}

fn unprobed(error: std::io::Error) -> BenchError {
    BenchError::Failed(format!("the disk cannot be probed: {error}"))
}
