//! A PKCS#11 application for the tests.
//!
//! `pkcs11-client MODULE LABEL PIN MODE`: "steps", "rounds" and "set-pin" use the cryptoki crate. "commands"
//! executes the functions that it reads from standard input. "edge-cases" tests special cases of PKCS#11.

mod commands; // executes calls from standard input
mod edge_cases; // special cases of PKCS#11
mod load; // continuous load
mod policy; // restrictions by a key's attributes
mod raw; // the functions of the module
mod refusals; // wrong parameters and arguments
mod semantics; // details that programs depend on
mod steps; // tests with the cryptoki crate
mod version_3_2; // special cases of the functions of PKCS#11 3.2

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [module, label, pin, mode] = arguments.as_slice() else {
        eprintln!("usage: pkcs11-client MODULE LABEL PIN steps|rounds|set-pin|commands|edge-cases");
        return ExitCode::from(2);
    };
    let outcome = match mode.as_str() {
        "steps" => steps::steps(module, label, pin),
        "edge-cases" => edge_cases::run_edge_cases(module, label, pin),
        "commands" => commands::run_commands(module, label, pin),
        "rounds" => steps::rounds(module, label, pin),
        "set-pin" => steps::set_pin(module, label, pin),
        _ => Err(format!("unknown mode '{mode}'")),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
