#![no_main]

// Each input begins with a ledger, and each short header costs two allocations in each copy of its message.
holdfast_fuzz::decoder!(holdfast_calls::fuzzing::sip, 256, 1 << 20);
