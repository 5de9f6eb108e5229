#![no_main]

// The base of the memory limit is raised because the first time that is formatted makes jiff list the system's time
// zones, which takes about 120 KiB whatever the input is.
holdfast_fuzz::decoder!(holdfast::fuzzing::notes, 16, 512 << 10);
