#![no_main]

// The memory limit is raised because an effect that is only a tag and lengths takes about forty times its encoded size
// in memory.
holdfast_fuzz::decoder!(holdfast_storage::fuzzing::entry, 64, 64 << 10);
