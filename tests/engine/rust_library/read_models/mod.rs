//! Read models, with tables in memory.

mod random;
mod rules;
