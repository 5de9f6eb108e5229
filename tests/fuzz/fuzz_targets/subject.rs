#![no_main]

// Names of no letters take two bytes there.
holdfast_fuzz::decoder!(holdfast_replicator::fuzzing::subject, 128, 64 << 10);
