//! The collector on loopback, from datagram to database and Gnocchi.

mod changes;
mod compact;
mod end_to_end;
mod gnocchi;
mod overload;
mod ownership;
mod watermarks;

mod quick {
    mod current_state;
    mod history;
    mod keys;
    mod listening;
    mod liveness;
    mod secret_rotation;
}
