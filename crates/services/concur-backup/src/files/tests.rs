use super::staging::MARKER_NAME;
use super::*;
use concur_testkit::TempDir;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, chown, symlink};

#[test]
fn overlapping_files_stay_whole_and_keep_links_and_owners() {
    let dir = TempDir::new("saved-files");
    let (link, target) = (dir.join("link"), dir.join("target"));
    symlink("target", &link).unwrap();
    write_report(&link, "old").unwrap();
    // Only root can give the file away.
    let _ = chown(&target, Some(1234), None);
    let owner = target.metadata().unwrap().uid();

    let [slow, fast, refused] = [b"slow", b"fast", b"late"].map(|text| PendingFile::with_contents(&link, Access::Private, text).unwrap());
    fast.commit().unwrap();
    assert_eq!(refused.commit_new().unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert_eq!(fs::read(&target).unwrap(), b"fast");
    slow.commit().unwrap();
    assert_eq!(fs::read(&target).unwrap(), b"slow");

    write_report(&link, "report").unwrap();
    let metadata = target.metadata().unwrap();
    assert_eq!((metadata.uid(), metadata.mode() & 0o777, dir.read_dir().unwrap().count()), (owner, 0o600, 2));
}

#[test]
fn only_the_first_complete_directory_is_published() {
    let dir = TempDir::new("saved-files");
    let _ = chown(&*dir, Some(1234), None);
    let path = dir.join("out");
    let [incomplete, first, second] = ["a", "b", "c"].map(|name| {
        let pending = PendingDirectory::create(&path, Access::Server).unwrap();
        PendingFile::create(&pending.temporary_path().join(name), Access::Server).unwrap().commit().unwrap();
        pending
    });

    assert_eq!(incomplete.commit(&["a", "removed"]).unwrap_err().kind(), ErrorKind::NotFound);
    first.commit(&["b"]).unwrap();
    assert_eq!(second.commit(&["c"]).unwrap_err().kind(), ErrorKind::DirectoryNotEmpty);
    assert_eq!(path.join("b").metadata().unwrap().uid(), dir.metadata().unwrap().uid());
}

#[test]
fn another_machines_files_are_removed_only_after_a_week() {
    let dir = TempDir::new("saved-files");
    let unmarked = dir.join(".concur-partial-notes");
    fs::create_dir(&unmarked).unwrap();
    let remote = PendingFile::create(&dir.join("file"), Access::Private).unwrap();
    let marker = remote.temporary_path().with_file_name(MARKER_NAME);
    fs::remove_file(&marker).and_then(|()| fs::write(&marker, "another boot")).unwrap();

    write_report(&dir.join("file"), "").unwrap();
    assert!(remote.temporary_path().exists());

    File::open(&marker).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    write_report(&dir.join("file"), "").unwrap();
    assert!(remote.commit().is_err() && unmarked.exists());
}

#[test]
fn name_is_taken_while_it_is_reserved_or_in_use() {
    let dir = TempDir::new("reserved-names");
    let path = dir.join("series/backup");
    let refusal = |path| StagingArea::reserve_name(path).unwrap_err().kind();

    let reservation = StagingArea::reserve_name(&path).unwrap();
    assert_eq!(refusal(&path), ErrorKind::AlreadyExists);
    StagingArea::reserve_name(&dir.join("series/next")).unwrap();

    fs::write(&path, "").unwrap();
    drop(reservation);
    assert_eq!(refusal(&path), ErrorKind::AlreadyExists);
    assert_eq!(dir.join("series").read_dir().unwrap().count(), 1);

    let below_a_file = path.join("backup");
    assert_ne!(refusal(&below_a_file), ErrorKind::AlreadyExists);
}
