//! The collector on loopback, from datagram to database and Gnocchi.

mod changes;
mod compact;
mod current_state;
mod end_to_end;
mod gnocchi;
mod history;
mod keys;
mod listening;
mod liveness;
mod overload;
mod ownership;
mod secret_rotation;
mod watermarks;
