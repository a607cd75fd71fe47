//! Journals, which commit the appends to many streams with one PUT.

mod basics;
mod gaps;
mod lanes;
mod reloads;
mod takeovers;
