#![no_main]

// The memory limit is raised because the whole store is in memory, in two copies so that a crash can be simulated. Even
// a write of a few bytes takes a 4 KiB block, and twenty input bytes can write 1 MiB of zeros.
holdfast_fuzz::decoder!(holdfast_storage::fuzzing::apply, 1024, 96 << 20);
