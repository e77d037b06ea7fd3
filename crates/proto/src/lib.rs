//! The messages and services of the gRPC package `ringwood.v1`.
