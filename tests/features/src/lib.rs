//! Empty on purpose. Cargo resolves features for the packages that a command selects, so `-p agent-services` would compile tokio and
//! everything above it a second time. xtask always selects this package as well, which has no tests and builds nothing.
