//! Each of these takes about ten minutes.

mod credentials;
mod disks;
mod rights;
mod runbooks;
