//! The commands of bpf(2) that the gate needs: creating its map, and loading, attaching and inspecting its programs.
//!
//! Each command takes a `union bpf_attr` of linux/bpf.h, which `Fields` builds from byte offsets. The comments name the
//! fields at those offsets, in the order in which the code sets them.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::ptr::NonNull;

use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use super::program::{Direction, Shared};

/// The name of the programs and the map, as `bpftool` shows it. It is how an agent recognises its predecessor's gate.
const NAME: &[u8; 16] = b"holdfast_vip\0\0\0\0";

const MAP_CREATE: u32 = 0;
const MAP_LOOKUP_ELEM: u32 = 1;
const PROG_LOAD: u32 = 5;
const PROG_ATTACH: u32 = 8;
const PROG_DETACH: u32 = 9;
const PROG_TEST_RUN: u32 = 10;
const PROG_GET_FD_BY_ID: u32 = 13;
const MAP_GET_FD_BY_ID: u32 = 14;
const OBJ_GET_INFO_BY_FD: u32 = 15;
const PROG_QUERY: u32 = 16;

const MAP_TYPE_ARRAY: u32 = 2;
const PROG_TYPE_SCHED_CLS: u32 = 3;
const TCX_INGRESS: u32 = 46;
const TCX_EGRESS: u32 = 47;
const F_REPLACE: u32 = 1 << 2;
const F_BEFORE: u32 = 1 << 3;
const F_MMAPABLE: u32 = 1 << 10;
/// The kernel attaches at most this many programs to one hook.
const ATTACHED_MAX: usize = 64;

/// The bytes of a command's argument, or of a `struct bpf_prog_info` or `struct bpf_map_info`. The kernel requires the
/// unused fields to be zero.
#[repr(C, align(8))]
struct Fields([u8; 128]);

impl Fields {
    fn new() -> Self {
        Self([0; 128])
    }

    /// Sets the field at the byte offset `at`. `word`, `fd` and `pointer` do the same for their types.
    fn bytes(mut self, at: usize, bytes: &[u8]) -> Self {
        self.0[at..at + bytes.len()].copy_from_slice(bytes);
        self
    }

    fn word(self, at: usize, value: u32) -> Self {
        self.bytes(at, &value.to_ne_bytes())
    }

    fn fd(self, at: usize, fd: &OwnedFd) -> Self {
        self.bytes(at, &fd.as_raw_fd().to_ne_bytes())
    }

    fn pointer<T>(self, at: usize, pointer: *const T) -> Self {
        self.bytes(at, &(pointer.expose_provenance() as u64).to_ne_bytes())
    }

    fn read(&self, at: usize) -> u32 {
        u32::from_ne_bytes([self.0[at], self.0[at + 1], self.0[at + 2], self.0[at + 3]])
    }

    /// # Safety
    /// Each pointer in the fields must be valid for what the command reads or writes through it.
    unsafe fn run(&mut self, command: u32) -> io::Result<RawFd> {
        // SAFETY: the fields have the given size, and the caller vouches for the pointers in them.
        let result = unsafe { libc::syscall(libc::SYS_bpf, command, self.0.as_mut_ptr(), self.0.len()) };
        if result < 0 {
            Err(io::Error::last_os_error())
        } else {
            Ok(result as RawFd)
        }
    }

    /// # Safety
    /// The conditions of `run` apply, and the command must return a new file descriptor.
    unsafe fn open(mut self, command: u32) -> io::Result<OwnedFd> {
        // SAFETY: the caller vouches for the pointers, and nothing else owns the new descriptor.
        unsafe { Ok(OwnedFd::from_raw_fd(self.run(command)?)) }
    }
}

/// A map with one value. It is mapped into memory, so an update is atomic and needs no system call.
pub(super) struct Map {
    fd: OwnedFd,
    value: NonNull<Shared>,
}

impl Map {
    pub(super) fn create() -> io::Result<Self> {
        let size = size_of::<Shared>();
        // map_type, key_size, value_size and max_entries, and below map_flags and map_name.
        let fields = Fields::new()
            .word(0, MAP_TYPE_ARRAY)
            .word(4, 4)
            .word(8, size as u32)
            .word(12, 1);
        // SAFETY: there is no pointer in the fields.
        let fd = unsafe { fields.word(16, F_MMAPABLE).bytes(28, NAME).open(MAP_CREATE) }?;
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, so no other mapping is replaced.
        let value = unsafe { mmap(std::ptr::null_mut(), size, access, MapFlags::SHARED, &fd, 0) }?;
        let value = NonNull::new(value.cast()).ok_or(io::ErrorKind::AddrNotAvailable)?;
        Ok(Self { fd, value })
    }

    pub(super) fn fd(&self) -> RawFd {
        self.fd.as_raw_fd()
    }

    pub(super) fn shared(&self) -> &Shared {
        // SAFETY: the mapping is aligned, lasts as long as `self`, and consists of atomics.
        unsafe { self.value.as_ref() }
    }
}

impl Drop for Map {
    fn drop(&mut self) {
        // SAFETY: this is the mapping that `create` made, and no reference to it is left.
        let _ = unsafe { munmap(self.value.as_ptr().cast(), size_of::<Shared>()) };
    }
}

/// One direction of one interface. A program that is attached here stays when its process ends, and belongs neither to
/// a qdisc nor to the firewall.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Hook {
    pub(super) interface: u32,
    pub(super) direction: Direction,
}

impl Hook {
    fn attach_type(self) -> u32 {
        match self.direction {
            Direction::Ingress => TCX_INGRESS,
            Direction::Egress => TCX_EGRESS,
        }
    }

    /// Returns the ids of the attached programs, in the order in which they run.
    pub(super) fn attached(self) -> io::Result<Vec<u32>> {
        let mut ids = vec![0; ATTACHED_MAX];
        // target_ifindex, attach_type, prog_ids and count. The kernel replaces the count with the number of programs.
        let fields = Fields::new().word(0, self.interface).word(4, self.attach_type());
        let mut fields = fields.pointer(16, ids.as_mut_ptr()).word(24, ATTACHED_MAX as u32);
        // SAFETY: `ids` has room for as many ids as the fields state.
        match unsafe { fields.run(PROG_QUERY) } {
            Ok(_) => ids.truncate(fields.read(24) as usize),
            Err(error) if error.kind() == io::ErrorKind::NotFound => ids.clear(),
            Err(error) => return Err(error),
        }
        Ok(ids)
    }

    /// Returns the gate's program on this hook, whether this agent or an earlier one has attached it.
    pub(super) fn gate(self) -> io::Result<Option<Program>> {
        let mut programs = self.attached()?.into_iter().filter_map(|id| Program::by_id(id).ok());
        Ok(programs.find(|program| program.is_gate))
    }

    /// Replaces `old` atomically, or attaches the program before all others.
    pub(super) fn attach(self, program: &Program, old: Option<&Program>) -> io::Result<()> {
        // attach_flags and replace_bpf_fd.
        let mut fields = match old {
            Some(old) => self.fields(program).word(12, F_REPLACE).fd(16, &old.fd),
            None => self.fields(program).word(12, F_BEFORE),
        };
        // SAFETY: there is no pointer in the fields.
        unsafe { fields.run(PROG_ATTACH) }.map(drop)
    }

    pub(super) fn detach(self, program: &Program) -> io::Result<()> {
        // SAFETY: there is no pointer in the fields.
        unsafe { self.fields(program).run(PROG_DETACH) }.map(drop)
    }

    /// Returns the fields that attaching and detaching share: target_ifindex, attach_bpf_fd and attach_type.
    fn fields(self, program: &Program) -> Fields {
        Fields::new()
            .word(0, self.interface)
            .fd(4, &program.fd)
            .word(8, self.attach_type())
    }
}

/// A BPF program that is loaded in the kernel.
pub(super) struct Program {
    fd: OwnedFd,
    pub(super) id: u32,
    /// The program has the name `NAME`.
    is_gate: bool,
    /// The id of the program's first map.
    map_id: u32,
}

impl Program {
    pub(super) fn load(code: &[[u8; 8]]) -> io::Result<Self> {
        // prog_type, insn_cnt, insns, license and prog_name.
        let fields = Fields::new().word(0, PROG_TYPE_SCHED_CLS).word(4, code.len() as u32);
        let fields = fields
            .pointer(8, code.as_ptr())
            .pointer(16, c"Apache-2.0".as_ptr())
            .bytes(48, NAME);
        // SAFETY: the code has the stated length, and the licence is a C string.
        Self::from_fd(unsafe { fields.open(PROG_LOAD) }?)
    }

    fn by_id(id: u32) -> io::Result<Self> {
        // SAFETY: there is no pointer in the fields.
        Self::from_fd(unsafe { Fields::new().word(0, id).open(PROG_GET_FD_BY_ID) }?)
    }

    /// Asks the kernel for the id, the name and the map of an open program.
    fn from_fd(fd: OwnedFd) -> io::Result<Self> {
        let mut map_id = 0_u32;
        // nr_map_ids and map_ids of `bpf_prog_info`, in which the kernel returns the id at 4 and the name at 64.
        let mut info = Fields::new().word(52, 1).pointer(56, &raw mut map_id);
        // bpf_fd, info_len and info.
        let fields = Fields::new().fd(0, &fd).word(4, info.0.len() as u32);
        // SAFETY: `info` has the stated size, and `map_id` has room for the one id that it asks for.
        unsafe { fields.pointer(8, &raw mut info).run(OBJ_GET_INFO_BY_FD) }?;
        Ok(Self {
            fd,
            id: info.read(4),
            is_gate: info.0[64..80] == *NAME,
            map_id,
        })
    }

    /// Returns the end of the lease that an earlier agent has left in this program's map.
    pub(super) fn lease_end(&self) -> io::Result<u64> {
        // SAFETY: there is no pointer in the fields.
        let map = unsafe { Fields::new().word(0, self.map_id).open(MAP_GET_FD_BY_ID) }?;

        // Another release may have created the map, so ask for its layout before reading it. `bpf_map_info` has the
        // type at 0, key_size at 8 and value_size at 12.
        let mut info = Fields::new();
        let fields = Fields::new().fd(0, &map).word(4, 20);
        // SAFETY: `info` is larger than the 20 bytes that are asked for, which include the sizes of a key and a value.
        unsafe { fields.pointer(8, &raw mut info).run(OBJ_GET_INFO_BY_FD) }?;
        if (info.read(0), info.read(8)) != (MAP_TYPE_ARRAY, 4) {
            return Err(io::ErrorKind::InvalidData.into());
        }

        // Look up the only entry with map_fd, key and value. Every release keeps the end of the lease in its first
        // eight bytes.
        let key = 0_u32;
        let mut value = vec![0_u64; info.read(12) as usize / 8 + 1];
        let fields = Fields::new().fd(0, &map).pointer(8, &raw const key);
        // SAFETY: the key and the value are at least as large as the map's.
        unsafe { fields.pointer(16, value.as_mut_ptr()).run(MAP_LOOKUP_ELEM) }?;
        Ok(value[0])
    }

    /// Returns the verdict for an Ethernet frame, without sending it.
    pub(super) fn verdict(&self, frame: &[u8]) -> io::Result<i32> {
        // prog_fd, data_size_in and data_in. The kernel returns the verdict in retval, at 4.
        let mut fields = Fields::new()
            .fd(0, &self.fd)
            .word(8, frame.len() as u32)
            .pointer(16, frame.as_ptr());
        // SAFETY: the frame has the stated length.
        unsafe { fields.run(PROG_TEST_RUN) }?;
        Ok(fields.read(4).cast_signed())
    }
}
