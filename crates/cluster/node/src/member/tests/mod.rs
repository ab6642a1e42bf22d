//! Tests that run several nodes in one process, with simulated time, disks and network but without
//! clients.

mod assessment;
mod causes;
mod copies;
mod forks;
mod founding;
mod growth;
mod harness;
mod idle;
mod lives;
mod refusals;
mod world;
