#![no_main]

// The memory limit is raised for four log segments on a simulated disk, and for the buffer that recovery reads them
// into.
holdfast_fuzz::decoder!(holdfast_storage::fuzzing::log, 1024, 8 << 20);
