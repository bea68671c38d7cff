//! Tests of the whole API, on a controller in memory.
