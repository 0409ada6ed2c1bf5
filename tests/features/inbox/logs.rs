//! Users' data stays out of the text of statements, and so out of logs.
