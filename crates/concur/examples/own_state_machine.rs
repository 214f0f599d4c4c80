//! Replicates a byte-level state machine across three processes over TCP: an allocator of unique IDs. Each process reserves a block of IDs.
//!
//! cargo run -p concur --example own_state_machine
//!
//! Without arguments, the example spawns three copies of itself. With a name, it runs that member.

use bytes::Bytes;
use concur::{ApplyContext, Corrupt, Footprint, Handle, Level, Member, Session, StateMachine, System};
use std::io::Read;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

type BoxError = Box<dyn std::error::Error>;

/// Each member's name and the number of IDs that it reserves.
const MEMBERS: [(&str, u64); 3] = [("n1", 1), ("n2", 10), ("n3", 100)];
const TIMEOUT: Duration = Duration::from_secs(60);

/// Hands out each ID once. A command is the number of IDs to reserve, as a little-endian `u64`.
#[derive(Debug, Default)]
struct IdAllocator {
    next_id: u64,
}

impl StateMachine for IdAllocator {
    /// Returns the read/write set of a command. `Everything` orders the command against all others.
    fn footprint(&self, _command: &[u8]) -> Footprint {
        Footprint::Everything
    }

    /// Must be deterministic: no clocks, no random numbers, no iteration in hash order.
    fn apply(&mut self, command: &Bytes, _context: &ApplyContext) -> Bytes {
        // A bad command gets an empty reply: a panic here would stop every member.
        let count = command[..].try_into().ok().map(u64::from_le_bytes);
        let Some(end) = count.and_then(|count| self.next_id.checked_add(count)) else { return Bytes::new() };
        let first_id = std::mem::replace(&mut self.next_id, end);
        Bytes::copy_from_slice(&first_id.to_le_bytes())
    }

    fn query(&self, _query: &[u8]) -> Bytes {
        Bytes::copy_from_slice(&self.next_id.to_le_bytes())
    }

    /// Returns the whole state as key-value entries, for checkpoints and for snapshots sent to other members.
    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(std::iter::once((Bytes::from_static(b"next_id"), self.query(&[]))))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.next_id = 0;
        for (_, value) in entries {
            let bytes = value[..].try_into().map_err(|_| Corrupt::new("the next ID must be 8 bytes long"))?;
            self.next_id = u64::from_le_bytes(bytes);
        }
        Ok(())
    }

    /// Makes the members compare their digests, to detect divergence.
    fn digest_version(&self) -> Option<u32> {
        Some(1)
    }

    /// Must be equal for equal states.
    fn digest(&self) -> u64 {
        self.next_id
    }
}

fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [] => spawn_members(),
        [name, directory, peers @ ..] => {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run_member(name, directory, peers))
        }
        _ => Err("usage: own_state_machine [NAME DIRECTORY PEER PEER PEER]".into()),
    }
}

/// Runs one member: reserves its block, then waits until all members have reserved theirs.
async fn run_member(name: &str, directory: &str, peers: &[String]) -> Result<(), BoxError> {
    let members = MEMBERS.iter().zip(peers).map(|((name, _), peer)| Member::new(*name, peer.clone(), String::new())).collect();
    let namespaces = vec![concur::Namespace::machine("ids", "allocator")];
    let system = System { members, namespaces, data_dir: directory.into(), ..System::default() };
    let member = system.member(name).byte_machine("allocator", |_| IdAllocator::default()).start().await?;
    member.ready().await?;
    let handle = member.machine_handle("ids").ok_or("this member is not a voter")?;

    let count = MEMBERS.iter().find(|(member, _)| *member == name).ok_or("the name must be n1, n2 or n3")?.1;
    let first_id = reserve(&handle, count).await?;
    let total_count = MEMBERS.iter().map(|(_, count)| count).sum::<u64>();
    loop {
        let (next_id, stamp) = handle.read_with(Level::Strong, Footprint::Everything, TIMEOUT, |ids: &IdAllocator| ids.next_id).await?;
        if next_id == total_count {
            println!("{name}: reserved {:?} of {next_id} IDs, after {} decisions", first_id..first_id + count, stamp.position);
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // The other members may still need this one for a quorum, so it runs until the parent closes its standard input.
    tokio::task::spawn_blocking(|| std::io::stdin().read(&mut [0])).await??;
    member.stop().await?;
    Ok(())
}

/// Reserves a block exactly once, retrying through a session. Returns its first ID.
async fn reserve(handle: &Handle<IdAllocator>, count: u64) -> Result<u64, BoxError> {
    let mut session = Session::open(handle, TIMEOUT).await?;
    let mut reply = session.execute(handle, Bytes::copy_from_slice(&count.to_le_bytes()), Duration::from_secs(5)).await;
    while let Err(concur::Refused::Unknown | concur::Refused::Expired | concur::Refused::Busy) = reply {
        reply = session.retry(handle, Duration::from_secs(5)).await;
    }
    Ok(u64::from_le_bytes(reply?.body[..].try_into().map_err(|_| "the IDs are exhausted")?))
}

/// Spawns the three processes, waits until each has printed its block, and stops them.
fn spawn_members() -> Result<(), BoxError> {
    let directory = tempfile::tempdir()?;
    // Bind all listeners at once, so that the free ports are distinct.
    let listeners: Vec<TcpListener> = MEMBERS.iter().map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let peers: Vec<String> = listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect::<std::io::Result<_>>()?;
    drop(listeners);
    let spawn_member = |(name, _): &(&str, u64)| {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(name).arg(directory.path()).args(&peers).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()
    };
    let mut processes: Vec<Child> = MEMBERS.iter().map(spawn_member).collect::<Result<_, _>>()?;
    for process in &mut processes {
        let mut stdout = std::io::BufReader::new(process.stdout.take().ok_or("the member's standard output is not piped")?);
        let mut line = String::new();
        std::io::BufRead::read_line(&mut stdout, &mut line)?;
        print!("{line}");
    }
    // Closing standard input lets a member stop.
    processes.iter_mut().for_each(|process| drop(process.stdin.take()));
    let exit_successes: Vec<bool> = processes.iter_mut().map(|process| Ok(process.wait()?.success())).collect::<std::io::Result<_>>()?;
    if exit_successes.contains(&false) { Err("a member exited with an error".into()) } else { Ok(()) }
}
