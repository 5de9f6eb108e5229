#![no_main]

// A join token is a Base64-encoded message with a checksum, so the default memory limit is enough.
holdfast_fuzz::decoder!(holdfast::fuzzing::token, 16, 64 << 10);
