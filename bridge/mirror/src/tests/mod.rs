//! Tests of routes and their parts.

mod backfill;
mod rebatch;
mod route;
mod shared;
mod trouble;
mod writer;
