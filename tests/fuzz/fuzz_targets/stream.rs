#![no_main]

// The memory limit (a factor of the input size, plus a base) is above the default because an entry can take as little
// as two bytes in a frame header, but about a hundred in memory. Also, the reader allocates the first part of a frame's
// buffer (about 1 MiB) before the data arrives.
holdfast_fuzz::decoder!(holdfast_replicator::fuzzing::stream, 256, 3 << 20);
