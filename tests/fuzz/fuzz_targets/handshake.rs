#![no_main]

// The base of the memory limit is above the default, because the reader allocates the declared length of a handshake,
// at most 16 KiB, before the data arrives. The node that answers takes about 50 KiB whatever the input is.
holdfast_fuzz::decoder!(holdfast_replicator::fuzzing::handshake, 16, (64 + 16) << 10);
