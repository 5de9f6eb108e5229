#![no_main]

// Many short names, each a piece of memory of its own.
holdfast_fuzz::decoder!(holdfast_storage::fuzzing::records, 48, 64 << 10);
