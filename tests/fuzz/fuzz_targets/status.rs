#![no_main]

// The memory limit is raised because two input bytes can stand for a node or a notice. Each is formatted as text or as
// a table row, with every column padded to its widest cell.
holdfast_fuzz::decoder!(holdfast::fuzzing::status, 8192, 4 << 20);
