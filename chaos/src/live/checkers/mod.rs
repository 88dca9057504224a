//! Checks that query the cluster after the faults have ended. The register checkers are in `workload::registers`.

pub(crate) mod convergence;
pub(crate) mod drift;
pub(crate) mod read_back;
