//! A hole beside mappings: what the kernel writes back of the same page, from processes that change other bytes of it, must not bring back
//! what was there before.

use std::path::Path;
use std::process::Command;

/// Processes of their own, for one that ends a mapping can't start threads meanwhile. Prints how often old bytes were stored after the hole.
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
