//! Every system in `examples/systems` starts as its header says, and serves a write and a read in each namespace.

use crate::{concur, repository_path};
use concur::System;
use concur_testkit::{CommandExt, Process, TempDir, free_address, wait_for};
use std::path::Path;

fn check_system(file: &Path) {
    let mut text = std::fs::read_to_string(file).unwrap();
    for member in System::from_toml(&text).unwrap().members {
        text = [member.peer, member.client].iter().fold(text, |text, address| text.replace(address, &free_address()));
    }
    let (system, dir) = (System::from_toml(&text).unwrap(), TempDir::new("gallery"));
    std::fs::write(dir.join("system.toml"), text).unwrap();
    let mut serve = concur();
    serve.args(["serve", "--config", "system.toml"]).current_dir(&*dir);
    let mut server = Process::start(&mut serve, &dir.join("log"));
    server.wait_until_ready();

    let (writer, reader) = (&system.members[0].client, &system.members[system.members.len() - 1].client);
    let client = |arguments: &[&str], endpoint: &str| {
        let mut command = concur();
        command.args(arguments).args(["--endpoints", endpoint]);
        command
    };
    let write = |arguments: &[&str]| {
        let describe = || format!("{arguments:?} in {}\n{}", file.display(), server.log());
        wait_for(describe, || client(arguments, writer).output().unwrap().status.success().then_some(()));
    };
    write(&["put", "hello", "world"]);
    for namespace in system.namespaces.iter().map(|namespace| namespace.name.as_str()).chain(["default"]) {
        write(&["put", "key", namespace, "--namespace", namespace]);
        let value = client(&["get", "key", "--namespace", namespace, "--level", "strong"], reader).assert_success();
        assert_eq!(value.split_whitespace().last(), Some(namespace), "{}", file.display());
    }
    server.terminate();
}

#[test]
fn every_example_system_serves_writes_and_reads() {
    let files: Vec<_> = std::fs::read_dir(repository_path("examples/systems")).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(!files.is_empty());
    files.iter().for_each(|file| check_system(file));
}
