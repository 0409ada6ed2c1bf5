//! The fetch loop beside users' transactions, other replicas and old snapshots.
