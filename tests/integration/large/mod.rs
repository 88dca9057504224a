//! Large values and uploads on real node processes.

mod faults;
mod fixture;
mod guide;
mod uploads;
mod values;
