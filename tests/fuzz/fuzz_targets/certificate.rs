#![no_main]

// The memory limit (a factor of the input size, plus a base) is above the default because an empty name takes only two
// bytes in a certificate, but much more once parsed.
holdfast_fuzz::decoder!(holdfast_config::fuzzing::certificate, 128, 64 << 10);
