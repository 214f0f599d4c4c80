//! Backups in a series, on storage that fails on demand. `tests/deployment/buckets.py` has the real S3 server and `age`.

use super::Fleet;
use super::backup_residency::{MARK, has_mark};
use concur_backup::{BackupSeries, BackupStorage, BackupUpload, DownloadOptions, LocalStorage};
use concur_client::Options;
use concur_client::admin::{Admin, BackupOptions};
use concur_testkit::CommandExt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Error, Read, Result};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering::SeqCst};
use std::time::Duration;

const KEEP_ONE: NonZeroUsize = NonZeroUsize::MIN;
const NO_CUTS: &BTreeSet<String> = &BTreeSet::new();

/// A bucket in Virginia, in which one request fails.
struct FaultyStorage {
    files: LocalStorage,
    requests_before_fault: AtomicIsize,
    loses_response: bool,
}

impl FaultyStorage {
    fn call<T>(&self, request: impl FnOnce() -> Result<T>) -> Result<T> {
        if self.requests_before_fault.fetch_sub(1, SeqCst) != 0 {
            return request();
        }
        drop(self.loses_response.then(request));
        Err(Error::other("injected fault"))
    }
}

impl BackupStorage for FaultyStorage {
    fn put(&self, key: &str, contents: &mut dyn Read) -> Result<Option<String>> {
        self.call(|| self.files.put(key, contents))
    }

    fn create(&self, key: &str, contents: &[u8]) -> Result<()> {
        self.call(|| self.files.create(key, contents))
    }

    fn get(&self, key: &str) -> Result<Box<dyn Read + Send>> {
        self.call(|| self.files.get(key))
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Option<String>>> {
        self.call(|| self.files.list(prefix))
    }

    fn delete(&self, key: &str) -> Result<()> {
        self.call(|| self.files.delete(key))
    }

    fn region(&self) -> Option<&str> {
        Some("us-east-1")
    }
}

/// A node in Frankfurt, and a series in its directory `series`.
fn start() -> (Fleet, Admin, BackupSeries) {
    let mut fleet = Fleet::in_regions("stored-backups", &["frankfurt"], "");
    fleet.cluster.start_and_wait([0]);
    fleet.run("region add virginia");

    let admin = Admin::open(Options { timeout: concur_testkit::TIMEOUT, ..Options::new(fleet.endpoints()) }).unwrap();
    let directory = fleet.cluster.dir().file("series");
    (fleet, admin, BackupSeries::new(&directory, Arc::new(LocalStorage::new(&directory))))
}

fn with_fault(series: &BackupSeries, request: isize, loses_response: bool) -> (BackupSeries, Arc<FaultyStorage>) {
    let files = LocalStorage::new(series.location_of(""));
    let storage = Arc::new(FaultyStorage { files, requests_before_fault: request.into(), loses_response });
    (BackupSeries::new("faulty", storage.clone()), storage)
}

async fn save(admin: &Admin, series: &BackupSeries) -> concur_client::admin::Result<String> {
    let upload = BackupUpload::new(series, "today", &[], &[]).unwrap();
    let name = upload.name().to_owned();
    admin.upload_backup(upload, &BackupOptions { region: Some("frankfurt".into()), ..BackupOptions::default() }).await.map(|_| name)
}

fn edit_json(file: String, edit: impl FnOnce(&mut Value)) {
    let mut value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    edit(&mut value);
    fs::write(file, value.to_string()).unwrap();
}

#[tokio::test]
async fn no_failed_request_confirms_an_incomplete_backup_or_removes_the_last_one() {
    let (fleet, admin, series) = start();
    let mut saved_count = 0;
    for loses_response in [false, true] {
        for request in 0.. {
            save(&admin, &series).await.unwrap();
            let (faulty, storage) = with_fault(&series, request, loses_response);
            let saved = save(&admin, &faulty).await;
            let pruned = saved.as_ref().map(|name| faulty.prune(name, KEEP_ONE, NO_CUTS));
            saved_count += 1 + usize::from(saved.is_ok());

            let backups = series.list().unwrap().backups;
            assert!(!backups.is_empty() && saved.iter().all(|name| series.find(name).is_ok()), "request {request}");
            backups.iter().for_each(|backup| backup.download(&DownloadOptions::default()).unwrap().verify().unwrap());
            fs::remove_dir_all(series.location_of("")).unwrap();

            if storage.requests_before_fault.load(SeqCst) >= 0 {
                assert!(pruned.unwrap().is_ok() && backups.len() == 1 && request > 15, "request {request}");
                break;
            }
        }
    }
    assert_eq!(fleet.run("audit export").matches("backup_saved").count(), saved_count);
}

#[tokio::test]
async fn flawed_and_foreign_backups_displace_no_good_one() {
    let (_fleet, admin, series) = start();
    let good = save(&admin, &series).await.unwrap();
    let disputed = save(&admin, &series).await.unwrap();
    edit_json(series.location_of(&disputed) + "/index.json", |index| index["summary"]["namespaces"][0]["disputed"] = json!(true));
    assert!(series.prune(&disputed, KEEP_ONE, NO_CUTS).unwrap().removed.is_empty());
    let latest = series.find("latest").unwrap();
    assert_eq!((latest.location(), latest.newer_flawed_count), (series.location_of(&good), 1));

    let damaged = save(&admin, &series).await.unwrap();
    fs::write(series.location_of(&damaged) + "/0000-default.snapshot.gz", "").unwrap();
    assert!(series.prune(&damaged, KEEP_ONE, NO_CUTS).unwrap().damaged.len() == 1 && series.find(&good).is_ok());

    // An unfinished backup is removed only when it is old, and only by its own cluster.
    for name in [&disputed, &damaged] {
        fs::remove_file(series.location_of(name) + "/index.json").unwrap();
    }
    edit_json(series.location_of(&disputed) + "/started.json", |marker| marker["time_ms"] = json!(1));
    let (_other_fleet, other_admin, _) = start();
    assert!(series.prune(&save(&other_admin, &series).await.unwrap(), KEEP_ONE, NO_CUTS).unwrap().removed.is_empty());
    assert!(series.find("latest").unwrap_err().to_string().contains("different clusters"));
    assert_eq!(series.prune(&save(&admin, &series).await.unwrap(), KEEP_ONE, NO_CUTS).unwrap().removed.len(), 2);
    assert_eq!(series.list().unwrap().unfinished, [damaged]);
}

#[tokio::test]
async fn commands_obey_residency_and_refuse_damaged_objects() {
    let (fleet, admin, series) = start();
    fleet.run("namespace create orders --replicas 1 --jurisdiction eu");
    fleet.run(&format!("put key {MARK} -n orders"));
    fleet.run("operator add nightly:secret --role backup");
    let error = save(&admin, &with_fault(&series, -1, false).0).await.unwrap_err();
    assert!(error.to_string().contains("the bucket is in us-east-1"), "{error}");

    let (backup, latest) = (series.location_of(&save(&admin, &series).await.unwrap()), series.location_of("latest"));
    assert!(!fs::read_to_string(format!("{backup}/index.json")).unwrap().contains("nightly"));
    assert_eq!(fleet.json(&format!("backup list {}", series.location_of("")))[0]["name"], backup);
    for (region, may_hold) in [("", false), ("virginia", false), ("paris", true), ("paris", true)] {
        let copy = fleet.cluster.dir().file(&format!("copy-{region}"));
        fleet.run(&format!("backup fetch {backup} {copy} --region={region}"));
        assert_eq!(has_mark(copy), may_hold, "{region}");
    }

    let new = Fleet::in_regions("stored-backups", &["paris"], "");
    new.cluster.restore_command(0, &format!("backup restore {latest}")).assert_fails_with(64, &[&backup]);
    new.cluster.restore_command(0, &format!("backup restore {backup} --spool-limit 1KiB")).assert_fails_with(3, &["TMPDIR"]);
    assert!(new.cluster.restore_command(0, &format!("backup restore {backup}")).assert_success().contains("orders: revision 2"));

    let swapped = fs::read(Path::new(&backup).join("0000-default.snapshot.gz")).unwrap();
    for contents in [&swapped[..], &swapped[..20]] {
        fs::write(Path::new(&backup).join("0001-orders.snapshot.gz"), contents).unwrap();
        fleet.command(&format!("restore --all --yes --from {latest}")).assert_fails_with(3, &["orders.snapshot.gz", "damaged"]);
    }
    fleet.command(&format!("restore default --from {latest}")).assert_fails_with(64, &[&backup, "--yes"]);
    let output = fleet.assert_success(&mut fleet.command(&format!("backup verify {latest} --region virginia")));
    assert!(concur_testkit::text(&output.stderr).contains("not checked, because of --region: orders"));
    fleet.run(&format!("restore default --as copy --from {latest}"));
}

#[tokio::test]
async fn plain_backups_are_listed_and_found_as_the_latest() {
    let (fleet, admin, series) = start();
    let (directory, latest) = (series.location_of(""), series.location_of("latest"));
    let save_plain = |value: &str| {
        fleet.retry(&format!("put key {value}"));
        fleet.json(&format!("backup save {directory} --keep 7"))["directory"].as_str().unwrap().to_owned()
    };
    let listed = |field: &str| {
        let rows = fleet.json(&format!("backup list {directory}"));
        Vec::from_iter(rows.as_array().unwrap().iter().map(|row| row[field].as_str().unwrap().to_owned()))
    };
    let (older, newer) = (save_plain("older"), save_plain("newer"));

    assert_eq!(listed("name"), [older.as_str(), newer.as_str()]);
    assert_eq!(listed("state"), ["complete", "complete"]);
    assert_eq!(fleet.json(&format!("backup verify {latest}"))["backups"][0]["name"], newer);
    fleet.run(&format!("restore default --as copy --from {latest}"));
    assert!(fleet.retry("get key -n copy").contains("newer"));
    fleet.command(&format!("backup fetch {latest} unused")).assert_fails_with(64, &[&newer]);

    // Damage must not make an older backup the latest.
    let found = series.find("latest").unwrap();
    found.verify_hashes(None).unwrap();
    let snapshot = Path::new(&newer).join("0000-default.snapshot");
    fs::write(&snapshot, "damaged").unwrap();
    found.verify_hashes(None).unwrap_err();
    fs::remove_file(snapshot).unwrap();
    assert_eq!(listed("state"), ["complete", "damaged: it lacks 0000-default.snapshot"]);
    fleet.command(&format!("backup verify {latest}")).assert_fails_with(3, &["lacks 0000-default.snapshot"]);
    fs::write(Path::new(&newer).join("manifest.json"), "{").unwrap();
    fleet.command(&format!("backup verify {latest}")).assert_fails_with(3, &["manifest.json: the file is damaged"]);

    // A job that has begun to encrypt leaves the plain backups alone.
    let upload = BackupUpload::new(&series, "99990101T000000.000Z", &[], &[]).unwrap();
    let name = upload.name().to_owned();
    admin.upload_backup(upload, &BackupOptions::default()).await.unwrap();
    assert_eq!(series.find("latest").unwrap().location(), series.location_of(&name));
    assert!(series.prune(&name, KEEP_ONE, NO_CUTS).unwrap().removed.is_empty());
    fleet.run(&format!("backup verify {older}"));
}

#[tokio::test]
async fn overlapping_jobs_share_their_cuts_and_keep_the_last_common_one() {
    let (mut fleet, admin, series) = start();
    fleet.run("namespace create orders --replicas 1 --txn-scope shop");
    let (ttl, (faulty, _)) = (Duration::from_secs(600), with_fault(&series, 1, true));
    let (first, second) = tokio::try_join!(admin.share_cuts(&faulty, None, ttl), admin.share_cuts(&series, None, ttl)).unwrap();
    assert_eq!(first, second);

    let save = format!("backup save {} --keep 1 --share-cuts {}", fleet.cluster.dir().file("plain"), series.location_of(""));
    let saved_cut = || fleet.json(&save)["namespaces"][1]["cut"].clone();
    assert_eq!(saved_cut(), first[0].to_string());
    fleet.run(&format!("{save} --region virginia"));
    edit_json(series.location_of("rounds/0"), |round| round["time_ms"] = json!(1));
    assert_ne!(saved_cut(), first[0].to_string());

    // The first round stays until Virginia has saved the second.
    let backup_count = || fs::read_dir(fleet.cluster.dir().file("plain")).unwrap().count();
    assert_eq!(backup_count(), 3);
    assert_eq!(fleet.json(&format!("{save} --region virginia"))["removed"].as_array().unwrap().len(), 1);
    fleet
        .command(&format!("backup verify {}/latest", fleet.cluster.dir().file("plain")))
        .assert_fails_with(3, &["different clusters, regions or keyspaces"]);

    // A cut stays while a slower job is saving it.
    let end_round = |round: u32| edit_json(series.location_of(&format!("rounds/{round}")), |round| round["time_ms"] = json!(1));
    end_round(1);
    admin.share_cuts(&series, Some("virginia"), ttl).await.unwrap();
    let awaited = fleet.json(&save)["directory"].as_str().unwrap().to_owned();
    end_round(2);
    fleet.run(&save);
    assert!(Path::new(&awaited).exists());

    // Each job starts too late for the other's round.
    for (round, flags) in [(3, "--region virginia"), (4, ""), (5, "--region virginia")] {
        end_round(round);
        fleet.run(&format!("{save} {flags}"));
    }
    end_round(6);
    fleet.command(&save).assert_fails_with(1, &["that of virginia keep saving different cuts"]);

    fleet.cluster.kill(0);
    fleet.cluster.start_and_wait([0]);
    fleet.run("put key value -n orders");
    fleet.retry("status");
    fleet.command(&save).assert_fails_with(1, &["its own cuts", "--cut-ttl"]);
    fs::write(series.location_of("rounds/7"), "").unwrap();
    fleet.command(&save).assert_fails_with(1, &["its own cuts", "no older backup is removed"]);
}
