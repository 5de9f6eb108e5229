#![no_main]

// A whole store in memory, twice, for it may crash: what is written lies there in blocks of 4 KiB, also the first of a few bytes, and
// a MiB of zeros is written by twenty.
holdfast_fuzz::decoder!(holdfast_storage::fuzzing::apply, 1024, 96 << 20);
