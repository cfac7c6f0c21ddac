//! A group's whole life, in the simulation and with the real program.

mod coverage; // every command is known
mod processes; // real members and the real command line
mod simulated; // many seeds, deliberate defects, and the scripts of earlier failures
