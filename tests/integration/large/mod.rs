//! Large values and uploads on real node processes.

mod faults;
mod fixture;
mod quotas;
mod transfers;
mod uploads;
mod values;
