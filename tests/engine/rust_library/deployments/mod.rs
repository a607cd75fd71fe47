//! Started handlers during rolling deployments, crashes, suspensions and outages.

mod leases;
mod queries;
mod random;
