#![no_main]

// Names of no letters take two bytes there.
holdfast_fuzz::decoder!(holdfast_config::fuzzing::certificate, 128, 64 << 10);
