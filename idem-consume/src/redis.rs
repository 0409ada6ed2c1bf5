//! Redis Streams, through [`redis`](::redis). The guide has [a chapter](idem::guide::redis) on it.

mod group;
mod inspect;
mod session;
mod stream;

pub use stream::Stream;
