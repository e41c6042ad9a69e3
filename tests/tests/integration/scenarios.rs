//! The scenario matrix: setups from the manual times faults, judged by what clients get.
//!
//! Each cell is a test named `scenarios::cells::SETUP::FAULT`. `cargo xtask scenarios` runs them, and prints
//! the matrix.
//!
//! | module | contents |
//! |---|---|
//! | `cells` | the table |
//! | `setups`, `faults` | its columns and rows |
//! | `manual`, `keepalived` | the files from which the two products are configured |
//! | `testbed` | the machines of one product |
//! | `clients`, `tcp`, `outages` | what clients get |
//! | `recording` | injects a fault, reverts it, and records |
//! | `rules` | judges a recording |
//! | `sequences`, `random` | generates random sequences of faults; runs and judges one |
//! | `expected` | known failures and deliberate exceptions |
//! | `page` | generates the table in docs/internals/scenarios.md |
//! | `differential` | compares imported configurations with their originals, outside the matrix |

mod cells;
mod clients;
mod differential;
mod expected;
mod faults;
mod keepalived;
mod manual;
mod outages;
mod page;
mod random;
mod recording;
mod rules;
mod runner;
mod sequences;
mod setups;
mod tcp;
mod testbed;
