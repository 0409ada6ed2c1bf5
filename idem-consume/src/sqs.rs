//! Amazon SQS, through [`aws_sdk_sqs`]. The guide has [a chapter](idem::guide::sqs) on it.

mod queue;
mod session;
mod topology;

pub use queue::Queue;
