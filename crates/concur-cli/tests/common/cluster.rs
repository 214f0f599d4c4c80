//! Nodes that clients of etcd's API speak to, and that a test ends and starts again one by one.

use super::{LOOK_INTERVAL, PATIENCE, Process, Scratch, concur, free, tail};
use bytes::Bytes;
use concur_proto::etcdserverpb as pb;
use pb::kv_client::KvClient;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use tonic::transport::{Channel, Endpoint};

/// As long as a client of etcd's waits for one call.
const CALL_TIME_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Cluster {
    pub(crate) clients: Vec<String>,
    processes: Vec<Option<Process>>,
    scratch: Scratch,
    /// What each member finds in its environment beside the usual.
    environment: Vec<Vec<(&'static str, OsString)>>,
}

impl Cluster {
    pub(crate) fn start(name: &str, members: usize) -> Self {
        Self::start_in(Scratch::new(name), vec![Vec::new(); members])
    }

    pub(crate) fn start_in(scratch: Scratch, environment: Vec<Vec<(&'static str, OsString)>>) -> Self {
        Self::start_with(scratch, environment, "")
    }

    /// `sections` are added to the system's file.
    pub(crate) fn start_with(scratch: Scratch, environment: Vec<Vec<(&'static str, OsString)>>, sections: &str) -> Self {
        let members = environment.len();
        let clients: Vec<String> = (0..members).map(|_| free()).collect();
        let member = |(i, client)| format!("[[members]]\nname = \"n{i}\"\npeer = \"{}\"\nclient = \"{client}\"\n", free());
        let file: String = clients.iter().enumerate().map(member).collect();
        std::fs::write(scratch.0.join("system.toml"), file + sections).unwrap();
        let mut cluster = Self { clients, processes: (0..members).map(|_| None).collect(), scratch, environment };
        (0..members).for_each(|i| cluster.spawn(i));
        cluster
    }

    pub(crate) fn spawn(&mut self, i: usize) {
        self.spawn_by(i, concur());
    }

    /// `command` runs the program with the arguments that are added to it.
    pub(crate) fn spawn_by(&mut self, i: usize, mut command: Command) {
        command.args(["serve", "--name", &format!("n{i}"), "--log-segment-bytes", "1MiB", "--until-stdin-ends"]);
        command.arg("--config").arg(self.scratch.0.join("system.toml")).arg("--data-dir").arg(self.data_dir(i));
        command.envs(self.environment[i].iter().cloned());
        self.processes[i] = Some(Process::start(command, &self.log(i)));
    }

    /// Sets a variable for the later starts of a member.
    pub(crate) fn set(&mut self, i: usize, name: &'static str, value: &str) {
        self.environment[i].push((name, value.into()));
    }

    pub(crate) fn process(&mut self, i: usize) -> &mut Process {
        self.processes[i].as_mut().unwrap()
    }

    /// Ends a process as a crash does.
    pub(crate) fn kill(&mut self, i: usize) {
        self.processes[i] = None;
    }

    /// How much memory a member has, in MiB.
    pub(crate) fn resident_mib(&self, i: usize) -> u64 {
        let id = self.processes[i].as_ref().map_or(0, |process| process.0.id());
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or_else(|| panic!("n{i} has ended\n{}", self.logs())) >> 10
    }

    pub(crate) fn data_dir(&self, i: usize) -> PathBuf {
        self.scratch.0.join(format!("n{i}"))
    }

    fn log(&self, i: usize) -> PathBuf {
        self.scratch.0.join(format!("n{i}.log"))
    }

    /// Everything that a member has logged, in all its runs.
    pub(crate) fn said(&self, i: usize) -> String {
        std::fs::read_to_string(self.log(i)).unwrap_or_default()
    }

    pub(crate) fn logs(&self) -> String {
        (0..self.clients.len()).map(|i| format!("n{i}:\n{}\n", tail(&self.log(i)))).collect()
    }

    /// Writes through one member, as often as it takes.
    pub(crate) async fn put(&self, i: usize, key: &str, value: &str) {
        let until = Instant::now() + PATIENCE;
        let mut kv = KvClient::new(channel(&self.clients[i]));
        let put = pb::PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), value: value.to_owned().into(), ..Default::default() };
        while let Err(status) = kv.put(put.clone()).await {
            assert!(Instant::now() < until, "{status}\n{}", self.logs());
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// The first answer that a member gives from its own state.
    pub(crate) async fn peek(&self, i: usize, key: &str) -> String {
        let until = Instant::now() + PATIENCE;
        let mut kv = KvClient::new(channel(&self.clients[i]));
        let range = pb::RangeRequest { key: Bytes::copy_from_slice(key.as_bytes()), serializable: true, ..Default::default() };
        loop {
            match kv.range(range.clone()).await {
                Ok(answer) => {
                    let found = answer.into_inner().kvs.into_iter().next().map(|kv| kv.value).unwrap_or_default();
                    return String::from_utf8_lossy(&found).into_owned();
                }
                Err(status) => assert!(Instant::now() < until, "{status}\n{}", self.logs()),
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }
}

pub(crate) fn channel(address: &str) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().timeout(CALL_TIME_MAX).connect_lazy()
}

pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}
