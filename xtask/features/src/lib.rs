//! Enables the features that the product uses of xtask's dependencies, and is otherwise empty.
//!
//! Cargo builds xtask first and alone. With fewer features, it would then compile clap, serde and syn a second time.
