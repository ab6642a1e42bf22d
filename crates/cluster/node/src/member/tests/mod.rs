//! Nodes in one process: simulated time, disks and network, and no clients.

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
