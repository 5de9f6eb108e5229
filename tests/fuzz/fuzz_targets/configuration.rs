#![no_main]

// The memory limit is raised because the parsed document, with the positions of all keys, is held in several copies.
holdfast_fuzz::decoder!(holdfast_config::fuzzing::configuration, 1024, 256 << 10);
