//! Rules for the source code and the documentation.

#[path = "tidy/addresses.rs"]
mod addresses; // URLs and mail addresses
#[path = "tidy/builds.rs"]
mod builds; // release builds
#[path = "tidy/code.rs"]
mod code; // source code
#[path = "tidy/command_line.rs"]
mod command_line; // names, help and durations of the commands
#[path = "tidy/configuration.rs"]
mod configuration; // the reference of keys and options
#[path = "tidy/docs.rs"]
mod docs; // documentation
#[path = "tidy/documented_commands.rs"]
mod documented_commands; // the commands in the documentation
#[path = "tidy/event_sentences.rs"]
mod event_sentences; // the events on the dashboard
#[path = "tidy/formats.rs"]
mod formats; // feature levels
#[path = "tidy/interface_listing.rs"]
mod interface_listing; // reads the library's interface
#[path = "tidy/library_dependencies.rs"]
mod library_dependencies; // the crates that the library compiles
#[path = "tidy/library_examples.rs"]
mod library_examples; // the examples in the library's documentation
#[path = "tidy/library_interface.rs"]
mod library_interface; // the library of earlier releases
#[path = "tidy/library_types.rs"]
mod library_types; // the types that programs can name
#[path = "tidy/licences.rs"]
mod licences; // licences of dependencies
#[path = "tidy/manual.rs"]
mod manual; // the structure of the manual
#[path = "tidy/released_commands.rs"]
mod released_commands; // the command line of earlier releases
#[path = "tidy/source.rs"]
mod source; // reads the project's files
#[path = "tidy/trusted_core.rs"]
mod trusted_core; // the files that auditors read
