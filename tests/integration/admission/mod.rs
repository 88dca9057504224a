//! Which nodes a cluster admits: tickets, issuers, certificates and revocation.

mod certificate_problems;
mod certificates;
mod issuers;
mod join;
mod revocation;
