//! The released data of the example scheduler. `tests/released/record_data.py` lists its jobs.
//!
//! Timers count group time, which passes only with a quorum, so the age of the data does not matter.

use super::{FixedPorts, MEMBERS, release_subdirs, unpack_into};
use concur::{ServeOptions, System};
use concur_client::typed::{Effect, TypedClient};
use concur_client::{Level, Options};
use concur_testkit::{Cluster, TIMEOUT, wait_until};
use scheduler::State::{Done, Queued, Running};
use scheduler::{Command, Job, Scheduler, State};
use std::fs;
use std::path::Path;

const PORTS: FixedPorts = FixedPorts { base: 19430 };
/// Job 1 has an undelivered result. The timer of job 2 has an hour left, and that of job 3 a few seconds.
const RELEASED_STATES: [State; 4] = [Done, Running, Running, Queued];
const STATES_AFTER_SHORT_TIMER: [State; 4] = [Done, Running, Queued, Queued];

#[tokio::test]
#[ignore = "needs the ports 19431 to 19443; `cargo xtask ci` runs it"]
async fn released_scheduler_keeps_its_timers_events_and_outbox() {
    let _ports = PORTS.lock();
    for data in release_subdirs("scheduler", 2) {
        let cluster = PORTS.cluster().with_config("[[namespace]]\nname = \"jobs\"\nmachine = \"scheduler\"\n");
        unpack_into(&cluster, &data.join("nodes.txz"));
        let system = System::from_toml(&fs::read_to_string(cluster.config_path()).unwrap()).unwrap();
        let start = async |i: usize| {
            let options = ServeOptions { data_dir: Some(cluster.data_dir(i)), ..ServeOptions::default() };
            system.member(&format!("n{i}")).machine::<Scheduler>("scheduler").options(options).start().await.unwrap()
        };

        // No timer can fire while n2 is alone.
        let n2 = start(2).await;
        assert_eq!(job_states(&cluster, 2, Level::Eventual).await, RELEASED_STATES);

        let members = [start(1).await, n2, start(3).await];
        for i in MEMBERS {
            wait_until!(cluster, job_states(&cluster, i, Level::Strong).await != RELEASED_STATES);
            assert_eq!(job_states(&cluster, i, Level::Strong).await, STATES_AFTER_SHORT_TIMER, "at n{i}");
        }

        let jobs = client(&cluster, 1);
        assert_events(&jobs, &data.join("changes.expected")).await;
        assert_eq!(next_result(&jobs).await.task, "finished");

        let submitted = jobs.execute(&Command::Submit { task: "new".into() }).await.unwrap().value.unwrap();
        assert_eq!(submitted.id, 5);
        for task in ["short-timer", "unclaimed", "new"] {
            let claimed = jobs.execute(&Command::Claim { timeout_s: 3600 }).await.unwrap().value.unwrap();
            assert_eq!(claimed.task, task);
        }

        for member in members {
            member.stop().await.unwrap();
        }
    }
}

fn client(cluster: &Cluster, i: usize) -> TypedClient<Scheduler> {
    let options = Options { namespace: "jobs".into(), timeout: TIMEOUT, ..Options::new([cluster.client_address(i)]) };
    TypedClient::open(options).unwrap()
}

async fn job_states(cluster: &Cluster, i: usize, level: Level) -> Vec<State> {
    let (jobs, _) = client(cluster, i).query(level, &()).await.unwrap().value;
    jobs.iter().map(|job| job.state).collect()
}

/// Compares the events with the file, which has the replies that the released program printed.
async fn assert_events(jobs: &TypedClient<Scheduler>, expected_path: &Path) {
    let expected = fs::read_to_string(expected_path).unwrap();
    let (_, mut cursor) = jobs.query(Level::Strong, &()).await.unwrap().value;
    assert_eq!(cursor.sequence, expected.lines().count() as u64 + 1, "the short timer adds one event");

    cursor.sequence = 0;
    let mut changes = jobs.subscribe("changes", Some(cursor)).await.unwrap();
    for line in expected.lines() {
        let Job { id, task, attempt, claim, state } = changes.next().await.unwrap();
        assert_eq!(format!("job {id} attempt {attempt} {state:?} {task} {claim}").trim_end(), line);
    }
}

async fn next_result(jobs: &TypedClient<Scheduler>) -> Job {
    let (sender, mut results) = tokio::sync::mpsc::unbounded_channel();
    let handler = move |effect: Effect<Job>| {
        _ = sender.send(effect.value);
        async { Ok(None) }
    };
    tokio::select! {
        error = jobs.deliver("results", TIMEOUT, handler) => panic!("cannot deliver results: {error}"),
        result = tokio::time::timeout(TIMEOUT, results.recv()) => result.expect("the outbox has a result").unwrap(),
    }
}
