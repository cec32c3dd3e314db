//! Each of these takes about ten minutes.

mod credentials;
mod disks;
mod operations;
mod rights;
mod runbooks;
