#![no_main]

// The memory limit is raised because one input byte can stand for a block that differs between the three nodes, and
// each reported difference names all three nodes.
holdfast_fuzz::decoder!(holdfast::fuzzing::answers, 2048, 256 << 10);
