//! Watches and long polls on real nodes.

mod faults;
mod fixture;
mod guide;
mod limits;
mod streams;
