//! The names of all commands and flags, with their possible values. Variables and keys of the file have the same names.

use std::fmt::Write;

use clap::{Command, CommandFactory};
use milepost_test_support::golden;

use super::Cli;

#[test]
fn commands_and_flags_keep_their_names() {
    let mut names = String::new();
    write_names(&Cli::command(), &mut names);
    golden::check("config/command_line", names.as_bytes());
}

fn write_names(command: &Command, names: &mut String) {
    writeln!(names, "{}", command.get_name()).unwrap();
    for argument in command.get_arguments() {
        let Some(flag) = argument.get_long() else { continue };
        let values: Vec<String> =
            argument.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        writeln!(names, "--{flag} {}", values.join(",")).unwrap();
    }
    for subcommand in command.get_subcommands() {
        write_names(subcommand, names);
    }
}
