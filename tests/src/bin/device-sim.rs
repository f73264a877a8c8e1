//! The `device-sim` binary for the tests. It is rebuilt here because Cargo does not build the binaries of
//! other packages for a test.

use std::process::ExitCode;

fn main() -> ExitCode {
    device_sim::main()
}
