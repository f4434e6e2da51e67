//! Unit tests that span several layers.

mod compaction_test;
mod decoders_test;
mod loggers_test;
