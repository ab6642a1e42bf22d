//! The operating system: data about itself and the process, signals, and the service manager.

pub mod crashes;
pub mod files;
pub mod panics;
pub mod process;
pub mod service_manager;
pub mod signals;
pub mod system;
