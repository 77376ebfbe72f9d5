//! Tests of routes and their parts, in simulated time.

#![allow(clippy::unwrap_used)]

mod lives;
mod rebatch;
mod restore;
mod route;
mod shared;
mod trouble;
mod world;
mod writer;
