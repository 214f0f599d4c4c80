//! `concur bench regions`: real processes, as far apart as their regions.

use crate::concur;
use concur_testkit::{CommandExt, TempDir};

#[test]
fn every_level_is_read_in_every_region() {
    // On the build's disk, because the temporary directory may be in memory.
    let report = concur().args(["bench", "regions", "--reads", "1", "--dir", env!("CARGO_TARGET_TMPDIR")]).json();
    let regions = report["regions"].as_array().expect("there are some");
    assert_eq!(regions.len(), 3);
    for region in regions {
        let reads = region["reads"].as_object().expect("by level");
        assert_eq!(reads.len(), 6);
        assert!(reads.values().all(|latency| latency["count"].as_u64() > Some(0)), "{region}");
        // Nothing is decided sooner than the nearest other region can answer.
        assert!(region["put"]["p50_us"].as_f64() > Some(60_000.0), "{region}");
    }
}

#[test]
fn distance_is_refused_where_nobody_would_notice_it() {
    let dir = TempDir::new("distance");
    let file = dir.file("system.toml");
    let member = |name: &str, port: u16| format!("[[members]]\nname = \"{name}\"\npeer = \"127.0.0.1:{port}\"\n");
    std::fs::write(&file, [member("n1", 1), member("n2", 2), member("n3", 3)].concat()).expect("a file");
    for (flags, said) in [
        (&["--name", "n1", "--distance", "n4=80ms"][..], "no member is called `n4`; there are n1, n2, n3"),
        (&["--distance", "n2=80ms"][..], "Name it with --name"),
        (&["--name", "n1", "--distance", "n2=2s"][..], "farther than a second"),
    ] {
        concur().args(["serve", "--config", &file]).args(flags).refused(64, &[said]);
    }
}
