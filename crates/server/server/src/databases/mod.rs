//! Changes of whole databases. Clients and replicas are notified of each in one step.

pub(crate) mod flush;
pub(crate) mod swap;
