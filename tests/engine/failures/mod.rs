//! Damaged and lost objects, and processes that continue after a long freeze.

mod damage;
mod idle_processes;
mod lost_manifests;
