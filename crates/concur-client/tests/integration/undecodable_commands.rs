//! A member stops at a command that only another program decodes, and continues once it runs that program.

use concur::typed::Typed;
use concur::{Footprint, Member, System};
use concur_client::typed::{Context, Machine, MachineState, Map, Maps, TypedClient};
use concur_client::{Level, Options};
use concur_testkit::{TIMEOUT, TempDir, free_address};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

#[derive(Default, MachineState)]
struct Register<T> {
    value: Map<(), T>,
}

impl<T: Default + Serialize + DeserializeOwned + 'static> Machine for Register<T> {
    type Command = T;
    type Reply = ();
    type Query = ();
    type Answer = Option<T>;

    fn introduced_in(_: &T) -> u32 {
        1
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add_fields(self);
    }

    fn apply(&mut self, value: T, _: &Context) {
        self.value.insert((), value);
    }

    fn query(&self, (): ()) -> Option<T> {
        self.value.get(&())
    }
}

type Narrow = Register<u8>;
/// It accepts larger commands without a new version.
type Wide = Register<u64>;

#[tokio::test]
async fn member_stops_instead_of_skipping_a_command() {
    let directory = TempDir::new("undecodable");
    let members = ["n1", "n2", "n3"].map(|name| Member::new(name, free_address(), free_address())).to_vec();
    let system = System { members, data_dir: directory.to_path_buf(), ..System::default() };
    let first = system.member("n1").machine::<Wide>("custom").start().await.unwrap();
    let second = system.member("n2").machine::<Wide>("custom").start().await.unwrap();
    let outdated = system.member("n3").machine::<Narrow>("custom").start().await.unwrap();

    // The proposer marks commands only once the group has raised its feature level.
    let handle = first.machine_handle::<Typed<Wide>>("default").unwrap();
    let command = concur_typed::encode_command::<Wide>(&1000);
    let raised_level = async {
        loop {
            let command = command.clone();
            let read = handle.read_with(Level::Strong, Footprint::Everything, TIMEOUT, move |machine| machine.proposal_for(&command));
            if matches!(read.await, Ok((Some(_), _))) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, raised_level).await.unwrap();

    // If the outdated member leads, it may stop before the command has a reply.
    let execution = async {
        while handle.execute(None, command.clone(), Duration::from_secs(5)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, execution).await.unwrap();
    let reason = tokio::time::timeout(TIMEOUT, outdated.stopped()).await.unwrap().to_string();
    assert!(reason.contains("cannot decode a command of version 1"), "{reason}");
    assert!(outdated.stop().await.is_err());

    let upgraded = system.member("n3").machine::<Wide>("custom").start().await.unwrap();
    let client = TypedClient::<Wide>::open(Options { timeout: TIMEOUT, ..Options::in_process(upgraded.endpoint()) }).unwrap();
    assert_eq!(client.query(Level::Strong, &()).await.unwrap().value, Some(1000));
    for member in [first, second, upgraded] {
        member.stop().await.unwrap();
    }
}
