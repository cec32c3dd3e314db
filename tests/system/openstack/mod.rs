//! The OpenStack client against real Keystone and Nova.
