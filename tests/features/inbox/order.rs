//! Order across handlers.
