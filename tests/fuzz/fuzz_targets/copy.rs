#![no_main]

// The memory limit is raised because the whole store is in memory, and every two input bytes can stand for a block that
// the source of the resync sends.
holdfast_fuzz::decoder!(holdfast_storage::fuzzing::copy, 8192, 16 << 20);
