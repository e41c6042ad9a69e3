//! Entry point of the `xbeat` binary.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use agent_kernel::heap::Heap;

#[global_allocator]
static HEAP: Heap = Heap;

fn main() -> ExitCode {
    xbeat::main()
}
