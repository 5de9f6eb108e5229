//! An empty stub that avoids compiling jemalloc. Fuzzing builds use an allocator that counts allocations instead.
