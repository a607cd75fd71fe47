//! Mutants that have revealed a fault.
