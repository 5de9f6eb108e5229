use crate::fixture::{directory, errno, open_directory};
use holdfast_fuse_mount::Mounted;
use parking_lot::Mutex;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

struct Standby {
    point: PathBuf,
    mounted: Option<Mounted>,
    _directory: tempfile::TempDir,
}

impl Drop for Standby {
    fn drop(&mut self) {
        drop(self.mounted.take());
        open_directory(&self.point);
    }
}

#[test]
fn a_standby_says_where_the_data_are_and_nothing_else() {
    let notice = Arc::new(Mutex::new("not active here; active is n2".to_owned()));
    let said = Arc::clone(&notice);
    let directory = directory();
    let point = directory.path().join("mnt");
    let store = directory.path().join("store");
    let mounted = Mounted::standby(&point, &store, Arc::new(move || said.lock().clone())).unwrap();
    let standby = Standby {
        point,
        mounted: Some(mounted),
        _directory: directory,
    };
    let file = standby.point.join("NOT-ACTIVE-HERE");

    let listed: Vec<_> = fs::read_dir(&standby.point)
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert_eq!(listed, ["NOT-ACTIVE-HERE"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), "not active here; active is n2\n");
    "not active here; the active node is not known since 12:03:07".clone_into(&mut notice.lock());
    assert!(fs::read_to_string(&file).unwrap().ends_with("since 12:03:07\n"));

    let space = rustix::fs::statvfs(&standby.point).unwrap();
    assert!(
        0 < space.f_bavail && space.f_bavail <= space.f_blocks,
        "monitoring sees a full disk"
    );
    assert_eq!(
        space.f_blocks,
        rustix::fs::statvfs(store.parent().unwrap()).unwrap().f_blocks
    );

    assert!(
        !space.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY),
        "monitoring sees a broken disk"
    );

    let mode = fs::metadata(&standby.point).unwrap().permissions();
    assert_eq!(errno(fs::set_permissions(&standby.point, mode)), libc::EROFS);
    assert_eq!(errno(fs::write(standby.point.join("new"), "x")), libc::EAGAIN);
    assert_eq!(errno(fs::rename(&file, standby.point.join("new"))), libc::EAGAIN);
    assert_eq!(errno(fs::metadata(standby.point.join("postgresql"))), libc::EAGAIN);
    assert_eq!(errno(fs::write(&file, "x")), libc::EROFS);
    assert_eq!(errno(fs::remove_file(&file)), libc::EROFS);
    assert_eq!(errno(fs::create_dir(standby.point.join("postgresql"))), libc::EAGAIN);
}
