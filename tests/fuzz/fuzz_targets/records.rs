#![no_main]

// The memory limit is raised because a record can hold many short names, each in its own allocation.
holdfast_fuzz::decoder!(holdfast_storage::fuzzing::records, 48, 64 << 10);
