#![no_main]

// An effect of no bytes but its tag and lengths takes some forty times as much in memory.
holdfast_fuzz::decoder!(holdfast_storage::fuzzing::entry, 64, 64 << 10);
