//! The man page milepost(1).

use std::fmt::Write;

use clap::{Arg, Command, CommandFactory};
use clap_mangen::roff::{Roff, bold, italic, roman};
use milepost_base::config::ENVIRONMENT_PREFIX;
use milepost_base::config::reference::{Declaration, declarations, help, possible_values};

use crate::Cli;

/// The man page milepost(1), with all commands and settings.
pub fn man_page() -> String {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let settings = declarations();
    let mut page = Roff::new();
    page.control("TH", ["MILEPOST", "1", "\"\"", concat!("milepost ", env!("CARGO_PKG_VERSION"))]);
    page.control("SH", ["NAME"]).text([roman(format!("milepost - {}", about(&root)))]);
    page.control("SH", ["SYNOPSIS"]).text([bold("milepost "), italic("COMMAND"), roman(" [OPTIONS]")]);
    page.control("SH", ["COMMANDS"]);
    describe_commands(&mut page, &root, &settings);
    page.control("SH", ["SETTINGS"]).text([roman(format!(
        "Each setting is a flag (--data-dir), an environment variable ({ENVIRONMENT_PREFIX}DATA_DIR) and a key of the \
         TOML file (data_dir). Flags override variables, and variables override the file."
    ))]);
    for setting in &settings {
        if let Some(title) = setting.section() {
            page.control("SS", [title]);
        }
        let text = format!("{}{}. Default: {}", setting.description, list(&setting.possible_values), setting.default);
        page.control("TP", []).text([bold(format!("--{}", setting.name.replace('_', "-")))]).text([roman(text)]);
    }
    page.control("SH", ["EXIT STATUS"]).text([roman("0 on success, 1 on failure, 2 if the command line is invalid.")]);
    page.render()
}

fn describe_commands(page: &mut Roff, parent: &Command, settings: &[Declaration]) {
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let is_listed =
            |argument: &&Arg| !argument.is_hide_set() && !["help", "version"].contains(&argument.get_id().as_str());
        let has_settings =
            settings.iter().all(|setting| command.get_arguments().any(|own| own.get_id() == &setting.name));
        let is_setting =
            |argument: &&Arg| has_settings && settings.iter().any(|setting| argument.get_id() == &setting.name);
        let arguments: Vec<&Arg> = command.get_arguments().filter(is_listed).filter(|own| !is_setting(own)).collect();
        if !command.has_subcommands() || !arguments.is_empty() {
            let positionals = command.get_positionals().map(|argument| format!(" {}", value_name(argument)));
            let title = format!("{}{}", command.get_bin_name().unwrap_or_default(), positionals.collect::<String>());
            let note = if has_settings { ". Accepts all SETTINGS." } else { "." };
            page.control("SS", [title.as_str()]).text([roman(about(command) + note)]);
        }
        for argument in arguments {
            let flag = argument.get_long().map(|flag| format!("--{flag} ")).unwrap_or_default();
            let value = if argument.get_action().takes_values() { value_name(argument) } else { String::new() };
            page.control("TP", []).text([bold(flag), italic(value)]).text([roman(describe_argument(argument))]);
        }
        describe_commands(page, command, settings);
    }
}

fn describe_argument(argument: &Arg) -> String {
    let mut text = help(argument) + &list(&possible_values(argument));
    if let Some(default) = argument.get_default_values().first().filter(|_| argument.get_action().takes_values()) {
        let _ = write!(text, " [default: {}]", default.display());
    }
    if let Some(variable) = argument.get_env() {
        let _ = write!(text, " [variable: {}]", variable.display());
    }
    text.trim().to_owned()
}

fn list(values: &[String]) -> String {
    if values.is_empty() { String::new() } else { format!(" ({})", values.join(", ")) }
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

fn value_name(argument: &Arg) -> String {
    let name = argument.get_value_names().and_then(<[_]>::first);
    name.map_or_else(|| argument.get_id().as_str().to_uppercase(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_man_page_has_nested_commands_and_each_setting_once() {
        let page = man_page();
        assert!(page.contains("milepost config check") && page.contains("milepost certificate broker DIR"), "{page}");
        assert_eq!(page.matches(r"\fB\-\-object\-bytes").count(), 1);
    }
}
