//! Commits whose requests fail, lose a race, or arrive twice.

mod doubled_puts;
mod faults;
mod uploads;
