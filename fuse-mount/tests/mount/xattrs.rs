use crate::fixture::{Fixture, errno};
use rustix::fs::{XattrFlags, getxattr, listxattr, removexattr, setxattr};
use std::ffi::{CStr, CString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

#[test]
fn extended_attributes_are_set_listed_and_removed() {
    let fs = Fixture::new();
    let path = fs.path("a");
    fs::write(&path, "x").unwrap();
    let set = |name: &str, value: &[u8], flags| setxattr(&path, name, value, flags);
    set("user.one", b"1", XattrFlags::empty()).unwrap();
    set("user.two", b"22", XattrFlags::CREATE).unwrap();
    assert_eq!(errno(set("user.two", b"3", XattrFlags::CREATE)), libc::EEXIST);
    assert_eq!(errno(set("user.three", b"3", XattrFlags::REPLACE)), libc::ENODATA);
    set("trusted.four", b"4", XattrFlags::empty()).unwrap();

    let mut value = [0_u8; 64];
    assert_eq!(getxattr(&path, "user.two", &mut value).unwrap(), 2);
    assert_eq!(&value[..2], b"22");
    assert_eq!(size_of_value(&path, c"user.two"), 2);
    assert_eq!(errno(getxattr(&path, "user.two", &mut [0_u8; 1])), libc::ERANGE);
    assert_eq!(errno(getxattr(&path, "user.none", &mut value)), libc::ENODATA);

    // After this error, `ls -l` stops asking for the label of each file.
    assert_eq!(errno(getxattr(&path, "security.selinux", &mut value)), libc::EOPNOTSUPP);

    let len = listxattr(&path, &mut value).unwrap();
    assert_eq!(&value[..len], b"trusted.four\0user.one\0user.two\0");
    assert_eq!(errno(listxattr(&path, &mut [0_u8; 3])), libc::ERANGE);

    removexattr(&path, "user.one").unwrap();
    assert_eq!(errno(removexattr(&path, "user.one")), libc::ENODATA);
    assert_eq!(errno(set("user.big", &[0; 65536], XattrFlags::empty())), libc::E2BIG);
}

/// Asks how large a buffer is needed.
fn size_of_value(path: &Path, name: &CStr) -> isize {
    let path = CString::new(path.as_os_str().as_bytes()).unwrap();
    // SAFETY: Both strings are NUL-terminated. With a buffer size of 0, the call writes nothing.
    unsafe { libc::getxattr(path.as_ptr(), name.as_ptr(), std::ptr::null_mut(), 0) }
}

#[test]
fn file_capabilities_are_refused_and_acls_kept() {
    let fs = Fixture::new();
    let path = fs.path("a");
    fs::write(&path, "x").unwrap();
    let set = |name: &str, value: &[u8]| setxattr(&path, name, value, XattrFlags::empty());
    // An ACL in format version 2 that lets the owner, the group and others read. A plain mode can express that, so no
    // ACL is stored.
    let acl = [
        2, 0, 0, 0, 1, 0, 4, 0, 255, 255, 255, 255, 4, 0, 4, 0, 255, 255, 255, 255, 32, 0, 4, 0, 255, 255, 255, 255,
    ];
    set("system.posix_acl_access", &acl).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, 0o444);
    let get = getxattr(&path, "system.posix_acl_access", &mut [0_u8; 64]);
    assert_eq!(errno(get), libc::ENODATA);
    let capability = [0, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(errno(set("security.capability", &capability)), libc::EOPNOTSUPP);
}
