//! Operations on entire databases. Clients and replicas are notified of each operation as a single
//! change.

pub(crate) mod flush;
pub(crate) mod swap;
