//! The client for Keystone, Nova and Gnocchi.
