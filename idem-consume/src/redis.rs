//! Redis Streams, through [`redis`](https://docs.rs/redis). The guide has [a chapter](idem::guide::redis) on it.

mod group;
mod inspect;
mod session;
mod stream;

pub use stream::Stream;
