//! What the command line accepts and refuses.

use super::*;

/// Parses a command line; the error is clap's kind.
fn check(line: &str) -> Result<Command, clap::error::ErrorKind> {
    let arguments = std::iter::once("ringfence").chain(line.split_whitespace());
    Cli::try_parse_from(arguments)
        .map(|cli| cli.command)
        .map_err(|error| error.kind())
}

#[test]
fn the_definition_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn commands_of_the_contract_are_accepted() {
    for line in [
        "topics create a --partitions 8 --replication-factor 1 --config retention.ms=5 --config x=y=z",
        "topics create a --if-not-exists --bootstrap host:1 --json",
        "topics create a --replica-assignment 1:2,2:3",
        "topics list",
        "topics describe",
        "topics describe a --json",
        "topics alter a --config segment.bytes=1048576",
        "topics alter a --delete-config retention.ms",
        "topics add-partitions a --partitions 16",
        "topics delete a --if-exists",
        "produce a",
        "produce a --partition 3 --key-separator : --acks 0 --batch-bytes 1000",
        "consume a --partition 1 --partition 2 --from 17 --max 3 --follow --json",
        "consume a --from beginning",
        "consume a --from end",
        "topic create a b -p 3 -r 1 -c retention.ms=5 -b host:1 -J",
        "topics create --topic a --partitions 3 --replication-factor 1",
        "topics describe a b",
        "topics alter a b --add-config retention.ms=5",
        "topics trim -t a -p 0,1 --before end",
        "produce -t a -p 1 -K : -z zstd --acks -1",
        "consume a -p 0,1 -o -5 -n 3 -f json",
        "consume -t a -G g -o beginning -c 3 -e -J",
        "consume --topic a --from-beginning --max-messages 3 --isolation-level read_committed",
        "groups delete a b",
        "group ls",
        "produce a -f json",
        "groups reset-offsets g -t a -p 1 --to start",
        "cluster -w -a -t a",
        "cluster --watch --interval 2",
        "cluster --figures",
        "elect --type preferred --topic a --partition 1 --partition 2",
        "elect --type unclean --topic a --confirm --json",
        "elect --type preferred",
        "reassign --generate",
        "reassign --generate --topics a,b --brokers 1,2,4 --replication-factor 2",
        "reassign --execute --plan - --wait --json",
        "reassign --verify --plan f",
        "reassign --cancel --plan f",
        "reassign --execute --plan f --throttle 5000000",
        "reassign --throttle 5000000 --json",
        "cluster forget 3 --json --bootstrap host:1",
        "cluster --json --bootstrap host:1",
        "serve --data-dir d --node-id 1 --cores 0,2-5 --native 127.0.0.1:1 --admin 127.0.0.1:2",
        "serve --config f --metadata embedded --advertised-native h:1 --journal-bytes 1 --set a=b",
        "dump a b --verify",
        "dump a --records --json",
        "doctor --data-dir d --json",
        "serve --data-dir d --enable-fault-injection --fault-plan f",
        "fault add torn-write --class journal --operation write --after 10 --probability 0.5 --times 1 --shard 0 --seed 4",
        "fault add stall --stall-ms 5 --topic a --partition 1",
        "fault add --plan f --json",
        "fault list --json --bootstrap host:1",
        "fault clear",
        "fault clear 1 2 --json",
        "scrub",
        "scrub a --partition 1 --partition 2 --json",
        "scrub a --no-wait --bootstrap host:1",
        "repair a --partition 3 --skip-range 12..15",
        "repair a --partition 3 --skip-damaged --confirm",
        "repair a --partition 3 --accept-loss --dry-run --json",
        "completions fish",
        "man out",
    ] {
        assert!(check(line).is_ok(), "{line}");
    }
}

#[test]
fn wrong_usage_is_refused() {
    use clap::error::ErrorKind::*;
    for (line, kind) in [
        ("topics create", MissingRequiredArgument),
        ("topics create a --partitions 0", ValueValidation),
        ("topics create a --config retention.ms", ValueValidation),
        ("topics create a --config =5", ValueValidation),
        ("topics alter a", MissingRequiredArgument),
        ("topics add-partitions a", MissingRequiredArgument),
        ("produce", MissingRequiredArgument),
        ("produce a --acks 2", InvalidValue),
        ("produce a --topic b", ArgumentConflict),
        ("produce a -z brotli", InvalidValue),
        ("topics delete", MissingRequiredArgument),
        ("consume a --from-beginning --from end", ArgumentConflict),
        ("consume a -e --follow", ArgumentConflict),
        ("produce a --batch-bytes 0", ValueValidation),
        ("produce a --batch-bytes 99999999999", ValueValidation),
        ("produce a --key-separator", InvalidValue),
        ("consume a --from -x", ValueValidation),
        ("consume a --from=-1.5", ValueValidation),
        ("consume a --from middle", ValueValidation),
        ("cluster --interval 2", MissingRequiredArgument),
        ("dump", MissingRequiredArgument),
        ("dump a --records --verify", ArgumentConflict),
        ("fault add", MissingRequiredArgument),
        ("fault add explode", InvalidValue),
        ("fault add eio --class tape", InvalidValue),
        ("fault add eio --operation scrub", InvalidValue),
        ("fault add eio --plan f", ArgumentConflict),
        ("fault add eio --partition 1", MissingRequiredArgument),
        ("fault add eio --topic a --path b", ArgumentConflict),
        ("fault add eio --times 0", ValueValidation),
        ("fault add stall --stall-ms 600001", ValueValidation),
        ("fault clear one", ValueValidation),
        ("scrub --partition 1", MissingRequiredArgument),
        ("repair a --partition 1", MissingRequiredArgument),
        ("repair a --skip-damaged", MissingRequiredArgument),
        ("repair a --partition 1 --skip-range 5", ValueValidation),
        ("repair a --partition 1 --skip-range 5..5", ValueValidation),
        (
            "repair a --partition 1 --skip-range 5..7 --skip-damaged",
            ArgumentConflict,
        ),
        (
            "repair a --partition 1 --skip-damaged --confirm --dry-run",
            ArgumentConflict,
        ),
        ("elect --topic a", MissingRequiredArgument),
        ("elect --type any --topic a", InvalidValue),
        ("reassign", MissingRequiredArgument),
        ("reassign --generate --topics a --plan f", ArgumentConflict),
        ("reassign --execute", MissingRequiredArgument),
        ("reassign --verify --cancel --plan f", ArgumentConflict),
        ("reassign --verify --plan f --wait", ArgumentConflict),
        ("reassign --verify --plan f --topics a", ArgumentConflict),
        ("reassign --verify --plan f --throttle 5", ArgumentConflict),
        ("reassign --throttle 5 --plan f", MissingRequiredArgument),
        ("reassign --throttle 5 --wait", MissingRequiredArgument),
        ("reassign --throttle 0", ValueValidation),
        ("cluster forget", MissingRequiredArgument),
        ("cluster --watch forget 3", ArgumentConflict),
        (
            "reassign --generate --topics a --replication-factor 0",
            ValueValidation,
        ),
        ("topics create a --replication-factor 0", ValueValidation),
        ("topics create a --replica-assignment 1:two", ValueValidation),
        (
            "topics create a --replica-assignment 1 --partitions 1",
            ArgumentConflict,
        ),
        ("explode", InvalidSubcommand),
        ("", DisplayHelpOnMissingArgumentOrSubcommand),
    ] {
        assert_eq!(check(line).err(), Some(kind), "{line}");
    }
}

#[test]
fn every_command_has_help_and_a_manual_page() {
    let dir = tempfile::tempdir().unwrap();
    clap_mangen::generate_to(Cli::command(), dir.path()).unwrap();
    let mut pending = vec![Cli::command()];
    while let Some(command) = pending.pop() {
        let name = command.get_name().to_owned();
        assert!(command.get_about().is_some(), "{name} says what it does");
        pending.extend(command.get_subcommands().cloned());
    }
    for page in [
        "ringfence.1",
        "ringfence-topics-create.1",
        "ringfence-consume.1",
        "ringfence-fault-add.1",
    ] {
        assert!(dir.path().join(page).is_file(), "{page}");
    }
}

#[test]
fn tables_align_text_left_and_numbers_right() {
    let mut table = output::Table::new(&["NAME", "COUNT"]);
    table.row(vec!["a".to_owned(), "5".to_owned()]);
    table.row(vec!["longer".to_owned(), "-".to_owned()]);
    assert_eq!(table.text(), "NAME    COUNT\na           5\nlonger      -\n");
}

#[test]
fn a_purge_promises_no_default_for_its_topics() {
    let help = Cli::try_parse_from(["ringfence", "topics", "purge", "--help"])
        .err()
        .unwrap()
        .to_string();
    assert!(
        help.contains("The deleted topics;") && !help.contains("[default: all]"),
        "{help}"
    );
}
