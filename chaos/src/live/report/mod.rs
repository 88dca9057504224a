//! The results of a run: the JSON and HTML reports, and the limits that decide the verdict.

pub(crate) mod faults;
pub(crate) mod html;
pub(crate) mod summary;
pub(crate) mod timeline;
pub(crate) mod verdict;
