//! Record times in logs with known timestamps.
