//! The `weir` binary. The library of the same name has all the code.
//!
//! Why a package of its own: link-time optimisation takes its level from the binary's package, and
//! the library is optimised for size alone.

fn main() -> std::process::ExitCode {
    weir::main()
}
