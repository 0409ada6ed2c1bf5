//! Ids that are sent again, and schedules.
