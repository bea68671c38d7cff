//! What users are told about failover, and what it demands of new VMs (decision 20). The leader's duties do the fencing.

pub mod forecast;
pub mod hosts;
#[cfg(test)]
mod operator_tests;
pub mod protection;
pub mod reserve;
pub mod worst_case;
