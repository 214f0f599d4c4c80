//! `cargo xtask bench regions` and `--distance`: real processes with injected delays between regions.

use crate::bench::suite;
use crate::concur;
use concur_testkit::{CommandExt, TempDir};

#[test]
fn every_level_is_read_in_every_region() {
    // Use the build directory, because the temporary directory may be in memory.
    let report = suite("regions --reads 1").args(["--dir", env!("CARGO_TARGET_TMPDIR")]).json_output();
    let regions = report["regions"].as_array().expect("`regions` is an array");
    assert_eq!(regions.len(), 3);
    for region in regions {
        let reads = region["reads"].as_object().expect("`reads` is an object keyed by level");
        assert_eq!(reads.len(), 6);
        assert!(reads.values().all(|latency| latency["count"].as_u64() > Some(0)), "{region}");
        // Every link is delayed, and Virginia leads: a put travels there, and on to Ireland.
        let path_ms = region["apart_ms"][0].as_f64().unwrap() + 68.0;
        assert!(region["lone_put"]["p50_us"].as_f64() > Some(path_ms * 1e3), "{region}");

        // With local reads, every put also waits for 1.25 leases.
        let paced = &region["paced"];
        assert_eq!(paced["local_reads_ms"], 300, "{region}");
        assert!(paced["put"]["p50_us"].as_f64() > Some((path_ms + 375.0) * 1e3), "{region}");
        assert!(paced["quiet_read"]["count"].as_u64() > Some(0), "{region}");
    }
}

#[test]
fn invalid_distance_flags_are_rejected() {
    let dir = TempDir::new("distance");
    let file = dir.file("system.toml");
    let member = |name: &str, port: u16| format!("[[members]]\nname = \"{name}\"\npeer = \"127.0.0.1:{port}\"\n");
    std::fs::write(&file, [member("n1", 1), member("n2", 2), member("n3", 3)].concat()).expect("the config file is writable");
    for (flags, expected_text) in [
        (&["--name", "n1", "--distance", "n4=80ms"][..], "unknown member `n4`; the members are n1, n2, n3"),
        (&["--distance", "n2=80ms"][..], "specify this node with --name"),
        (&["--name", "n1", "--distance", "n2=2s"][..], "must be at most 1s"),
    ] {
        concur().args(["serve", "--config", &file]).args(flags).assert_fails_with(64, &[expected_text]);
    }
}
