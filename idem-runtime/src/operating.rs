//! The tools that work across features: migrations, the doctor, the pruner, operators' actions and the test kit.
//!
//! May import the foundations, `protocol`, `delivery` and `features`.

#[cfg(feature = "declarations")]
pub(crate) mod declare;
pub mod doctor;
pub mod operator;
pub mod retention;
pub(crate) mod schema;
#[cfg(feature = "testing")]
pub mod testing;
