//! Parses the command line, and generates manual pages and shell completions for packages.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use clap::{Command, Parser};
use clap_complete::Shell;
use clap_mangen::Man;
use ha_config::options::OPTIONS;
use ha_config::spec::OptionSpec;
use roff::{Roff, bold, roman};

use crate::output;

/// A hidden flag for packagers. It writes the manual pages and completions to the directory given after it, and exits.
const GENERATE_FLAG: &str = "--generate";

/// The manual section for system administration commands.
const COMMANDS_SECTION: &str = "8";

// Macros of the man(7) markup.
const TITLE: &str = "TH";
const HEADING: &str = "SH";
const LIST_ITEM: &str = "TP";

/// The shells whose completions are written.
const SHELLS: [Shell; 3] = [Shell::Bash, Shell::Zsh, Shell::Fish];

/// Parses the program's arguments, and exits on a usage error or a request for help.
pub fn arguments<Arguments: Parser>() -> Arguments {
    let args: Vec<_> = std::env::args_os().skip(1).collect();
    if let [flag, directory] = &args[..]
        && flag == GENERATE_FLAG
    {
        generate_and_exit(Arguments::command(), Path::new(directory));
    }
    Arguments::parse()
}

/// Handles the [`GENERATE_FLAG`] flag.
fn generate_and_exit(program: Command, directory: &Path) -> ! {
    if let Err(error) = write_manuals_and_completions(program, directory) {
        let directory = directory.display();
        output::print_to_stderr(format_args!(
            "error: failed to write manual pages and completions to {directory}: {error}"
        ));
        std::process::exit(1);
    }
    std::process::exit(0);
}

fn write_manuals_and_completions(program: Command, directory: &Path) -> io::Result<()> {
    let mut program = program.disable_help_subcommand(true);
    let name = program.get_name().to_owned();
    fs::create_dir_all(directory)?;
    for shell in SHELLS {
        clap_complete::generate_to(shell, &mut program, &name, directory)?;
    }
    fs::write(
        directory.join("ceilometer_ha.conf.5"),
        render_options_page(),
    )?;
    program.build();
    write_command_pages(&program, directory)
}

/// Writes a manual page for the command and, recursively, for each subcommand.
fn write_command_pages(command: &Command, directory: &Path) -> io::Result<()> {
    let page = Man::new(command.clone())
        .section(COMMANDS_SECTION)
        .manual("ceilometer-ha");
    let mut file = File::create(directory.join(page.get_filename()))?;
    page.render(&mut file)?;
    file.flush()?;
    for subcommand in command.get_subcommands() {
        write_command_pages(subcommand, directory)?;
    }
    Ok(())
}

/// Renders the manual page of the configuration file, which lists every option.
fn render_options_page() -> String {
    let mut page = Roff::new();
    let version = concat!("ceilometer-ha ", env!("CARGO_PKG_VERSION"));
    page.control(TITLE, ["ceilometer_ha.conf", "5", "", version, "ceilometer-ha"])
        .control(HEADING, ["NAME"])
        .text([roman("ceilometer_ha.conf - configuration of ceilometer-ha")])
        .control(HEADING, ["DESCRIPTION"])
        .text([roman(
            "/etc/ceilometer/ceilometer_ha.conf is an INI file in oslo.config syntax. A # in the first column \
             starts a comment; anywhere else it is part of the value. Run any of the programs with \
             --check-config to validate the file and print the effective settings.",
        )]);
    let mut previous_group = None;
    for option in OPTIONS {
        if previous_group != Some(option.group) {
            page.control(HEADING, [format!("[{}]", option.group).as_str()]);
            previous_group = Some(option.group);
        }
        add_option_entry(&mut page, option);
    }
    page.render()
}

fn add_option_entry(page: &mut Roff, option: &OptionSpec) {
    page.control(LIST_ITEM, []).text([bold(option.name)]);
    page.text([roman(format!("Value: {}.", option.allowed_values()))]);
    if !option.default.is_empty() {
        page.text([roman(format!("Default: {}.", option.default))]);
    }
    page.text([roman(option.help)]);
    for (group, name) in option.deprecated {
        page.text([roman(format!("Deprecated name: [{group}] {name}."))]);
    }
}
