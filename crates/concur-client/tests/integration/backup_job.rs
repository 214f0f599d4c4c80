//! `Admin::run_backup`: pruning, shared cuts and the verdict.

use crate::admin::{create_keyspace, start_sole_member};
use concur_backup::{BackupSeries, BackupStorage, BackupUpload, LocalStorage};
use concur_client::admin::{BackupDestination, BackupJob, BackupProblem, BackupToRemove, ErrorKind, Notice};
use concur_client::directory::DirectoryRequest;
use concur_directory::History;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::{Arc, mpsc};

fn series_at(path: &Path) -> BackupSeries {
    BackupSeries::new(path.to_str().unwrap(), Arc::new(LocalStorage::new(path)))
}

fn job_that_keeps_one() -> BackupJob {
    let mut job = BackupJob::default();
    job.keep = NonZeroUsize::new(1);
    job
}

#[tokio::test]
async fn good_backup_replaces_the_older_one_of_its_series() {
    let (cluster, admin) = start_sole_member().await;
    let root = tempfile::tempdir().unwrap();
    let job = job_that_keeps_one();

    let directory = |day: &str| BackupDestination::Directory(root.path().join(format!("concur-backup-{day}")));
    let series = series_at(&root.path().join("uploads"));
    let upload = |day: &str| BackupDestination::Upload(BackupUpload::new(&series, day, &[], &[]).unwrap());
    for [older, newer] in [[directory("1"), directory("2")], [upload("1"), upload("2")]] {
        admin.run_backup(older, &job).await.unwrap().check().unwrap();
        let verdict = admin.run_backup(newer, &job).await.unwrap();
        verdict.check().unwrap();

        let [removed] = &verdict.pruned.removed[..] else { panic!("{:?}", verdict.pruned) };
        assert!(removed.file_name().unwrap().to_str().unwrap().starts_with("concur-backup-1"), "{removed:?}");
    }

    for outside_series in [BackupDestination::Directory(root.path().join("monday")), BackupDestination::Stream(Box::new(std::io::sink()))] {
        assert_eq!(admin.run_backup(outside_series, &job).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
    assert!(!root.path().join("monday").exists());
    cluster.stop().await.unwrap();
}

/// A bucket that says whether it keeps the versions of deleted objects.
struct Bucket {
    objects: LocalStorage,
    has_versioning: bool,
}

impl BackupStorage for Bucket {
    fn put(&self, key: &str, contents: &mut dyn Read) -> io::Result<Option<String>> {
        self.objects.put(key, contents)
    }

    fn create(&self, key: &str, contents: &[u8]) -> io::Result<()> {
        self.objects.create(key, contents)
    }

    fn get(&self, key: &str) -> io::Result<Box<dyn Read + Send>> {
        self.objects.get(key)
    }

    fn list(&self, prefix: &str) -> io::Result<BTreeMap<String, Option<String>>> {
        self.objects.list(prefix)
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        self.objects.delete(key)
    }

    fn has_kept_deleted_versions(&self) -> bool {
        self.has_versioning
    }
}

#[tokio::test]
async fn backup_that_a_bucket_only_hides_is_not_recorded_as_removed() {
    let (cluster, admin) = start_sole_member().await;
    admin.send(DirectoryRequest::add_region("paris", Vec::new())).await.unwrap();

    for (has_versioning, removed_count) in [(true, 0), (false, 2)] {
        let root = tempfile::tempdir().unwrap();
        let series = BackupSeries::new("bucket", Arc::new(Bucket { objects: LocalStorage::new(root.path()), has_versioning }));
        let mut last_name = String::new();
        for day in ["1", "2"] {
            let upload = BackupUpload::new(&series, day, &[], &[]).unwrap();
            last_name = upload.name().to_owned();
            admin.run_backup(BackupDestination::Upload(upload), &job_that_keeps_one()).await.unwrap().check().unwrap();
        }
        admin.remove_backup(BackupToRemove::open_in_series(&series, &last_name).unwrap()).await.unwrap();

        let (entries, _) = admin.audit_entries().await.unwrap();
        assert_eq!(History::replay(entries).removed_backups.len(), removed_count, "with versioning: {has_versioning}");
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn job_says_when_it_joins_an_earlier_cut() {
    let (cluster, admin) = start_sole_member().await;
    create_keyspace(&admin).await;
    let (sender, notes) = mpsc::channel();
    let admin = admin.with_listener(move |notice| {
        if let Notice::Note(message) = notice {
            sender.send(message.to_owned()).unwrap();
        }
    });

    let root = tempfile::tempdir().unwrap();
    let mut job = BackupJob::default();
    job.share_cuts = Some(series_at(&root.path().join("cuts")));
    for (name, joins) in [("first", false), ("second", true)] {
        admin.run_backup(BackupDestination::Directory(root.path().join(name)), &job).await.unwrap().check().unwrap();
        assert_eq!(notes.try_iter().any(|note| note.contains("without later writes")), joins, "{name}");
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn job_that_cannot_share_cuts_saves_its_own_and_prunes_nothing() {
    let (cluster, admin) = start_sole_member().await;
    create_keyspace(&admin).await;
    let root = tempfile::tempdir().unwrap();
    let directory = |day: &str| BackupDestination::Directory(root.path().join(format!("concur-backup-{day}")));

    let mut job = job_that_keeps_one();
    job.share_cuts = Some(series_at(&root.path().join("cuts")));
    admin.run_backup(directory("1"), &job).await.unwrap().check().unwrap();

    std::fs::write(root.path().join("file"), "").unwrap();
    job.share_cuts = Some(series_at(&root.path().join("file/cuts")));
    let verdict = admin.run_backup(directory("2"), &job).await.unwrap();
    assert!(matches!(verdict.problems[..], [BackupProblem::CutsNotShared(_)]), "{:?}", verdict.problems);
    assert!(verdict.check().unwrap_err().downcast_ref::<BackupProblem>().is_some());
    assert_eq!(verdict.manifest.namespaces.iter().filter(|entry| entry.cut.is_some()).count(), 2);
    assert!(root.path().join("concur-backup-1").exists());
    cluster.stop().await.unwrap();
}
