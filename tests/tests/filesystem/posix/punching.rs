//! Punches a hole in a page while other processes change other bytes of that page through mappings. The kernel's
//! writeback of the page must not bring the old bytes back into the hole.

use std::path::Path;
use std::process::Command;

/// The test script, which prints how often it found old bytes in the hole. It uses separate processes, because a
/// process cannot start threads while it is blocked in `munmap`.
const PUNCH: &str = r"
import ctypes, mmap, os, sys, time
fallocate = ctypes.CDLL(None, use_errno=True).fallocate
fallocate.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_long, ctypes.c_long]
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 4096)
stored = os.open(sys.argv[1], os.O_RDONLY | os.O_DIRECT)
neighbours = []
for own in range(3):
    neighbours.append(os.fork())
    if neighbours[-1] == 0:
        while True:
            page = mmap.mmap(file, 4096)
            page[3000 + own] = (page[3000 + own] + 1) % 256
            page.close()
found, end = 0, time.monotonic() + 4
while time.monotonic() < end:
    os.pwrite(file, b'x' * 700, 700)
    if fallocate(file, 3, 700, 700) != 0:
        sys.exit('fallocate: ' + os.strerror(ctypes.get_errno()))
    found += any(os.pread(file, 700, 700)) or any(os.pread(stored, 700, 700))
for neighbour in neighbours:
    os.kill(neighbour, 9)
    os.wait()
print(found)
";

pub(crate) fn punching(dir: &Path) {
    let punched = Command::new("/usr/bin/python3")
        .args(["-c", PUNCH])
        .arg(dir.join("file"))
        .output()
        .unwrap();
    let said = [punched.stdout, punched.stderr].concat();
    assert_eq!(String::from_utf8_lossy(&said), "0\n", "holes with old bytes in them");
}
