//! The two halves of a cluster id. The low 64 bits are its origin, and are fixed at the bootstrap
//! or by a recovery. The high 64 bits identify its [branch](super::branch).

/// Whether two cluster ids are equal, or are those of branches from one data directory.
pub fn have_common_origin(one: u128, other: u128) -> bool {
    one as u64 == other as u64
}

/// Whether two cluster ids differ only in their branch.
pub fn are_other_branches(one: u128, other: u128) -> bool {
    one != other && have_common_origin(one, other)
}

/// The id of a branch of `cluster`.
pub fn with_branch(cluster: u128, branch: u64) -> u128 {
    u128::from(branch) << u64::BITS | u128::from(cluster as u64)
}
