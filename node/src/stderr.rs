//! Replaces `eprint!` and `eprintln!` in this crate, so that no message can manipulate the terminal.

macro_rules! eprint {
    ($($argument:tt)*) => { std::eprint!("{}", keyraft_core::escape::lines(&format!($($argument)*))) };
}

macro_rules! eprintln {
    () => { std::eprintln!() };
    ($($argument:tt)*) => { eprint!("{}\n", format_args!($($argument)*)) };
}
