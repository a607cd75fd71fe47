//! The objects in the bucket: their formats, the index of chunks, and the policy that protects them.

mod fixtures;
mod index;
mod policy;
mod versions;
